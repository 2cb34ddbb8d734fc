#[cfg(feature = "idempotency")]
mod attempts;
mod store;

use std::{
    fmt,
    future::ready,
    num::NonZeroUsize,
    slice,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;

use self::store::{Replica, STATE_RETENTION, Store, TokenAndMetadata, with_total};
use super::{
    AnyBackend, AtHand, Backend, BackendError, Begin, Begun, Completed, ErrorKind, Fence, Found, FreshTime, Handover,
    Owner, ProcessState, Purge, Reason, Record, Renewed, Superseded, Tag, Watch, Watches, Write, WriteKind,
    extras::{self, Extras},
    lock::{AcquireReply, AcquireRequest, LockBackend, LockFuture, LockKey, LockMessage, StoredLock, TokenText},
    permits::{PermitStore, Reply, Report},
    record::fresh_until_refresh,
    transport::{Address, Arrival, Offered, Port, Ports, Sent, Transport},
};
use crate::{
    key::Key,
    protocol::{
        lease::{self, HANDED_OVER, Inbox, RecordInfo},
        lock::{self, Extended, LockWaiter, Release},
        time,
    },
    sync::lock,
};

/// The default number of keys.
const CAPACITY: usize = 65_536;

/// An in-process backend, for tests and for services with a single replica.
///
/// It implements the whole protocol on tokio's clock, which tests can pause. A handle and its clones act as one replica.
/// [`replica`](Self::replica) returns another replica on the same store, so you can test several replicas without a network.
///
/// By default it holds up to 65 536 keys and 256 MiB of values. When it is full, it evicts the keys that expire soonest.
/// [Locks](crate::Mutex), running work and the results of [strict jobs](crate::Group::run_strict) are never evicted before they
/// expire, even if the store then exceeds its capacity.
#[derive(Clone)]
pub struct Memory {
    store: Arc<Mutex<Store>>,
    inbox: Inbox,
    watches: Watches,
    calls: Watches<LockMessage>,
    ports: Ports,
    process_state: ProcessState,
}

impl Memory {
    /// Returns an empty store for up to 65 536 keys and 256 MiB.
    pub fn new() -> Self {
        Self::with_capacity(const { NonZeroUsize::new(CAPACITY).unwrap() })
    }

    /// Returns an empty store for up to `capacity` keys and 256 MiB.
    pub fn with_capacity(capacity: NonZeroUsize) -> Self {
        Self::on(Arc::new(Mutex::new(Store::new(capacity))))
    }

    /// Sets how many bytes of encoded values the store keeps, across all its replicas. Default: 256 MiB.
    ///
    /// At the limit, the values that expire soonest are evicted until an eighth of the space is free. A [`Group`](crate::Group)
    /// value that has been a hit is also kept in decoded form, which roughly doubles its memory use. A value larger than the
    /// limit reaches the callers waiting for it, but is not stored.
    #[must_use]
    pub fn max_bytes(self, bytes: usize) -> Self {
        self.store().set_max_bytes(bytes);
        self
    }

    /// Returns another replica on the same store. It shares the records, but has its own local flights.
    #[must_use]
    pub fn replica(&self) -> Self {
        Self::on(Arc::clone(&self.store))
    }

    /// Keeps further requests from joining the bodies that this replica is streaming. Call it when a graceful shutdown begins.
    pub fn begin_shutdown(&self) {
        self.process_state.begin_shutdown();
    }

    /// Waits until all running work has finished and its results are stored, for at most `limit`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. The work continues.
    pub async fn drain(&self, limit: Duration) {
        self.process_state.drain(limit).await;
    }

    /// Returns the number of stored keys, and of locks that are held, waited for, or were held within the last minute.
    pub fn len(&self) -> usize {
        let mut store = self.store();
        store.expire();
        let now = store.now();
        store.entries.len() + store.locks.len(now)
    }

    /// Returns whether the store is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn on(store: Arc<Mutex<Store>>) -> Self {
        let watches = Watches::default();
        let calls = Watches::default();
        let process_state = ProcessState::default();
        let ports = Ports::default();
        let inbox = {
            let mut store = lock(&store);
            let mut inbox = [0; 12];
            inbox[8..].copy_from_slice(&store.next_inbox.to_be_bytes());
            store.next_inbox += 1;
            store.replicas.retain(|_, replica| replica.watches.is_held());
            let replica = Replica {
                watches: watches.clone(),
                calls: calls.clone(),
                ports: ports.clone(),
                purges: Arc::clone(&process_state.ledger.purges),
                #[cfg(feature = "admin")]
                process: Arc::downgrade(&process_state.process),
            };
            replica.purges.set_clock(store.now(), Duration::ZERO);
            replica.purges.copy(&store.purges);
            store.replicas.insert(Inbox(inbox), replica);
            Inbox(inbox)
        };
        Self { store, inbox, watches, calls, ports, process_state }
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        lock(&self.store)
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl Backend for Memory {
    fn process_state(&self) -> &ProcessState {
        &self.process_state
    }

    async fn begin(&self, key: &Key, begin: Begin) -> Result<Begun, BackendError> {
        let mut store = self.store();
        let now = store.now();
        let written = store.written(key);
        let (entry, replicas) = store.entry(key, now);
        let receives = |inbox| Some(replicas.get(&inbox).is_some_and(|replica| replica.watches.is_held()));
        let begun = entry.slot.begin(now, self.inbox, begin, STATE_RETENTION, receives);
        // A hit needs no watch. Notices are sent under the lock of the store, so none is lost before the watch is armed.
        let is_followed = |head: &Found| matches!(begun, lease::Begun::Follow { fence, .. } if fence == head.fence);
        let offer = entry.offer.as_deref().filter(|head| is_followed(head)).cloned();
        let leads = matches!(begun, lease::Begun::Lead { .. });
        let is_given_up = if leads { entry.slot.expects_retry(now) } else { entry.slot.offers_hedge(now) };
        let watch = |()| {
            let watch = self.watches.arm(key).with_offer(offer).with_written(written);
            watch.given_up(is_given_up).after_failures(entry.slot.failures().into())
        };
        Ok(begun.map(|info| entry.found(info), watch))
    }

    async fn renew(&self, key: &Key, owner: Owner, lease: Duration) -> Result<Renewed, BackendError> {
        let mut store = self.store();
        let now = store.now();
        let entry = store.entries.get_mut(key);
        Ok(entry.map_or(Renewed::Lost, |entry| entry.slot.renew(now, self.inbox, owner, lease, STATE_RETENTION)))
    }

    async fn complete(&self, key: &Key, owner: Owner, fence: Fence, record: Record) -> Result<Completed, BackendError> {
        let mut store = self.store();
        let now = store.now();
        let last_purge = store.purges.last();
        let Some(entry) = store.entries.get_mut(key) else {
            return Ok(Completed::Superseded);
        };
        let lifetimes = with_total(record.lifetimes);
        let before = entry.slot.get(now);
        let (completed, notices) = entry.slot.complete(now, owner, fence, lifetimes);
        // A retry is answered with `Stored` too, but must not replace a newer payload.
        let after = entry.slot.get(now);
        if after != before {
            let payload = if after.is_some() { record.payload } else { Bytes::new() };
            entry.keep(Record { payload, ..record }, last_purge);
            let found = entry.found(RecordInfo { fence, age: Duration::ZERO, lifetimes });
            store.send(key, notices, Some(&found));
            store.count_bytes(key, found.payload.len());
        }
        Ok(completed)
    }

    async fn abort(&self, key: &Key, owner: Owner, reason: Reason) -> Result<(), BackendError> {
        let mut store = self.store();
        let now = store.now();
        if let Some(entry) = store.entries.get_mut(key) {
            let notices = entry.slot.abort(now, owner, reason, STATE_RETENTION);
            if entry.slot.get(now).is_none() {
                entry.payload = None;
            }
            store.send(key, notices, None);
        }
        Ok(())
    }

    async fn invalidate(&self, key: &Key) -> Result<(), BackendError> {
        self.store().write(slice::from_ref(key), Write::REMOVAL);
        Ok(())
    }

    async fn put(&self, key: &Key, record: Record) -> Result<(), BackendError> {
        let mut store = self.store();
        let now = store.now();
        let last_purge = store.purges.last();
        let bytes = record.payload.len();
        let (entry, _) = store.entry(key, now);
        let (_, notices) = entry.slot.put(now, with_total(record.lifetimes), STATE_RETENTION);
        entry.keep(record, last_purge);
        store.send(key, notices, None);
        store.invalidate_variants(key, now, None);
        store.count_bytes(key, bytes);
        Ok(())
    }

    async fn purge(&self, purge: Purge) -> Result<(), BackendError> {
        self.store().purge(&purge);
        Ok(())
    }

    async fn get(&self, key: &Key) -> Result<Option<Found>, BackendError> {
        let mut store = self.store();
        let now = store.now();
        let Store { entries, purges, .. } = &mut *store;
        let Some(entry) = entries.get_mut(key) else { return Ok(None) };

        entry.apply_purges(key, purges, now);
        Ok(entry.slot.get(now).map(|info| entry.found(info)))
    }

    // Without type parameters, so that the futures are compiled once in this crate, and not in each crate that creates a layer.
    fn into_any_backend(self) -> AnyBackend {
        AnyBackend::new(self.clone(), self)
    }
}

impl Extras for Memory {
    #[cfg(feature = "admin")]
    fn ask_replicas(&self) -> extras::Pending<'_, ()> {
        Box::pin(async move {
            let others: Vec<_> = {
                let store = self.store();
                let others = store.replicas.iter().filter(|(inbox, _)| **inbox != self.inbox);
                others.filter_map(|(_, replica)| replica.process.upgrade()).collect()
            };
            let fleet = &self.process_state.fleet;
            others.iter().for_each(|process| fleet.receive(&process.report().encode(), 0));
        })
    }

    fn at_hand(&self, key: &Key) -> Option<AtHand> {
        let mut store = self.store();
        let Store { entries, purges, origin, .. } = &mut *store;
        let entry = entries.get_mut(key)?;
        let now = Store::time_since(*origin);
        entry.apply_purges(key, purges, now);
        let RecordInfo { fence, age, lifetimes } = entry.slot.get(now)?;
        let is_fresh = age < lifetimes.fresh && age <= fresh_until_refresh(&lifetimes, entry.cost);
        let payload = entry.payload.as_ref().filter(|_| is_fresh)?;
        let fresh = FreshTime::of(&lifetimes, &entry.tags);
        Some(AtHand { fence, age, fresh, now: None, payload: Arc::clone(payload) })
    }

    fn hand_over<'a>(&'a self, key: &'a Key, owner: Owner, handover: Handover) -> Option<extras::Reply<'a, bool>> {
        Some(Box::pin(async move {
            let mut store = self.store();
            let now = store.now();
            let Some(entry) = store.entries.get_mut(key) else { return Ok(false) };
            let (lease, found) = match handover {
                Handover::Running(lease) => (Some(lease), None),
                Handover::Landed(fence, record) => (None, Some(record.found(fence))),
            };

            let (is_awaited, notices) = entry.slot.hand_over(now, owner, lease, STATE_RETENTION);
            if let Some(found) = found.as_ref().filter(|_| is_awaited) {
                entry.handed_over.retain(|(until, _)| *until > now);
                entry.handed_over.push((now.after(HANDED_OVER), found.clone()));
            }
            store.send(key, notices, found.as_ref());
            Ok(is_awaited)
        }))
    }

    fn follow_superseded<'a>(&'a self, key: &'a Key, fence: Fence) -> extras::Reply<'a, Option<Superseded>> {
        Box::pin(async move {
            let mut store = self.store();
            let now = store.now();
            let Some(entry) = store.entries.get_mut(key) else { return Ok(None) };
            Ok(entry.slot.follow_superseded(now, self.inbox, fence).and_then(|flight| match flight {
                lease::Superseded::Running(left, ()) => Some(Superseded::Running(left, self.watches.arm(key))),
                lease::Superseded::Landed(()) => {
                    let (_, found) = entry.handed_over.iter().find(|(_, found)| found.fence == fence)?;
                    Some(Superseded::Landed(found.clone()))
                }
            }))
        })
    }

    fn is_followed<'a>(&'a self, key: &'a Key) -> extras::Reply<'a, bool> {
        Box::pin(ready(Ok(self.store().entries.get(key).is_some_and(|entry| entry.slot.is_followed()))))
    }

    fn give_up<'a>(&'a self, key: &'a Key, fence: Fence) -> extras::Reply<'a, ()> {
        let mut store = self.store();
        let now = store.now();
        if let Some(entry) = store.entries.get_mut(key) {
            entry.slot.give_up(now, fence);
        }
        Box::pin(ready(Ok(())))
    }

    fn hedge<'a>(&'a self, key: &'a Key, owner: Owner, fence: Fence) -> Option<extras::Reply<'a, Option<Watch>>> {
        Some(Box::pin(async move {
            let mut store = self.store();
            let now = store.now();
            let is_granted =
                store.entries.get_mut(key).is_some_and(|entry| entry.slot.hedge(now, self.inbox, owner, fence));
            Ok(is_granted.then(|| self.watches.arm(key).with_written(store.written(key))))
        }))
    }

    fn can_purge(&self) -> bool {
        true
    }

    fn is_in_process(&self) -> bool {
        true
    }

    fn writes_at_once(&self) -> bool {
        true
    }

    fn write_keys<'a>(
        &'a self,
        keys: &'a [Key],
        tags: &'a [Tag],
        write: Write,
    ) -> extras::Pending<'a, Option<Result<(), BackendError>>> {
        self.store().write(keys, write);
        if !tags.is_empty() {
            drop(self.write_tags(tags, write.kind.noted()));
        }
        Box::pin(ready(Some(Ok(()))))
    }

    fn write_tags<'a>(&'a self, tags: &'a [Tag], kind: WriteKind) -> Option<extras::Reply<'a, ()>> {
        self.store().purge(&Purge::Tags(tags.iter().flat_map(|tag| tag.entries(kind)).collect()));
        Some(Box::pin(ready(Ok(()))))
    }

    fn write_marks<'a>(&'a self, entries: &'a [Tag], _: &'a [Tag]) -> extras::Reply<'a, ()> {
        self.store().purge(&Purge::Tags(entries.to_vec()));
        Box::pin(ready(Ok(())))
    }

    fn transport(&self) -> Option<Arc<dyn Transport>> {
        Some(Arc::new(self.clone()))
    }

    fn permit_store(&self) -> Option<Arc<dyn PermitStore>> {
        Some(Arc::new(self.clone()))
    }

    #[cfg(feature = "idempotency")]
    fn attempt_store(&self) -> Option<Arc<dyn super::attempts::AttemptStore>> {
        Some(Arc::new(self.clone()))
    }
}

