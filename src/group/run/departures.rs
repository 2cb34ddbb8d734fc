//! Leaders whose borrowed work ends because they leave.
//!
//! One departure can start an endless chain. Say that work takes 800 ms, and callers arrive every 300 ms and wait for 1 s. A successor
//! has already waited, and times out during its work. Meanwhile the next caller has waited for it, and so on. So after a *late* leader
//! has left, the next new caller runs its work as a hedge, with its whole timeout.

use std::{mem, sync::Arc, time::Duration};

use tokio::time::Instant;

use crate::{engine::Recent, key::Digest, monitor::Monitor};

/// The number of leaders in a row whose departure is more than bad luck.
const MANY: u8 = 3;

/// Departures that are further apart are no series, because another replica has probably succeeded in between.
const SERIES_GAP: Duration = Duration::from_secs(120);

/// The keys whose last leaders in this process have left.
#[derive(Default)]
pub(super) struct Departures(Recent<Digest, Series>);

#[derive(Clone, Copy)]
struct Series {
    count: u8,
    last: Instant,
    wants_retry: bool,
    /// Even a whole timeout was too short, so until then a hedge would only add load.
    futile_until: Instant,
}

impl Departures {
    /// Returns whether the caller that arrives now should start at once.
    pub(super) fn take_retry(&self, key: Digest) -> bool {
        let Some(mut keys) = self.0.lock_if_used() else { return false };
        keys.get_mut(&key)
            .is_some_and(|mut series| mem::take(&mut series.wants_retry) && series.last.elapsed() < SERIES_GAP)
    }
}

/// A caller that runs its borrowed work.
pub(super) struct Leader {
    pub(super) departures: Arc<Departures>,
    pub(super) monitor: Monitor,
    pub(super) key: Digest,
    pub(super) arrived: Instant,
    pub(super) started: Instant,
}

impl Leader {
    pub(super) fn finished(&self) {
        if let Some(mut keys) = self.departures.0.lock_if_used() {
            keys.remove(&self.key);
        }
    }

    pub(super) fn left(&self) {
        let now = Instant::now();
        let stay = now - self.arrived;
        let was_late = self.started - self.arrived > stay / 10;

        let mut keys = self.departures.0.lock();
        let before = keys.get(&self.key).copied().filter(|series| now - series.last < SERIES_GAP);
        let count = before.map_or(1, |series| series.count.saturating_add(1));
        let futile_until = before.map_or(now, |series| if was_late { series.futile_until } else { now + 2 * stay });
        keys.insert(self.key, Series { count, last: now, wants_retry: was_late && futile_until <= now, futile_until });
        drop(keys);

        if count >= MANY {
            self.monitor.leaders_leave();
        }
    }
}
