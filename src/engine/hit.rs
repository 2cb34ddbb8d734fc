//! The path of a hit: a copy in this process, or one read of a record that is known to be fresh. It needs no flight.
//!
//! A key has one read in flight at a time. A caller that arrives meanwhile must not use its reply, because a write may have been
//! acknowledged after the read was sent. Such callers share the next read, which a task sends.

use std::{
    any::TypeId,
    collections::{HashMap, hash_map::Entry},
    future::poll_fn,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    time::{Instant, timeout},
};

use super::{
    answer::{Hit, MissedRead, Read, SetFreshTime},
    nesting::{fills_cache, is_led_here},
    patience::within_budget,
    table::Table,
};
use crate::{
    backend::{AnyBackend, FreshTime, Ledger, Provenance, Subject, Use},
    codec::Codec,
    key::Key,
    sync::lock,
};

/// Enough that two threads rarely need the same lock.
const SHARDS: usize = 16;

/// Finds the fresh values of one layer or group.
pub(super) struct HitReader<T> {
    pub(super) value_type: TypeId,
    backend: AnyBackend,
    codec: Arc<dyn Codec<T>>,
    flights: Arc<Table<T>>,
    reads: Arc<Reads<T>>,
    ledger: Arc<Ledger>,
    /// Whether local hits promise to see each write that has returned.
    has_lag: bool,
    pub(super) set_fresh_time: Option<SetFreshTime<T>>,
}

/// A value before it is decoded.
type Payload = (Bytes, FreshTime);

/// The keys that this process is reading.
type Reads<T> = [Mutex<HashMap<Key, Readers<T>>>; SHARDS];

/// The callers of a key that is being read.
enum Readers<T> {
    /// One caller, which polls its own read.
    Alone(Arc<Mutex<OwnRead>>),
    /// A task reads. These callers wait for its next read.
    Waiting(Vec<oneshot::Sender<Read<T>>>),
}

type PendingRead = Pin<Box<dyn Future<Output = Read<Payload>> + Send>>;

/// The read of a caller that is alone. A task takes it over when a second caller arrives, so that none depends on another being polled.
struct OwnRead {
    /// `None` once it has ended.
    read: Option<PendingRead>,
    waker: Option<Waker>,
    /// The runtime that has the timers of the read.
    runtime: Option<Handle>,
}

