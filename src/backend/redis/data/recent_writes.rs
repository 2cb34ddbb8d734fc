//! The last writes that Redis has acknowledged to this process, for their replay after a reconnect.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt, mem,
    sync::Mutex,
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use crate::{
    backend::{Fence, PurgeNumber, Tag, redis::topology::slot::Slot},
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
#[derive(Default)]
pub(crate) struct RecentWrites {
    log: Mutex<Log>,
    /// Announces that a replay is due.
    due: watch::Sender<()>,
}

#[derive(Default)]
struct Log {
    writes: VecDeque<(Instant, Write)>,
    /// Counts the events that may follow a loss: new connections, and changes of a cluster.
    events: u64,
    /// The slots that these events concern, since the last replay began.
    suspect: Suspect,
    /// The writes that were on their way during such an event.
    late: Vec<Write>,
    /// A replay is due, or has not succeeded yet.
    is_replaying: bool,
}

/// The slots whose writes may be lost.
#[derive(Default)]
pub(crate) struct Suspect {
    is_all: bool,
    slots: BTreeSet<Slot>,
}

/// A write that is on its way.
pub(crate) struct PendingWrite<'a> {
    recent: &'a RecentWrites,
    events: u64,
}

impl Suspect {
    pub(crate) fn contains(&self, slot: impl FnOnce() -> Slot) -> bool {
        self.is_all || self.slots.contains(&slot())
    }

    fn is_empty(&self) -> bool {
        !self.is_all && self.slots.is_empty()
    }
}

impl RecentWrites {
    /// Returns a receiver that changes when a replay is due.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.due.subscribe()
    }

    /// Call this before a write is sent.
    pub(crate) fn start(&self) -> PendingWrite<'_> {
        PendingWrite { recent: self, events: lock(&self.log).events }
    }

    /// Notes a new connection. Its server may have lost any write.
    pub(crate) fn connected(&self) {
        self.suspect(|suspect| suspect.is_all = true);
    }

    /// Notes that these slots of a cluster have another owner, which may be a promoted replica.
    pub(crate) fn moved(&self, slots: Vec<Slot>) {
        self.suspect(|suspect| suspect.slots.extend(slots));
    }

    fn suspect(&self, add: impl FnOnce(&mut Suspect)) {
        let mut log = lock(&self.log);
        add(&mut log.suspect);
        log.events += 1;
        log.is_replaying = true;
        self.due.send_replace(());
    }

    /// Begins a replay. Returns its writes, the oldest first and including the `failed` ones of the last replay, and the suspect slots.
    pub(crate) fn take_due(&self, mut failed: Vec<Write>, slot: impl Fn(&Write) -> Slot) -> (Vec<Write>, Suspect) {
        let mut log = lock(&self.log);
        let suspect = mem::take(&mut log.suspect);
        failed.append(&mut log.late);
        if suspect.is_empty() {
            return (failed, suspect);
        }
        let mut writes: Vec<_> = log.writes.iter().map(|(_, write)| write.clone()).collect();
        drop(log);

        let is_suspect = |write: &Write| suspect.contains(|| slot(write));
        writes.retain(is_suspect);
        writes.extend(failed.into_iter().filter(|write| !is_suspect(write)));
        (writes, suspect)
    }

    /// Notes that the last replay has succeeded.
    pub(crate) fn set_replayed(&self) {
        let mut log = lock(&self.log);
        log.is_replaying = !log.suspect.is_empty();
    }
}

impl fmt::Debug for RecentWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecentWrites").finish_non_exhaustive()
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
        // The old primary may have acknowledged this after the replay had started. It is replayed alone, and is no event: that would make
        // the writes that are now on their way late in turn, without end.
        let is_late = log.events != self.events;
        for write in writes {
            if is_late {
                log.late.push(write.clone());
            }
            log.writes.push_back((now, write));
        }
        if is_late {
            self.recent.due.send_replace(());
        }

        // After a long outage, all writes are older than the window, and still have to be replayed.
        let is_replayed = !log.is_replaying;
        while log.writes.front().is_some_and(|(at, _)| log.writes.len() > CAPACITY || is_replayed && now - *at > WINDOW)
        {
            log.writes.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn write(recent: &RecentWrites) {
        recent.start().purged(&[(Tag(1), PurgeNumber(1))]);
    }

    /// Returns the number of writes that are replayed on a new connection.
    fn replay(recent: &RecentWrites) -> usize {
        recent.connected();
        let (writes, _) = recent.take_due(Vec::new(), |_| unreachable!("all slots are suspect"));
        recent.set_replayed();
        writes.len()
    }

    /// Fails if a write is forgotten early, or if writes use memory without a limit.
    #[tokio::test(start_paused = true)]
    async fn replay_covers_30_seconds_and_65_536_writes() {
        let recent = RecentWrites::default();
        write(&recent);
        advance(Duration::from_secs(30)).await;
        write(&recent);
        assert_eq!(replay(&recent), 2);

        advance(Duration::from_millis(1)).await;
        write(&recent);
        assert_eq!(replay(&recent), 2, "the first write is forgotten");

        (0..70_000).for_each(|_| write(&recent));
        assert_eq!(replay(&recent), 65_536);
    }
}
