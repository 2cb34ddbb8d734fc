//! The earlier expiries of a key or tag. The stale window of a result counts from the first expiry after its work began.
//!
//! There can be any number of expiries, so neighbours are merged into *spans*. A result that began before a span expires at its start,
//! which is exact. One that began within a span expires when it began, which is too early by the forgotten pause between two expiries.
//! The pause that is shortest for its age is forgotten first, because a long and recent pause may contain the start of the work for a hot key.

use super::effects::{Expiry, Instant, WriteKind, Writes};

/// The greatest number of spans. `write_keys.lua` has the same value for each kind of write.
const SPANS: usize = 8;

/// A time that ends with a write, and may contain any number of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    first: Instant,
    last: Instant,
}

/// The writes to a key or tag.
#[derive(Clone, Debug, Default)]
pub struct History {
    writes: Writes,
    /// In the order of time, without overlaps.
    spans: Vec<Span>,
}

impl History {
    /// Returns the last write of each kind.
    pub fn writes(&self) -> &Writes {
        &self.writes
    }

    /// Adds a write at `last`, which others of its kind may have preceded since `first`. Writes may be added twice, and in any order.
    pub fn note(&mut self, kind: WriteKind, first: Instant, last: Instant) {
        self.writes.note(kind, last);
        if kind.removes() {
            return;
        }

        // Most tags expire once, and a copy holds many of them.
        let spans = &mut self.spans;
        spans.reserve_exact(1);
        spans.push(Span { first, last });
        spans.sort_unstable();
        spans.dedup_by(|later, earlier| {
            let overlaps = later.first <= earlier.last;
            if overlaps {
                earlier.last = earlier.last.max(later.last);
            }
            overlaps
        });
        if spans.len() > SPANS {
            forget_pause(spans, self.writes.newest());
        }
    }

    /// Returns how a result expires whose work `began` then, if a later write expires it.
    pub fn expiry(&self, began: Instant, now: Instant) -> Option<Expiry> {
        let at = self.spans.iter().find(|span| began < span.last)?.first.max(began);
        let keeps_stale = self.writes.last(WriteKind::Unknown).is_none_or(|last| last <= began);
        // The number of a purge can be ahead of the clock.
        Some(Expiry { at: at.min(now), keeps_stale })
    }
}

/// Merges the spans around the pause that is shortest for its age. `spans.lua` does the same.
fn forget_pause(spans: &mut Vec<Span>, now: Instant) {
    let weight = |index: &usize| {
        let end = spans[*index].first;
        // With the added second, the tiny pauses within a burst do not outweigh the one before it.
        end.since(spans[index - 1].last).as_secs_f64() / (now.since(end).as_secs_f64() + 1.0)
    };
    if let Some(index) = (1..spans.len()).min_by(|one, other| weight(one).total_cmp(&weight(other))) {
        spans[index - 1].last = spans.remove(index).last;
    }
}