impl<T: Clone + Send + Sync + 'static> HitReader<T> {
    pub(super) fn new(
        value_type: TypeId,
        backend: AnyBackend,
        codec: Arc<dyn Codec<T>>,
        set_fresh_time: Option<SetFreshTime<T>>,
    ) -> Self {
        let state = backend.process_state();
        let ledger = Arc::clone(&state.ledger);
        let has_lag = !state.near_wait.own.is_zero();
        let (flights, reads) = (state.get_for(value_type), state.get_for(value_type));
        Self { value_type, flights, reads, ledger, has_lag, backend, codec, set_fresh_time }
    }

    pub(super) fn local(&self, key: &Key) -> Option<(Hit<T>, Option<Instant>)> {
        // A copy can miss a write that has not returned yet. If that write has purged a user and a team, the work of the team would
        // rebuild it from the old user, and store it for its whole TTL.
        if self.has_lag && fills_cache() {
            return None;
        }
        // Before the lookup, or a write that is delivered in between would go unnoticed.
        if !self.ledger.judge(Subject::Unread(key), Use::NearHit).is_current() {
            return None;
        }
        let found = self.backend.extras().at_hand(key)?;
        if is_led_here(&*self.flights, key) {
            return None;
        }

        let mut value = found.value(self.value_type, |payload| self.codec.decode(payload).ok())?;
        self.set_fresh_time.inspect(|set| set(&mut value, found.fresh));
        Some((
            Hit { value, age: found.age, fence: found.fence, derived_ttl: found.fresh.derived(found.age) },
            found.now,
        ))
    }

    pub(super) fn expects_hit(&self, key: &Key) -> bool {
        self.backend.is_known_fresh(key) && !is_led_here(&*self.flights, key) && !self.flights.is_busy(key)
    }

    /// Cancel safe: the read continues for the other callers.
    pub(super) async fn read(self: &Arc<Self>, key: &Key, wait_timeout: Option<Duration>) -> Read<T> {
        match wait_timeout {
            None => self.read_or_wait(key).await,
            Some(limit) => Box::pin(timeout(limit, self.read_or_wait(key))).await.unwrap_or(Read::Skipped),
        }
    }

    async fn read_or_wait(self: &Arc<Self>, key: &Key) -> Read<T> {
        match self.arrive(key) {
            Ok(caller) => {
                let read = poll_fn(|cx| lock(&caller.own).poll(cx)).await;
                drop(caller);
                self.decode(read)
            }
            // The task is gone if its runtime was shut down.
            Err(next_read) => next_read.await.unwrap_or(Read::Skipped),
        }
    }

    /// Starts a read, or returns the receiver of the next read if `key` is being read.
    fn arrive<'a>(self: &'a Arc<Self>, key: &'a Key) -> Result<FirstCaller<'a, T>, oneshot::Receiver<Read<T>>> {
        let mut shard = self.shard(key);
        let callers = match shard.entry(key.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let read = Box::pin(Arc::clone(self).send(key.clone()));
                let own = OwnRead { read: Some(read), waker: None, runtime: Handle::try_current().ok() };
                let own = Arc::new(Mutex::new(own));
                entry.insert(Readers::Alone(Arc::clone(&own)));
                return Ok(FirstCaller { reader: self, key, own });
            }
        };

        let (sender, receiver) = oneshot::channel();
        match callers {
            Readers::Waiting(waiting) => waiting.push(sender),
            Readers::Alone(own) => {
                let own = Arc::clone(own);
                *callers = Readers::Waiting(vec![sender]);
                // A task that cannot be spawned is dropped, and then locks the shard.
                drop(shard);
                self.take_over(key, &own);
            }
        }
        Err(receiver)
    }

    /// Sends one read, and waits for it within the budget of the backend.
    async fn send(self: Arc<Self>, key: Key) -> Read<Payload> {
        let provenance = Provenance::Read(self.ledger.log.last());
        if !self.ledger.judge(Subject::Unread(&key), Use::Hit).is_current() {
            return Read::Skipped;
        }

        let sent = Instant::now();
        let mut read = self.backend.read_known(key.clone());
        let Some(reply) = within_budget(&self.backend, &key, &mut read).await else {
            // The late read continues, because the backend judges its server by how the read ends.
            let (running, late_read) = watch::channel(());
            tokio::spawn(async move {
                read.await;
                drop(running);
            });
            return Read::Missed(MissedRead { spent: self.backend.budget(), late_read: Some(late_read) });
        };
        // The backend has forgotten the record since `expects_hit`, and has sent nothing.
        let Some(reply) = reply else { return Read::Skipped };

        // The backend has applied any expiry to the record.
        let is_valid =
            |tags: &_| self.ledger.judge(Subject::Result(tags, provenance, Some(&key)), Use::Hit).is_usable();
        match reply {
            Ok(Some(found)) if found.is_fresh() && is_valid(&found.tags) => {
                let expires_soon = found.expires_soon();
                let fresh = FreshTime::of(&found.lifetimes, &found.tags);
                let derived_ttl = fresh.derived(found.age);
                let hit = Hit { value: (found.payload, fresh), age: found.age, fence: found.fence, derived_ttl };
                if expires_soon { Read::ExpiresSoon(hit) } else { Read::Fresh(hit) }
            }
            _ => {
                // A read that outlasted the budget and was not late has waited for a busy runtime, which is not the backend's fault.
                let budget = self.backend.budget();
                let spent = Some(sent.elapsed()).filter(|spent| *spent < budget).unwrap_or(budget / 2);
                Read::Missed(MissedRead { spent, late_read: None })
            }
        }
    }

    /// A value that cannot be decoded is a miss, whose flight replaces it.
    fn decode(&self, read: Read<Payload>) -> Read<T> {
        let decode = |Hit { value: (bytes, fresh), age, fence, derived_ttl }| {
            let mut value = catch_unwind(AssertUnwindSafe(|| self.codec.decode(bytes))).ok()?.ok()?;
            self.set_fresh_time.inspect(|set| set(&mut value, fresh));
            Some(Hit { value, age, fence, derived_ttl })
        };
        let decoded = match read {
            Read::Fresh(hit) => decode(hit).map(Read::Fresh),
            Read::ExpiresSoon(hit) => decode(hit).map(Read::ExpiresSoon),
            Read::Missed(miss) => Some(Read::Missed(miss)),
            Read::Skipped => Some(Read::Skipped),
        };
        decoded.unwrap_or_else(|| Read::Missed(MissedRead::default()))
    }

    /// Moves the read of the first caller into a task, which then reads for the waiting callers.
    fn take_over(self: &Arc<Self>, key: &Key, own: &Mutex<OwnRead>) {
        let (first_caller, forwarded) = oneshot::channel();
        let mut own = lock(own);
        let forwarded = Box::pin(async { forwarded.await.unwrap_or(Read::Skipped) });
        let first_read = own.read.as_mut().map(|read| mem::replace(read, forwarded));
        let waker = own.waker.take();
        let runtime = own.runtime.take().or_else(|| Handle::try_current().ok());
        drop(own);

        let task = SharedReads { reader: Arc::clone(self), key: key.clone(), is_done: false };
        if let Some(runtime) = runtime {
            runtime.spawn(task.run(first_read, first_caller));
        }
        // The first caller has not polled the channel yet, so the reply would not wake it.
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> HitReader<T> {
    fn shard(&self, key: &Key) -> MutexGuard<'_, HashMap<Key, Readers<T>>> {
        lock(&self.reads[usize::from(key.digest().0[0]) % SHARDS])
    }

    /// Returns the number of keys that are being read.
    #[cfg(all(test, feature = "json"))]
    pub(super) fn len(&self) -> usize {
        self.reads.iter().map(|shard| lock(shard).len()).sum()
    }
}

