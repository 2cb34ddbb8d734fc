//! Counts the writes of a replica by their route.

use std::{cmp::Reverse, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The shortest time that one count covers.
const PERIOD: Duration = Duration::from_secs(10);

/// Fewer writes than these cannot be the reason why a cache stays empty.
pub(super) const MIN_WRITES: u64 = 3;

const MAX_ROUTES: usize = 32;

/// What a write invalidates.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reach {
    Everything,
    Targets,
    OwnUri,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct WriteCount {
    /// With its method.
    pub(super) route: String,
    pub(super) reach: Reach,
    pub(super) count: u64,
}

/// The writes of one replica, the most frequent route first.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct WriteCounts {
    pub(super) seconds: u64,
    pub(super) routes: Vec<WriteCount>,
}

#[derive(Default)]
pub(super) struct WriteCounter {
    since: Option<Instant>,
    routes: Vec<WriteCount>,
}

impl WriteCounter {
    /// Counts a write. Returns the counts of a period that it ends.
    pub(super) fn add(&mut self, route: &str, reach: Reach) -> Option<WriteCounts> {
        if let Some(known) = self.routes.iter_mut().find(|known| known.route == route && known.reach == reach) {
            known.count += 1;
        } else {
            // The oldest of the rarest routes makes room, so that invented ones cannot keep a frequent one out.
            self.routes.truncate(MAX_ROUTES - 1);
            self.routes.insert(0, WriteCount { route: route.into(), reach, count: 1 });
        }
        self.routes.sort_by_key(|route| Reverse(route.count));

        let elapsed = self.since.get_or_insert_with(Instant::now).elapsed();
        let is_over = elapsed >= PERIOD && self.routes.iter().map(|route| route.count).sum::<u64>() >= MIN_WRITES;
        is_over.then(|| WriteCounts { seconds: elapsed.as_secs(), routes: std::mem::take(self).routes })
    }
}