impl Memory {
    /// Runs an operation at once, and returns its result as a future.
    fn lock<'a, T: Send + 'a>(
        &self,
        key: &LockKey,
        operate: impl FnOnce(&mut Store, time::Instant<time::Store>) -> T,
    ) -> LockFuture<'a, T> {
        if key.min_replicas > 0 {
            let message = "`Memory` has no Redis replicas that could acknowledge a lock; set min_replicas to zero";
            return Box::pin(ready(Err(BackendError::new(ErrorKind::Config, message))));
        }
        let mut store = self.store();
        let now = store.now();
        Box::pin(ready(Ok(operate(&mut store, now))))
    }
}

impl LockBackend for Memory {
    fn process_state(&self) -> &ProcessState {
        &self.process_state
    }

    fn messages(&self, key: &LockKey) -> Watch<LockMessage> {
        self.calls.arm(&key.key)
    }

    fn acquire<'a>(&'a self, key: &'a LockKey, request: AcquireRequest) -> LockFuture<'a, AcquireReply> {
        let AcquireRequest { token, seq, ttl, ticket, single_node, metadata } = request;
        let waiter = ticket.map(|ticket| LockWaiter { ticket, inbox: self.inbox });
        self.lock(key, |store, now| {
            let lock = store.locks.entry(now, &key.key);
            let token = TokenAndMetadata { token, metadata };
            match lock.acquire(now, lock::Acquire { token, seq, ttl, waiter, single_node, retention: STATE_RETENTION })
            {
                lock::Acquired::Granted(fence) => AcquireReply::Granted(fence),
                lock::Acquired::Taken(left) => {
                    let metadata = lock.inspect(now).and_then(|holder| holder.token.metadata);
                    AcquireReply::Taken { left, metadata }
                }
            }
        })
    }

