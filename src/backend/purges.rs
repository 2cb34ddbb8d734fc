//! The purges that this process knows.

use std::sync::{
    RwLock,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::Notify;

use super::{Found, Written, written::StoreClock};
use crate::{
    monitor::purge_overflow,
    protocol::{
        purges::{Purge, PurgeList, PurgeNumber, PurgeUpdate, Tag, Tags},
        time,
    },
    sync::{read_lock, write_lock},
};

/// A copy of the store's [`PurgeList`], which all callers of this process share.
#[derive(Debug, Default)]
pub(crate) struct KnownPurges {
    list: RwLock<PurgeList>,
    /// Copies of the list's last purge, and of its last purge of everything. Most results have no tags, and then need no lock.
    last: AtomicU64,
    everything: AtomicU64,
    /// Tells the age of a purge from its number. `None` before the first purge by tag is known.
    clock: RwLock<Option<StoreClock>>,
    changed: Notify,
}

impl KnownPurges {
    /// Returns the last purge. Work that starts now sees all data from before it.
    pub(crate) fn last(&self) -> PurgeNumber {
        PurgeNumber(self.last.load(Ordering::Acquire))
    }

    /// Returns the last purge of everything.
    pub(super) fn everything(&self) -> PurgeNumber {
        PurgeNumber(self.everything.load(Ordering::Acquire))
    }

    /// Returns something about the list.
    pub(super) fn read<R>(&self, read: impl FnOnce(&PurgeList) -> R) -> R {
        read(&read_lock(&self.list))
    }

    /// Purges results in this process only, because the store did not answer. `previous` is the last purge from before the request.
    pub(crate) fn purge_here(&self, purge: &Purge, previous: PurgeNumber) {
        self.change(|list| list.purge_copy(purge, previous));
    }

    /// Returns whether a result was purged after its work started, as far as this process knows.
    pub(crate) fn is_purged(&self, tags: &Tags) -> bool {
        if tags.tags.is_empty() {
            return tags.last_purge < self.everything();
        }
        self.read(|list| is_purged_in(list, tags))
    }

    /// Waits until a result [is purged](Self::is_purged).
    pub(crate) async fn until_purged(&self, tags: &Tags) {
        loop {
            let changed = self.changed.notified();
            if self.is_purged(tags) {
                return;
            }
            changed.await;
        }
    }

    /// Returns whether a result was neither purged nor expired after its work started.
    pub(crate) fn is_untouched(&self, tags: &Tags) -> bool {
        if tags.tags.is_empty() {
            return !self.is_purged(tags);
        }
        self.read(|list| !is_purged_in(list, tags) && list.expiry(tags, time::Instant::ZERO).is_none())
    }

    /// Shortens the fresh time of a result, if one of its tags was expired after its work started.
    pub(crate) fn apply_expiry(&self, found: &mut Found) {
        // Most results have no expiry, and need no clock.
        if found.tags.tags.is_empty() || self.read(|list| list.expiry(&found.tags, time::Instant::ZERO)).is_none() {
            return;
        }
        let Some(now) = read_lock(&self.clock).map(StoreClock::now) else { return };
        if let Some(expiry) = self.read(|list| list.expiry(&found.tags, now)) {
            found.expire(expiry, now);
        }
    }

    /// Returns the last writes to any of these tags.
    pub(crate) fn written(&self, tags: impl ExactSizeIterator<Item = Tag>) -> Option<Written> {
        let clock = (tags.len() > 0).then(|| *read_lock(&self.clock))??;
        Some(Written { writes: self.read(|list| list.writes(tags)), clock })
    }

    /// Notes the time of the store. Call this before the purges that came with it are added.
    pub(super) fn set_clock(&self, now: time::Instant<time::Store>) {
        *write_lock(&self.clock) = Some(StoreClock::new(now));
    }

    /// Copies the list of the store.
    pub(super) fn copy(&self, list: &PurgeList) {
        self.change(|copy| copy.clone_from(list));
    }

    /// Adds purges. Returns `false` if earlier ones are missing.
    pub(super) fn apply(&self, update: &PurgeUpdate) -> bool {
        self.change(|list| list.apply(update))
    }

    pub(super) fn change<R>(&self, change: impl FnOnce(&mut PurgeList) -> R) -> R {
        let mut list = write_lock(&self.list);
        let result = change(&mut list);
        // In this order, whoever sees the number of a purge also sees its effect.
        self.everything.store(list.everything().0, Ordering::Release);
        self.last.store(list.last().0, Ordering::Release);
        drop(list);
        self.changed.notify_waiters();
        result
    }
}

/// Returns whether a result was purged, and reports it if only the overflow of the list has ended its lifetime.
pub(super) fn is_purged_in(list: &PurgeList, tags: &Tags) -> bool {
    let is_purged = list.is_purged(tags);
    if is_purged && list.has_outlived(tags) {
        purge_overflow(PurgeList::CAPACITY);
    }
    is_purged
}
