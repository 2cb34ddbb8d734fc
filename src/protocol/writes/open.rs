//! Writes that may commit after the head of their response, as the list of purges shows them.
//!
//! An open write has one *mark* for each of its tags: 32 bits of the tag, followed by the write's id. Its replica repeats the marks until
//! it closes the id. A collision of the 32 bits only costs hits. `tests/models/open_writes.rs` checks what readers do with the marks.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{doubt::DOUBT, effects::Instant};

/// A mark that is not repeated for this long becomes a stamp.
pub const OPEN_LEASE: Duration = Duration::from_secs(5);

/// The time after which a mark has no effect any longer.
pub const MARK_LIFETIME: Duration = OPEN_LEASE.saturating_add(DOUBT);

/// Returns the mark of the write with this id for a tag.
pub fn mark(tag: u64, id: u32) -> u64 {
    tag << 32 | u64::from(id)
}

/// The marks of a fleet. They may be added twice, and in any order.
#[derive(Clone, Debug, Default)]
pub struct OpenWrites {
    /// The last repetition of each mark whose write has not closed since.
    marks: BTreeMap<u64, Instant>,
    /// The last time that each id was closed. A replica uses its ids again.
    closed: BTreeMap<u32, Instant>,
}

/// The tags that were open at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OpenTags(Vec<u64>);

impl OpenTags {
    /// Returns whether no write was open.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a write to this tag was open.
    pub fn contains(&self, tag: u64) -> bool {
        self.0.binary_search(&mark(tag, 0)).is_ok()
    }
}

impl OpenWrites {
    /// Adds a mark, or its repetition.
    pub fn open(&mut self, mark: u64, at: Instant) {
        if self.closed.get(&(mark as u32)).is_none_or(|closed| *closed < at) {
            self.marks.entry(mark).and_modify(|last| *last = at.max(*last)).or_insert(at);
        }
    }

    /// Removes the earlier marks with this id, and forgets what has lost its effect.
    pub fn close(&mut self, id: u32, at: Instant) {
        self.closed.entry(id).and_modify(|last| *last = at.max(*last)).or_insert(at);
        self.closed.retain(|_, last| at.since(*last) < MARK_LIFETIME);
        self.marks.retain(|mark, last| at.since(*last) < MARK_LIFETIME && (*mark as u32 != id || *last > at));
    }

    /// Returns the time of the last mark for a tag whose write has not closed.
    pub fn last_mark(&self, tag: u64) -> Option<Instant> {
        self.marks.range(mark(tag, 0)..=mark(tag, u32::MAX)).map(|(_, last)| *last).max()
    }

    /// Returns whether all writes have closed.
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// Returns the tags that are open `now`.
    pub fn tags(&self, now: Instant) -> OpenTags {
        let open = self.marks.iter().filter(|(_, last)| now.since(**last) < OPEN_LEASE);
        let mut tags: Vec<_> = open.map(|(open, _)| mark(open >> 32, 0)).collect();
        tags.dedup();
        OpenTags(tags)
    }
}