    fn extend<'a>(
        &'a self,
        key: &'a LockKey,
        token: TokenText,
        seq: Option<u64>,
        ttl: Duration,
    ) -> LockFuture<'a, Extended> {
        self.lock(key, |store, now| {
            store.locks.entry(now, &key.key).extend(now, &token.into(), seq, ttl, STATE_RETENTION)
        })
    }

    fn release<'a>(&'a self, key: &'a LockKey, release: Release<TokenText>) -> LockFuture<'a, bool> {
        let Release { token, seq, undo, ticket } = release;
        self.lock(key, |store, now| {
            let release = Release { token: token.into(), seq, undo, ticket };
            let Store { locks, replicas, .. } = store;
            let is_reachable = |inbox| replicas.get(&inbox).is_some_and(|replica| replica.watches.is_held());
            let (released, message) = locks.entry(now, &key.key).release(now, &release, is_reachable);
            if let Some((inbox, grant)) = message
                && let Some(replica) = replicas.get(&inbox)
            {
                replica.calls.notify(key.key.digest(), &LockMessage::Granted(grant));
            }
            released
        })
    }

    fn raise<'a>(&'a self, key: &'a LockKey, token: TokenText, fence: Fence) -> LockFuture<'a, bool> {
        self.lock(key, |store, now| store.locks.entry(now, &key.key).raise(now, &token.into(), fence, STATE_RETENTION))
    }

    fn inspect<'a>(&'a self, key: &'a LockKey) -> LockFuture<'a, Option<StoredLock>> {
        self.lock(key, |store, now| {
            let lock::CurrentHolder { token: TokenAndMetadata { token, metadata }, fence, left } =
                store.locks.entry(now, &key.key).inspect(now)?;
            Some(StoredLock { token, fence, left, metadata })
        })
    }
}

