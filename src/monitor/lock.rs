//! Reports how long locks are waited for and held.

use std::{fmt::Display, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{log::log, metrics::Series};
use crate::bounded::{Pace, Throttle};

/// The last messages, by the name of the lock.
static MESSAGES: Throttle = Throttle::new();

/// An outage can end many locks, so their number is limited too.
const PACE: Pace = Pace { burst: Pace::ONCE.burst, ..Pace::EACH_INCIDENT };

/// The label of a mutex in metrics.
#[derive(Clone, Debug, Default)]
pub(crate) struct LockMonitor(Arc<str>);

/// A caller that waits until this is dropped.
#[derive(Debug)]
pub(crate) struct LockWait {
    monitor: LockMonitor,
    since: Instant,
}

/// A lock that is held.
#[derive(Debug)]
pub(crate) struct LockHold {
    monitor: LockMonitor,
    since: Option<Instant>,
}

impl LockMonitor {
    pub(crate) fn new(label: &str) -> Self {
        Self(label.into())
    }

    /// Starts the time for which a caller waits for the lock.
    pub(crate) fn wait(&self) -> LockWait {
        LockWait { monitor: self.clone(), since: Instant::now() }
    }

    /// Starts the time for which a guard holds the lock.
    pub(crate) fn hold(&self) -> LockHold {
        LockHold { monitor: self.clone(), since: Some(Instant::now()) }
    }

    fn record(&self, metric: &'static str, time: Duration) {
        Series::new(metric, &[("lock", &self.0)]).histogram().record(time.as_secs_f64());
    }
}

impl Drop for LockWait {
    fn drop(&mut self) {
        self.monitor.record("singleflight_lock_wait_seconds", self.since.elapsed());
    }
}

impl LockHold {
    /// Ends the time for the lock with this name. `loss` is the cause if it was no longer valid. Only the first call counts.
    pub(crate) fn end(&mut self, name: &str, loss: Option<&impl Display>) {
        let Some(since) = self.since.take() else { return };
        self.monitor.record("singleflight_lock_held_seconds", since.elapsed());
        // Registers the counter also if the lock was not lost, so that it starts at zero.
        Series::new("singleflight_lock_lost_total", &[("lock", &self.monitor.0)])
            .counter()
            .increment(u64::from(loss.is_some()));
        let label = &*self.monitor.0;
        if let Some(cause) = loss
            && MESSAGES.is_due(PACE, "lost", name)
        {
            log!(
                WARN,
                "the lock {name:?} was lost before its holder released it, so another process may have had it (label: {label:?}): {cause}"
            );
        }
    }
}
