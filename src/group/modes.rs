//! The methods of a group about its [`Mode`].

use super::{
    mode::{Mode, ModeSwitch},
    run::Group,
    shadow::Sample,
};

impl<T: Clone + Send + Sync + 'static> Group<T> {
    /// Sets the [mode](crate::docs::rollout) in which the group starts. Default: [`Mode::On`].
    ///
    /// In the other modes, each caller runs its own work, [`get`](Self::get) finds nothing, and [`put`](Self::put) only invalidates.
    /// [`run_strict`](Self::run_strict) is always coordinated, because a job must not run twice.
    ///
    /// The group and any clones made from it afterwards get their own switch for [`set_mode`](Self::set_mode).
    #[must_use]
    pub fn mode(self, mode: Mode) -> Self {
        self.set(|config| config.rollout.switch = ModeSwitch::new(mode))
    }

    /// Sets the fraction of keys that shadow mode samples. All replicas sample the same keys. Default: 1, which is all keys.
    ///
    /// # Panics
    ///
    /// Unless `share` is above 0 and at most 1.
    #[must_use]
    pub fn shadow_sample(self, share: f64) -> Self {
        self.set(|config| config.rollout.sample = Sample::new(share))
    }

    /// Changes the mode of this group and its clones in this process. Calls that have already started keep their mode.
    pub fn set_mode(&self, mode: Mode) {
        self.config.rollout.switch.set(mode);
    }

    /// Returns the current mode.
    pub fn current_mode(&self) -> Mode {
        self.config.rollout.mode()
    }
}
