//! The copy of an application's purges in this process.
//!
//! The copy follows by message. On a single server, each read of a record also reads the head of the list, which shows if the copy
//! has missed a purge. On a cluster, the list is on one server, and is asked after a record with tags was read.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use redis::{Cmd, Value};
use tokio::sync::{Mutex, Notify};

use super::names::Names;
use crate::{
    backend::{KnownPurges, Notice, PurgeNumber, Watches, redis::connection::reply::body},
    protocol::purges::PurgeUpdate,
};

/// The number of tags in one round trip.
pub(crate) const PAGE: usize = 1000;

/// A message that seems older than this does not set the clock back, because that would prolong stale windows.
const LATE: Duration = Duration::from_millis(250);

/// The server through which a purge has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    ListServer,
    /// Another node of a cluster. The node with the list may be unreachable.
    OtherNode,
}

/// The copy of the list, and whether it is complete.
#[derive(Debug)]
pub(crate) struct PurgeCopy {
    pub(crate) known: Arc<KnownPurges>,
    /// The number of times that a purge may have been missed, such as after a lost connection.
    pub(crate) gaps: AtomicU64,
    /// The value of `gaps` before the list was last read. The copy is complete while both are equal.
    pub(crate) synced_gaps: AtomicU64,
    /// Whether to read a page for its header alone. Its time tells a late message from a clock that has jumped back, and its last purge
    /// of everything may be among those that were skipped.
    pub(crate) needs_header: AtomicBool,
    /// Lets one task at a time fetch missing purges.
    pub(crate) sync_lock: Mutex<()>,
    /// The same for purges that were skipped. That can take long, and must not hold up results that need none.
    pub(crate) skipped_lock: Mutex<()>,
    /// Whether a task fetches skipped purges for which nobody waits.
    pub(crate) is_fetching: AtomicBool,
    /// The name of the head of the list, which has its watermark and its last purge. `None` on a cluster.
    pub(crate) head: Option<String>,
    /// The number of entries that messages have brought.
    received: AtomicUsize,
    /// Notified for each page of new entries, so that the list is trimmed.
    pub(crate) may_be_long: Notify,
}

impl PurgeCopy {
    pub(crate) fn new(known: Arc<KnownPurges>, names: &Names, is_cluster: bool) -> Self {
        let head = (!is_cluster).then(|| names.purges()[0].clone());
        let (synced_gaps, needs_header, sync_lock, skipped_lock, received, may_be_long) = Default::default();
        Self {
            known,
            gaps: AtomicU64::new(1),
            synced_gaps,
            needs_header,
            sync_lock,
            skipped_lock,
            is_fetching: AtomicBool::new(false),
            head,
            received,
            may_be_long,
        }
    }

    /// Returns the last purge that this process knows.
    pub(crate) fn last(&self) -> PurgeNumber {
        self.known.last()
    }

    /// Returns the command that reads a record, and on a single server also the head of the list.
    pub(crate) fn read_with(&self, record: &str) -> Cmd {
        let head = self.head.as_deref();
        let mut command = Cmd::with_capacity(3, record.len() + head.map_or(0, str::len) + 4);
        command.arg(if head.is_some() { "MGET" } else { "GET" }).arg(record).arg(head);
        command
    }

    /// Returns the number of gaps so far. Call it before the list is read, because that read cannot close a later gap.
    pub(crate) fn gaps(&self) -> u64 {
        self.gaps.load(Ordering::Acquire)
    }

    /// Returns the record in the reply to that command, and compares the head with the copy. `gaps` is from before the read.
    pub(crate) fn record_in(&self, reply: Value, gaps: u64) -> Value {
        let Value::Array(values) = reply else { return reply };
        let mut values = values.into_iter();
        let record = values.next().unwrap_or(Value::Nil);
        self.compare(values.next().and_then(body), gaps);
        record
    }

    /// Compares the head of the list with the copy.
    pub(crate) fn compare(&self, head: Option<Bytes>, gaps: u64) {
        let number = |at: usize| Some(u64::from_be_bytes(head.as_ref()?.get(at..at + 8)?.try_into().ok()?));
        let (Some(watermark), Some(last)) = (number(0), number(8)) else { return self.set_outdated() };
        if watermark == last && last > self.known.last().0 {
            // Without purged tags, the head is the whole list.
            self.known.apply(&PurgeUpdate::restart(PurgeNumber(watermark)));
        }
        if last > self.known.last().0 {
            self.set_outdated();
        } else {
            self.synced_gaps.fetch_max(gaps, Ordering::AcqRel);
        }
    }

    /// Messages may have been lost.
    pub(crate) fn set_outdated(&self) {
        self.gaps.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns whether one of the first `gaps` gaps is still open.
    pub(crate) fn is_outdated(&self, gaps: u64) -> bool {
        self.synced_gaps.load(Ordering::Acquire) < gaps
    }

    /// Returns whether the list must be read, to close one of the first `gaps` gaps or for the header of a page.
    pub(crate) fn needs_page(&self, gaps: u64) -> bool {
        self.is_outdated(gaps) || self.needs_header.load(Ordering::Acquire)
    }

    /// Adds the purges of a message.
    pub(crate) fn receive(&self, update: &PurgeUpdate, via: Via, watches: &Watches) {
        if self.received.fetch_add(update.tags.len(), Ordering::Relaxed) % PAGE + update.tags.len() >= PAGE {
            self.may_be_long.notify_one();
        }

        let sent = update.last().time();
        let may_be_late = self.known.now().since(sent) > LATE;
        self.known.set_clock(sent, if may_be_late { Duration::MAX } else { Duration::ZERO });
        self.needs_header.fetch_or(may_be_late, Ordering::AcqRel);

        let everything = self.known.everything();
        if !self.known.apply(update) {
            self.set_outdated();
            // On a cluster, outage copies and results without tags are served even while the missed purges cannot be fetched. Later
            // purges must still end them. Older results with tags count as purged until the gap is fetched.
            if via == Via::OtherNode {
                self.needs_header.store(true, Ordering::Release);
                self.known.change(|list| {
                    list.skip_to(update.previous);
                    list.apply(update)
                });
            }
        }
        if self.known.everything() > everything {
            watches.notify_all(&Notice::Invalidated);
        }
    }
}