impl OwnRead {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Read<Payload>> {
        let read = self.read.as_mut().expect("a read is not polled after its end");
        // In a task, the panic of a backend would not reach this caller either.
        let polled = catch_unwind(AssertUnwindSafe(|| read.as_mut().poll(cx))).unwrap_or(Poll::Ready(Read::Skipped));
        match polled {
            Poll::Ready(_) => self.read = None,
            Poll::Pending => self.waker = Some(cx.waker().clone()),
        }
        polled
    }
}

/// The caller that found no read of its key in flight.
struct FirstCaller<'a, T: Clone + Send + Sync + 'static> {
    reader: &'a Arc<HitReader<T>>,
    key: &'a Key,
    own: Arc<Mutex<OwnRead>>,
}

impl<T: Clone + Send + Sync + 'static> Drop for FirstCaller<'_, T> {
    fn drop(&mut self) {
        let has_ended = lock(&self.own).read.is_none();
        let mut shard = self.reader.shard(self.key);
        let Entry::Occupied(mut entry) = shard.entry(self.key.clone()) else { return };
        // After a takeover the entry belongs to the task, or already to a later caller.
        if !matches!(entry.get(), Readers::Alone(own) if Arc::ptr_eq(own, &self.own)) {
            return;
        }

        if has_ended {
            entry.remove();
        } else {
            // The read continues. Otherwise each client that disconnects could leave another command with a server that hangs.
            entry.insert(Readers::Waiting(Vec::new()));
            drop(shard);
            self.reader.take_over(self.key, &self.own);
        }
    }
}

/// The task that reads one key as long as callers wait.
struct SharedReads<T> {
    reader: Arc<HitReader<T>>,
    key: Key,
    is_done: bool,
}

impl<T: Clone + Send + Sync + 'static> SharedReads<T> {
    async fn run(mut self, first_read: Option<PendingRead>, first_caller: oneshot::Sender<Read<Payload>>) {
        if let Some(read) = first_read {
            let read = read.await;
            let miss = read.as_miss();
            let _ = first_caller.send(read);
            if let Some(miss) = miss {
                return self.release(&miss);
            }
        }

        while let Some(callers) = self.next_callers() {
            let read = Arc::clone(&self.reader).send(self.key.clone()).await;
            let read = self.reader.decode(read);
            for caller in callers {
                let _ = caller.send(read.clone());
            }
            if let Some(miss) = read.as_miss() {
                return self.release(&miss);
            }
        }
    }

    /// Takes the callers that have arrived so far. Without any, the next caller reads by itself again.
    fn next_callers(&mut self) -> Option<Vec<oneshot::Sender<Read<T>>>> {
        let mut shard = self.reader.shard(&self.key);
        if let Some(Readers::Waiting(waiting)) = shard.get_mut(&self.key) {
            waiting.retain(|caller| !caller.is_closed());
            if !waiting.is_empty() {
                return Some(mem::take(waiting));
            }
        }

        shard.remove(&self.key);
        self.is_done = true;
        None
    }

    /// Sends the waiting callers to the flight of the key. Another read would miss as well, or wait for a server that hangs.
    fn release(&mut self, miss: &Read<T>) {
        let callers = self.reader.shard(&self.key).remove(&self.key);
        self.is_done = true;

        if let Some(Readers::Waiting(waiting)) = callers {
            for caller in waiting {
                let _ = caller.send(miss.clone());
            }
        }
    }
}

impl<T> Drop for SharedReads<T> {
    fn drop(&mut self) {
        if !self.is_done {
            // Bound to a name, so that the callers are woken after the lock is released.
            let _callers = self.reader.shard(&self.key).remove(&self.key);
        }
    }
}
