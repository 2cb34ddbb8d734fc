//! The mode of a layer or group, and the state of its shadow mode.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use super::{
    mode::{Mode, ModeSwitch},
    operations::Engine,
    shadow::{Sample, Shadow},
};
use crate::monitor::IS_ENABLED;

/// Clones share the switch until one of them gets its own.
#[derive(Clone, Default)]
pub(crate) struct Rollout {
    pub(crate) switch: ModeSwitch,
    pub(crate) sample: Sample,
    /// Made by the first request that needs it.
    shadow: Arc<OnceLock<Arc<Shadow>>>,
}

impl Rollout {
    pub(crate) fn mode(&self) -> Mode {
        self.switch.get()
    }

    /// Returns the shadow mode, if requests in this mode are observed. Without metrics, log and live page, nobody would learn the result.
    pub(crate) fn shadow<T>(&self, mode: Mode, engine: &Engine<T>) -> Option<&Arc<Shadow>>
    where
        T: Clone + Send + Sync + 'static,
    {
        (IS_ENABLED && mode == Mode::Shadow).then(|| self.shadow.get_or_init(|| Shadow::new(engine)))
    }

    /// Returns the shadow mode that needs to know of a write. During a rollout, a clone that is on may change the results of a clone on trial.
    pub(crate) fn shadow_for_write<T>(&self, engine: &Engine<T>) -> Option<&Arc<Shadow>>
    where
        T: Clone + Send + Sync + 'static,
    {
        self.shadow(self.mode(), engine).or_else(|| self.shadow.get().filter(|shadow| shadow.is_in_use()))
    }
}

impl fmt::Debug for Rollout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rollout").field("mode", &self.switch).field("sample", &self.sample).finish_non_exhaustive()
    }
}
