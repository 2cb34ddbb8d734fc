//! The recent writes to a key, on the clock of this process.

use tokio::time::Instant;

use crate::protocol::{time, validity::KeyWrites, writes::Writes};

/// The clock of the store, continued from a time that it has reported. It is behind by the time that the report was on its way.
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
    /// Returns them for work that `began` then.
    pub(crate) fn before(&self, began: Instant) -> KeyWrites {
        KeyWrites { writes: self.writes, began: self.clock.at(began) }
    }
}
