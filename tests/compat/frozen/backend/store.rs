//! A backend as a user writes it from `docs/internals/protocol.md`: its own state, only the required methods of the trait, and
//! nothing that the documentation hides.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::Instant;
use tower_singleflight::{
    Key,
    backend::{
        Backend, BackendError, Begin, Begun, Completed, Fence, Found, Lifetimes, Notice, Owner, ProcessState, Reason,
        Record, Renewed, Uncacheable, Watches,
    },
};

/// The number of failures in a row after which replicas no longer follow.
const FAILURES: u32 = 3;

/// One replica's handle.
#[derive(Clone)]
pub struct Custom {
    store: Arc<Mutex<Store>>,
    /// The position of this replica in `inboxes`.
    replica: usize,
    inboxes: [Watches; 2],
    process_state: ProcessState,
}

#[derive(Default)]
struct Store {
    entries: HashMap<Key, Entry>,
    last_fence: Fence,
}

#[derive(Default)]
struct Entry {
    record: Option<Stored>,
    leader: Option<Leader>,
    waiting: BTreeSet<usize>,
    last_completed: Option<Owner>,
    failures: u32,
    /// The last result could not be shared.
    is_suspect: bool,
    uncacheable_until: Option<Instant>,
}

struct Stored {
    fence: Fence,
    at: Instant,
    record: Record,
}

#[derive(Clone, Copy)]
struct Leader {
    owner: Owner,
    fence: Fence,
    replica: usize,
    deadline: Instant,
}

impl Custom {
    /// Returns two replicas on one empty store.
    pub fn replicas() -> [Self; 2] {
        let store = Arc::<Mutex<Store>>::default();
        let inboxes = <[Watches; 2]>::default();
        [0, 1].map(|replica| Self {
            store: Arc::clone(&store),
            replica,
            inboxes: inboxes.clone(),
            process_state: ProcessState::default(),
        })
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap()
    }

    fn notify(&self, key: &Key, entry: &mut Entry, notice: &Notice) {
        for replica in std::mem::take(&mut entry.waiting) {
            self.inboxes[replica].notify(key.digest(), notice);
        }
    }

    /// Invalidates `key`, and its variants if it is a primary.
    fn remove(&self, store: &mut Store, key: &Key) {
        for (other, entry) in store.entries.iter_mut().filter(|(other, _)| *other == key || other.primary() == key) {
            entry.record = None;
            entry.waiting.extend(entry.leader.take().map(|leader| leader.replica));
            self.notify(other, entry, &Notice::Invalidated);
        }
    }
}

impl Store {
    fn entry(&mut self, key: &Key) -> &mut Entry {
        self.entries.entry(key.clone()).or_default()
    }

    fn next_fence(&mut self) -> Fence {
        self.last_fence = self.last_fence.next();
        self.last_fence
    }
}

impl Entry {
    fn found(&self) -> Option<Found> {
        let Stored { fence, at, record } = self.record.as_ref()?;
        let Record { lifetimes, cost, trace, tags, payload } = record.clone();
        let lifetimes = Lifetimes { keep: lifetimes.total(), ..lifetimes };
        let age = at.elapsed();
        (age < lifetimes.keep).then_some(Found { fence: *fence, age, lifetimes, cost, trace, tags, payload })
    }

    fn uncacheable_for(&self) -> Duration {
        self.uncacheable_until.map_or(Duration::ZERO, left)
    }
}

fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}

impl Backend for Custom {
    fn process_state(&self) -> &ProcessState {
        &self.process_state
    }

