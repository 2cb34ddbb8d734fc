//! The windows of the writes that preceded one execution. [`writes`](crate::protocol::writes) has the rules.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    backend::{KnownPurges, Lifetimes, Tag, Tags, Written},
    group::recent_write::RecentWrite,
    key::Key,
};

/// What an execution knows about earlier writes.
#[derive(Clone, Default)]
pub(crate) struct Window {
    pub(super) settle: Duration,
    /// The writes to its key, which came with its lease. Those to its tags are in the list of purges.
    pub(super) of_key: Option<Box<Written>>,
}

impl Window {
    /// Returns the last write whose window is open for work that begins at this time.
    pub(super) fn recent_write(&self, key: &Key, began: Instant, purges: &KnownPurges) -> Option<RecentWrite> {
        let of_rules = purges.written(key.tags().iter().copied().map(Tag));
        let written = self.of_key.as_deref().into_iter().chain(&of_rules);
        written.filter_map(|written| written.recent(began, self.settle)).min().map(RecentWrite)
    }

    /// Returns the lifetimes of a result, which are shorter if its work began in a window.
    pub(super) fn limit(&self, lifetimes: Lifetimes, tags: &Tags, began: Instant, purges: &KnownPurges) -> Lifetimes {
        // A job must not run again.
        if tags.is_job() {
            return lifetimes;
        }
        // The writes to the key are known as of the lease. A series of failing writes may have continued while the work was queued.
        let of_key = self.of_key.as_deref().map(|written| (*written, written.known_at()));
        let of_tags = purges.written(tags.tags.iter().copied()).map(|written| (written, began));
        let limit = |lifetimes, (written, began): (Written, _)| written.limit(began, self.settle, lifetimes);
        of_key.into_iter().chain(of_tags).fold(lifetimes, limit)
    }
}
