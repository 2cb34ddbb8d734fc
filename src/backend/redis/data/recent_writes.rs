//! The last writes that Redis has acknowledged to this process, for their replay after a reconnect.

use std::{collections::VecDeque, sync::Mutex, time::Duration};

use tokio::{sync::watch, time::Instant};

use crate::{
    backend::{Fence, PurgeNumber, Tag},
    key::Key,
    sync::lock,
};

/// How long a write is remembered: longer than a replica of Redis lags, and than a failover takes.
pub(crate) const WINDOW: Duration = Duration::from_secs(30);

/// The greatest number of remembered writes. Beyond it, the window is shorter.
const CAPACITY: usize = 65_536;

/// A write that Redis has acknowledged.
#[derive(Clone)]
pub(crate) enum Write {
    /// An invalidation or a `put`, which removed everything below this fence.
    Key(Key, Fence),
    Tag(Tag, PurgeNumber),
}

/// The last writes of this process.
pub(crate) struct RecentWrites {
    log: Mutex<Log>,
    /// Counts the connections that were made, and the changes of a cluster.
    connections: watch::Sender<u64>,
}

#[derive(Default)]
struct Log {
    writes: VecDeque<(Instant, Write)>,
    /// The count of connections up to which all writes were replayed.
    replayed: u64,
}

/// A write that is on its way.
pub(crate) struct PendingWrite<'a> {
    recent: &'a RecentWrites,
    connections: u64,
}

impl RecentWrites {
    pub(crate) fn new(connections: watch::Sender<u64>) -> Self {
        Self { log: Mutex::default(), connections }
    }

    /// Call this before a write is sent.
    pub(crate) fn start(&self) -> PendingWrite<'_> {
        PendingWrite { recent: self, connections: *self.connections.borrow() }
    }

    /// Returns all writes, the oldest first.
    pub(crate) fn all(&self) -> Vec<Write> {
        lock(&self.log).writes.iter().map(|(_, write)| write.clone()).collect()
    }

    /// Notes that all writes were replayed after this count of connections.
    pub(crate) fn set_replayed(&self, connections: u64) {
        lock(&self.log).replayed = connections;
    }
}

impl PendingWrite<'_> {
    pub(crate) fn invalidated(self, key: &Key, fence: Fence) {
        self.add([Write::Key(key.clone(), fence)]);
    }

    pub(crate) fn purged(self, tags: &[(Tag, PurgeNumber)]) {
        self.add(tags.iter().map(|(tag, number)| Write::Tag(*tag, *number)));
    }

    fn add(self, writes: impl IntoIterator<Item = Write>) {
        let now = Instant::now();
        let mut log = lock(&self.recent.log);
        let connections = *self.recent.connections.borrow();
        log.writes.extend(writes.into_iter().map(|write| (now, write)));

        // After a long outage, all writes are older than the window, and still have to be replayed.
        let is_replayed = log.replayed == connections;
        while log.writes.front().is_some_and(|(at, _)| log.writes.len() > CAPACITY || is_replayed && now - *at > WINDOW)
        {
            log.writes.pop_front();
        }
        drop(log);

        // The old primary may have acknowledged this after the replay had started.
        if connections != self.connections {
            self.recent.connections.send_modify(|count| *count += 1);
        }
    }
}
