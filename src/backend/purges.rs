//! The purges that the store has reported to this process.

use std::{
    sync::{
        RwLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::Notify;

use super::written::StoreClock;
use crate::{
    monitor::purge_overflow,
    protocol::{
        purges::{PurgeList, PurgeNumber, PurgeUpdate, Tags},
        time,
    },
    sync::{read_lock, write_lock},
};

/// A copy of the store's [`PurgeList`], which all callers of this process share.
#[derive(Debug, Default)]
pub(crate) struct KnownPurges {
    list: RwLock<PurgeList>,
    /// Copies of the list's last purge, and of its last one that concerns results without tags, so that most hits need no lock.
    last: AtomicU64,
    untagged: AtomicU64,
    /// Tells the age of a purge from its number. `None` before the first purge by tag is known.
    clock: RwLock<Option<StoreClock>>,
    /// Wakes those who wait for a verdict to change.
    pub(super) changed: Notify,
}

impl KnownPurges {
    /// Returns the last purge. Work that starts now sees all data from before it.
    pub(crate) fn last(&self) -> PurgeNumber {
        PurgeNumber(self.last.load(Ordering::Acquire))
    }

    /// Returns the last purge of everything.
    #[cfg(feature = "redis")]
    pub(super) fn everything(&self) -> PurgeNumber {
        self.read(PurgeList::everything)
    }

    /// Returns the last purge that concerns results without tags.
    pub(super) fn untagged(&self) -> PurgeNumber {
        PurgeNumber(self.untagged.load(Ordering::Acquire))
    }

    /// Returns something about the list.
    pub(super) fn read<R>(&self, read: impl FnOnce(&PurgeList) -> R) -> R {
        read(&read_lock(&self.list))
    }

    /// Returns the time of the store. As long as it has reported none, all its purges count as long ago.
    pub(super) fn now(&self) -> time::Instant<time::Store> {
        read_lock(&self.clock).map_or(time::Instant::from_micros(u64::MAX), StoreClock::now)
    }

    /// Notes a time that the store reported at most `max_delay` ago. Call this before the purges that came with it are added.
    pub(super) fn set_clock(&self, reported: time::Instant<time::Store>, max_delay: Duration) {
        let mut clock = write_lock(&self.clock);
        let now = clock.map_or(reported, StoreClock::now).clamp(reported, reported.after(max_delay));
        *clock = Some(StoreClock::new(now));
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
        self.untagged.store(list.everything().max(list.last_implied).0, Ordering::Release);
        self.last.store(list.last().0, Ordering::Release);
        drop(list);
        self.changed.notify_waiters();
        result
    }
}

/// Reports a removed result, if only the overflow of the list has ended its lifetime.
pub(super) fn report_overflow(list: &PurgeList, tags: &Tags) {
    if list.has_outlived(tags) {
        purge_overflow(PurgeList::CAPACITY);
    }
}