impl PermitStore for Memory {
    fn port(&self) -> Port {
        self.ports.open(self.inbox.0)
    }

    fn report<'a>(&'a self, limit: &'a Key, port: u64, report: &'a Report) -> Sent<'a, Reply> {
        let mut store = self.store();
        let now = store.now();
        let Store { pools, replicas, .. } = &mut *store;
        let is_connected = |(inbox, _)| Some(replicas.get(&inbox).is_some_and(|replica| replica.watches.is_held()));
        let (reply, messages) =
            pools.entry(limit.clone()).or_default().report(now, (self.inbox, port), report, is_connected);

        for ((inbox, port), grant) in messages {
            if let Some(replica) = replicas.get(&inbox) {
                replica.ports.deliver(port, Arrival::Packet(grant.encode().into()));
            }
        }
        Box::pin(ready(Ok(reply)))
    }
}

/// Packets of any size go straight to their port, so there are no parcels.
impl Transport for Memory {
    fn listen<'a>(&'a self, _: &'a Key) -> Sent<'a, Port> {
        Box::pin(ready(Ok(self.ports.open(self.inbox.0))))
    }

    fn offer<'a>(&'a self, key: &'a Key, fence: Fence, head: Record, served: usize) -> Sent<'a, Offered> {
        let head = head.found(fence);

        let mut store = self.store();
        let now = store.now();
        let (is_current, followers) = store.entries.get_mut(key).map_or_else(Default::default, |entry| {
            let (is_current, followers) = entry.slot.offer(now, fence, served);
            if is_current {
                entry.offer = Some(Box::new(head.clone()));
            }
            (is_current, followers)
        });
        if followers.len() > served {
            let replicas = followers.iter().filter_map(|inbox| store.replicas.get(inbox));
            replicas.for_each(|replica| replica.watches.offered(key.sha256(), &head));
        }
        Box::pin(ready(Ok(Offered { is_current, followers: followers.len() })))
    }

    fn send<'a>(&'a self, _: &'a Key, to: Address, _: u64, packet: Bytes) -> Sent<'a, bool> {
        let store = self.store();
        let replica = store.replicas.get(&Inbox(to.replica)).filter(|replica| replica.watches.is_held());
        let ports = replica.map(|replica| replica.ports.clone());
        drop(store);

        ports.iter().for_each(|ports| ports.deliver(to.port, Arrival::Packet(packet.clone())));
        Box::pin(ready(Ok(ports.is_some())))
    }

    fn fetch<'a>(&'a self, _: &'a Key, _: Address, _: u64) -> Sent<'a, Option<Bytes>> {
        Box::pin(ready(Ok(None)))
    }

    fn discard<'a>(&'a self, _: &'a Key, _: Address, _: Vec<u64>) -> Sent<'a, ()> {
        Box::pin(ready(Ok(())))
    }
}
