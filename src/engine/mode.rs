//! [`Mode`], and the switch that changes it at runtime.

use std::{
    fmt,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
};

use serde::Deserialize;
use thiserror::Error;

/// Whether a layer or a group shares results. The `middleware` module explains [how to move between
/// modes](crate::middleware#shadow-mode).
///
/// Writes invalidate in every mode, because other replicas may be in `On` mode.
///
/// In `Off` and `Shadow`, neither `max_executions` nor the outage cache applies, so nothing protects the database. A write still
/// waits for its invalidation.
///
/// ```
/// # use tower_singleflight::Mode;
/// assert_eq!("shadow".parse(), Ok(Mode::Shadow));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Mode {
    /// Results are shared and cached.
    #[default]
    On,
    /// Each request runs its own work, and nothing is stored.
    Off,
    /// A dry run, which callers cannot tell from `Off`. The metrics, the log and the live page report the offload ratio that `On`
    /// would reach, and any results that it would have shared even though they differ.
    ///
    /// Without one of the features `tracing`, `metrics`, `metrics-0_24` and `admin`, this mode behaves like `Off`.
    ///
    /// - **Stored data.** Each result leaves a fingerprint of a few hundred bytes under a separate key, which is never served.
    /// - **Load on Redis.** This mode makes as many round trips as `On`, but in the background, and the backend and lease metrics
    ///   include them. To reduce that load, observe fewer keys with `shadow_sample`.
    /// - **JSON.** With the feature `json`, the order of members is ignored in an uncompressed JSON result of up to 64 KiB.
    ///   Anything else is compared byte for byte, so use a `BTreeMap` there instead of a `HashMap`. A `HashSet` becomes an array,
    ///   whose order always counts.
    /// - **Groups.** Encoded values are compared. Each id in `run_many` counts as a request, and the first call after a `put` as
    ///   a miss.
    Shadow,
}

impl Mode {
    const ALL: [Self; 3] = [Self::On, Self::Off, Self::Shadow];

    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Shadow => "shadow",
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// The error returned when parsing a [`Mode`] fails.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0:?} is not a mode: use \"on\", \"off\" or \"shadow\"")]
pub struct UnknownMode(String);

impl FromStr for Mode {
    type Err = UnknownMode;

    fn from_str(text: &str) -> Result<Self, UnknownMode> {
        Self::ALL
            .into_iter()
            .find(|mode| mode.text().eq_ignore_ascii_case(text))
            .ok_or_else(|| UnknownMode(text.to_owned()))
    }
}

/// The current mode. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ModeSwitch(Arc<AtomicU8>);

impl ModeSwitch {
    pub(crate) fn new(mode: Mode) -> Self {
        Self(Arc::new(AtomicU8::new(mode as u8)))
    }

    pub(crate) fn get(&self) -> Mode {
        // Relaxed is enough, because no other memory depends on the mode.
        Mode::ALL[usize::from(self.0.load(Ordering::Relaxed))]
    }

    pub(crate) fn set(&self, mode: Mode) {
        self.0.store(mode as u8, Ordering::Relaxed);
    }
}

impl fmt::Debug for ModeSwitch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_survives_the_switch_and_its_text() {
        for mode in Mode::ALL {
            assert_eq!(ModeSwitch::new(mode).get(), mode);
            assert_eq!(mode.to_string().parse(), Ok(mode));
        }
        assert_eq!(ModeSwitch::default().get(), Mode::On);
        assert!("dry".parse::<Mode>().unwrap_err().to_string().contains("use \"on\""));
    }
}