    async fn begin(&self, key: &Key, begin: Begin) -> Result<Begun, BackendError> {
        let Begin { owner, lease, followed, refreshes, expects_record: _ } = begin;
        let watch = self.inboxes[self.replica].arm(key);
        let mut store = self.store();
        let fence = store.next_fence();
        let entry = store.entry(key);

        let previous = entry.found();
        let is_hit = |found: &Found| {
            (followed > Fence::NONE && found.fence >= followed) || (found.is_fresh() && found.fence != refreshes)
        };
        if let Some(found) = previous.clone().filter(is_hit) {
            return Ok(Begun::Hit(found));
        }

        let uncacheable_for = entry.uncacheable_for();
        let is_uncacheable = !uncacheable_for.is_zero();
        match entry.leader {
            Some(leader) if leader.owner == owner => {
                let failures = entry.failures;
                return Ok(Begun::Lead { fence: leader.fence, failures, is_uncacheable, previous, watch });
            }
            Some(leader) if !left(leader.deadline).is_zero() => {
                return Ok(match previous.filter(Found::is_usable) {
                    Some(found) => Begun::Stale(found),
                    None if is_uncacheable => Begun::Uncacheable(uncacheable_for),
                    None if entry.failures >= FAILURES => Begun::Poisoned,
                    None => {
                        entry.waiting.insert(self.replica);
                        Begun::Follow { fence: leader.fence, left: left(leader.deadline), watch }
                    }
                });
            }
            Some(_dead) => entry.failures += 1,
            None => {}
        }

        entry.leader = Some(Leader { owner, fence, replica: self.replica, deadline: Instant::now() + lease });
        Ok(Begun::Lead { fence, failures: entry.failures, is_uncacheable, previous, watch })
    }

    async fn renew(&self, key: &Key, owner: Owner, lease: Duration) -> Result<Renewed, BackendError> {
        let mut store = self.store();
        let Some(leader) = store.entry(key).leader.as_mut().filter(|leader| leader.owner == owner) else {
            return Ok(Renewed::Lost);
        };
        leader.deadline = Instant::now() + lease;
        Ok(Renewed::Held)
    }

    async fn complete(
        &self,
        key: &Key,
        owner: Owner,
        fence: Fence,
        mut record: Record,
    ) -> Result<Completed, BackendError> {
        let mut store = self.store();
        let entry = store.entry(key);
        if entry.last_completed == Some(owner) {
            return Ok(Completed::Stored);
        }
        let Some(leader) = entry.leader.take_if(|leader| leader.owner == owner && leader.fence == fence) else {
            return Ok(Completed::Superseded);
        };

        if !entry.waiting.is_empty() {
            // A follower that misses the notice asks again when the lease ends.
            record.lifetimes.keep = record.lifetimes.keep.max(left(leader.deadline) + Duration::from_secs(1));
        }
        *entry = Entry {
            record: Some(Stored { fence, at: Instant::now(), record }),
            waiting: std::mem::take(&mut entry.waiting),
            last_completed: Some(owner),
            ..Entry::default()
        };
        let landed = Notice::Landed(fence, entry.found());
        self.notify(key, entry, &landed);
        Ok(Completed::Stored)
    }

    async fn abort(&self, key: &Key, owner: Owner, reason: Reason) -> Result<(), BackendError> {
        let mut store = self.store();
        let entry = store.entry(key);
        if entry.leader.take_if(|leader| leader.owner == owner).is_none() {
            return Ok(());
        }

        let mut notice = Notice::Retry;
        match reason {
            Reason::Retry => entry.failures += 1,
            Reason::Abandon => {}
            Reason::Uncacheable(Uncacheable { ttl, waited, evicts }) => {
                let refreshes = entry.found().is_some_and(|found| found.is_usable());
                let is_confirmed = entry.is_suspect || !entry.uncacheable_for().is_zero();
                entry.is_suspect = !is_confirmed && (refreshes || waited || !entry.waiting.is_empty());
                if is_confirmed && evicts {
                    entry.record = None;
                }
                if is_confirmed && !refreshes {
                    entry.uncacheable_until = Some(Instant::now() + ttl);
                    notice = Notice::Uncacheable(ttl);
                }
            }
        }
        self.notify(key, entry, &notice);
        Ok(())
    }

    async fn invalidate(&self, key: &Key) -> Result<(), BackendError> {
        self.remove(&mut self.store(), key);
        Ok(())
    }

    async fn put(&self, key: &Key, record: Record) -> Result<(), BackendError> {
        let mut store = self.store();
        self.remove(&mut store, key);
        let fence = store.next_fence();
        store.entry(key).record = Some(Stored { fence, at: Instant::now(), record });
        Ok(())
    }

    async fn get(&self, key: &Key) -> Result<Option<Found>, BackendError> {
        Ok(self.store().entry(key).found())
    }
}
