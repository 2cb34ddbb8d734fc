//! The copy of an application's purges in this process.
//!
//! The copy follows by message. On a single server, each read of a record also reads the head of the list, which shows if the copy
//! has missed a purge. On a cluster, the list is on one server, and is asked after a record with tags was read.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use redis::{Cmd, Value};
use tokio::sync::Mutex;

use super::names::Names;
use crate::{
    backend::{KnownPurges, Notice, PurgeNumber, Watches, redis::connection::reply::body},
    protocol::purges::PurgeUpdate,
};

/// The copy of the list, and whether it is complete.
#[derive(Debug)]
pub(crate) struct PurgeCopy {
    pub(crate) known: Arc<KnownPurges>,
    /// The number of signs that a purge is missing.
    pub(crate) signs: AtomicU64,
    /// The number of signs before the last copy was made.
    pub(crate) handled: AtomicU64,
    pub(crate) turn: Mutex<()>,
    /// The turn to fetch skipped purges. That can take long, and must not hold up results that need none.
    pub(crate) older_turn: Mutex<()>,
    /// The name of the head, if it is on the server of every key.
    pub(crate) head: Option<String>,
}

impl PurgeCopy {
    pub(crate) fn new(known: Arc<KnownPurges>, names: &Names, is_cluster: bool) -> Self {
        let head = (!is_cluster).then(|| names.purges()[0].clone());
        let (turn, older_turn) = Default::default();
        Self { known, signs: AtomicU64::new(1), handled: AtomicU64::new(0), turn, older_turn, head }
    }

    /// Returns the last purge that this process knows.
    pub(crate) fn last(&self) -> PurgeNumber {
        self.known.last()
    }

    /// Returns the command that reads a record, and on a single server also the head of the list.
    pub(crate) fn read_with(&self, record: &str) -> Cmd {
        let head = self.head.as_deref();
        let mut command = Cmd::with_capacity(3, record.len() + head.map_or(0, str::len) + 4);
        command.arg(if head.is_some() { "MGET" } else { "GET" }).arg(record);
        if let Some(head) = head {
            command.arg(head);
        }
        command
    }

    /// Returns the number of signs. Call it before the list is read: a later sign is not about that read.
    pub(crate) fn signs(&self) -> u64 {
        self.signs.load(Ordering::Acquire)
    }

    /// Returns the record in the reply to that command, and compares the head with the copy. `signs` is from before the read.
    pub(crate) fn record_in(&self, reply: Value, signs: u64) -> Value {
        let Value::Array(values) = reply else { return reply };
        let mut values = values.into_iter();
        let record = values.next().unwrap_or(Value::Nil);
        self.compare(values.next().and_then(body), signs);
        record
    }

    /// Compares the head of the list with the copy.
    pub(crate) fn compare(&self, head: Option<Bytes>, signs: u64) {
        let number = |at: usize| Some(u64::from_be_bytes(head.as_ref()?.get(at..at + 8)?.try_into().ok()?));
        let (Some(floor), Some(last)) = (number(0), number(8)) else { return self.set_outdated() };
        if floor == last && last > self.known.last().0 {
            // Without purged tags, the head is the whole list.
            self.known.apply(&PurgeUpdate::restart(PurgeNumber(floor)));
        }
        if last > self.known.last().0 {
            self.set_outdated();
        } else {
            self.handled.fetch_max(signs, Ordering::AcqRel);
        }
    }

    /// Messages may have been lost.
    pub(crate) fn set_outdated(&self) {
        self.signs.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns whether purges may be missing that were known at this number of signs.
    pub(crate) fn is_outdated(&self, signs: u64) -> bool {
        self.handled.load(Ordering::Acquire) < signs
    }

    /// Adds the purges of a message.
    pub(crate) fn receive(&self, update: &PurgeUpdate, watches: &Watches) {
        let everything = self.known.everything();
        if !self.known.apply(update) {
            self.set_outdated();
        } else if self.known.everything() > everything {
            watches.notify_all(&Notice::Invalidated);
        }
    }
}
