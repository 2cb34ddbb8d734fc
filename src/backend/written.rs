//! The recent writes to a key or to some tags, on the clock of this process.

use std::time::Duration;

use tokio::time::Instant;

use super::Lifetimes;
use crate::protocol::{time, writes::Writes};

/// The clock of the store, continued from a time that it has reported. It is behind by the time that the report was on its way, which
/// only makes a window longer.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoreClock {
    received: Instant,
    reported: time::Instant<time::Store>,
}

impl StoreClock {
    pub(super) fn new(reported: time::Instant<time::Store>) -> Self {
        Self { received: Instant::now(), reported }
    }

    fn at(self, at: Instant) -> time::Instant<time::Store> {
        self.reported.after(at.duration_since(self.received)).before(self.received.duration_since(at))
    }

    pub(super) fn now(self) -> time::Instant<time::Store> {
        self.at(Instant::now())
    }
}

/// Writes whose windows may still be open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Written {
    pub(super) writes: Writes,
    pub(super) clock: StoreClock,
}

impl Written {
    /// Returns when the store has reported them.
    pub(crate) fn known_at(&self) -> Instant {
        self.clock.received
    }

    /// See [`Writes::recent`].
    pub(crate) fn recent(&self, began: Instant, settle: Duration) -> Option<Duration> {
        self.writes.recent(self.clock.at(began), settle)
    }

    /// See [`Writes::limit`].
    pub(crate) fn limit(&self, began: Instant, settle: Duration, lifetimes: Lifetimes) -> Lifetimes {
        self.writes.limit(self.clock.at(began), settle, lifetimes)
    }
}
