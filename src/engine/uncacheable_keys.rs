//! The keys whose results cannot be shared, as far as this process knows.
//!
//! The store keeps this mark for work with a lease. Without a local mark, each request for a personal response would wait for two other
//! executions during an outage, and the database would receive those requests in bursts.

use std::time::Duration;

use tokio::time::Instant;

use super::recent::Recent;
use crate::{key::Digest, protocol::flight::WorkOutcome};

#[derive(Debug, Default)]
pub(super) struct UncacheableKeys(Recent<Digest, Mark>);

#[derive(Clone, Copy, Debug)]
struct Mark {
    since: Instant,
    ttl: Duration,
    /// It is at least the second such result in a row. A single one may be due to its request.
    is_confirmed: bool,
}

impl Mark {
    fn is_current(&self) -> bool {
        self.since.elapsed() < self.ttl
    }
}

impl UncacheableKeys {
    pub(super) fn contains(&self, key: Digest) -> bool {
        let mark = self.0.lock_if_used().and_then(|marks| marks.get(&key).copied());
        mark.is_some_and(|mark| mark.is_confirmed && mark.is_current())
    }

    /// Marks a key without waiting for a second result.
    pub(super) fn confirm(&self, key: Digest, ttl: Duration) {
        self.0.lock().insert(key, Mark { since: Instant::now(), ttl, is_confirmed: true });
    }

    /// Notes how work without a lease has ended, or that any work has returned a value.
    pub(super) fn note(&self, key: Digest, outcome: WorkOutcome) {
        match outcome {
            WorkOutcome::Uncacheable { ttl, .. } => {
                let mut marks = self.0.lock();
                let is_confirmed = marks.get(&key).is_some_and(Mark::is_current);
                marks.insert(key, Mark { since: Instant::now(), ttl, is_confirmed });
            }
            WorkOutcome::Failed { .. } => {}
            _ => {
                if let Some(mut marks) = self.0.lock_if_used() {
                    marks.remove(&key);
                }
            }
        }
    }
}
