//! The windows of the writes that preceded one execution. [`writes`](crate::protocol::writes) has the rules.

use std::time::Duration;

use tokio::time::Instant;

use super::execution::Ended;
use crate::{
    backend::{KnownPurges, Tag, Written},
    group::recent_write::RecentWrite,
    key::Key,
};

/// What an execution knows about earlier writes.
#[derive(Default)]
pub(super) struct Window {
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

    /// Makes a result provisional if its work began in a window. A job must not run again because of that.
    pub(super) fn limit<T>(&self, ended: &mut Ended<T>, began: Instant, purges: &KnownPurges) {
        let Some((_, lifetimes)) = ended.value.as_mut().filter(|_| !ended.tags.is_job()) else { return };
        let of_tags = purges.written(ended.tags.tags.iter().copied());
        for written in self.of_key.as_deref().into_iter().chain(&of_tags) {
            *lifetimes = written.limit(began, self.settle, *lifetimes);
        }
    }
}
