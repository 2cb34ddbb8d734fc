//! The stamp that a write of unknown outcome leaves, because the database may still commit it.
//!
//! For example, an `UPDATE` waits for a row lock, and its client leaves. A reader caches the old row, and 20 s later the `UPDATE` commits.
//! That reader's result is fresh only for about as long as the stamp was old, so a commit that is `d` late shows after `2d`.

use core::time::Duration;

use super::effects::{Instant, MIN_FRESH, provisional};
use crate::protocol::lease::Lifetimes;

/// The time for which a stamp limits new results.
pub const DOUBT: Duration = Duration::from_secs(64);

/// The latest stamps of a result's key and tags. Zero stands for none.
#[derive(Clone, Copy, Debug)]
pub struct Doubt {
    last: Instant,
    /// The last stamp of a writer that permits no stale results.
    last_strict: Instant,
}

impl Doubt {
    /// No stamp.
    pub const NONE: Self = Self { last: Instant::ZERO, last_strict: Instant::ZERO };

    /// Adds a stamp.
    pub fn note(&mut self, at: Instant, keeps_stale: bool) {
        self.last = self.last.max(at);
        if !keeps_stale {
            self.last_strict = self.last_strict.max(at);
        }
    }

    /// Returns the lifetimes of a result whose work `began` then and took `elapsed`, or `None` if no stamp limits them.
    pub fn limit(&self, began: Instant, elapsed: Duration, lifetimes: Lifetimes) -> Option<Lifetimes> {
        let age_of = |stamp| Some(began.since(stamp)).filter(|age| stamp > Instant::ZERO && *age < DOUBT);
        let fresh = age_of(self.last)?.saturating_sub(elapsed).max(MIN_FRESH);
        Some(provisional(lifetimes, fresh, age_of(self.last_strict).is_none()))
    }
}
