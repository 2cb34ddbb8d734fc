//! The content of a [`Memory`](super::Memory).

use std::{
    collections::{BTreeMap, HashMap, hash_map},
    num::NonZeroUsize,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use crate::{
    backend::purges::report_overflow,
    backend::{
        Found, KnownPurges, Lifetimes, Notice, Purge, PurgeNumber, Record, Tags, TraceId, Watches, Write, Written,
        at_hand::KeptPayload,
        lock::{LockMessage, TokenText},
        transport::Ports,
        written::StoreClock,
    },
    key::Key,
    protocol::{
        lease::{Inbox, RecordInfo},
        lock::Lock,
        permits::Pool,
        purges::PurgeList,
        store::{Notices, Slot},
        time,
        validity::{Knowledge, Provenance, Subject, Use, is_plainly_current, judge},
        writes::{DEFAULT_WINDOW, Expiry, Writes},
    },
};

/// The number of entries below which expired ones are not searched for.
const FEW: usize = 64;

/// The default limit for the bytes of all records.
const MAX_BYTES: usize = 256 << 20;

/// The time for which the state of a key outlives its lease and its record.
pub(super) const STATE_RETENTION: Duration = Duration::from_secs(60);

/// Expired locks are not removed while there are fewer than this.
const MIN_CLEANUP_LEN: usize = 64;

/// The notices of one replica.
pub(super) struct Replica {
    pub(super) watches: Watches,
    pub(super) calls: Watches<LockMessage>,
    pub(super) ports: Ports,
    pub(super) purges: Arc<KnownPurges>,
    #[cfg(feature = "admin")]
    pub(super) process: std::sync::Weak<crate::monitor::Process>,
}

pub(super) struct Store {
    pub(super) origin: tokio::time::Instant,
    pub(super) capacity: usize,
    /// The number of entries at which room is made. It exceeds the capacity while too many entries must stay.
    limit: usize,
    pub(super) max_bytes: usize,
    /// The bytes that can be written before the records are measured again.
    free_bytes: usize,
    pub(super) entries: HashMap<Key, Entry>,
    /// The number of new keys until expired ones are removed.
    pub(super) unswept: usize,
    /// The variants among the entries, by their primary key. Whatever removes entries calls `remove_empty_families`.
    pub(super) families: HashMap<Key, Vec<Key>>,
    windows: Windows,
    pub(super) locks: LockTable,
    /// The permits of each limit. A member is a replica and its port.
    pub(super) pools: HashMap<Key, Pool<(Inbox, u64)>>,
    #[cfg(feature = "idempotency")]
    pub(super) attempts: AttemptTable,
    pub(super) purges: PurgeList,
    pub(super) replicas: BTreeMap<Inbox, Replica>,
    pub(super) next_inbox: u32,
}

/// The primary keys that were written recently, each with the end of its last window.
#[derive(Default)]
struct Windows {
    keys: HashMap<Key, (Writes, time::Instant<time::Store>)>,
    /// Closed windows are removed when there are this many.
    cleanup_len: usize,
}

/// The idempotency keys. They count against the limits of the store separately, so that cached results never take their room.
#[cfg(feature = "idempotency")]
#[derive(Default)]
pub(super) struct AttemptTable {
    pub(super) entries: HashMap<Key, crate::protocol::attempts::Entry>,
    /// The size of all their responses.
    pub(super) bytes: usize,
    /// When expired keys were last removed.
    pub(super) swept: Option<time::Instant<time::Store>>,
}

#[derive(Default)]
pub(super) struct Entry {
    pub(super) slot: Slot,
    pub(super) payload: Option<Arc<KeptPayload>>,
    pub(super) cost: Duration,
    pub(super) trace: Option<TraceId>,
    pub(super) tags: Tags,
    /// The head of the last stream. It counts while its flight runs.
    pub(super) offer: Option<Box<Found>>,
    /// The results of superseded flights, each with the time until which followers can ask for it.
    pub(super) handed_over: Vec<(time::Instant<time::Store>, Found)>,
}

impl Store {
    #[expect(clippy::disallowed_methods, reason = "the store uses the clock of the runtime, which tests pause")]
    pub(super) fn new(capacity: NonZeroUsize) -> Self {
        Self {
            origin: tokio::time::Instant::now(),
            capacity: capacity.get(),
            limit: capacity.get(),
            max_bytes: MAX_BYTES,
            free_bytes: MAX_BYTES,
            entries: HashMap::new(),
            unswept: FEW,
            families: HashMap::new(),
            windows: Windows::default(),
            locks: LockTable::default(),
            pools: HashMap::new(),
            #[cfg(feature = "idempotency")]
            attempts: AttemptTable::default(),
            purges: PurgeList::of_store(),
            replicas: BTreeMap::new(),
            next_inbox: 0,
        }
    }

    pub(super) fn now(&self) -> time::Instant<time::Store> {
        Self::time_since(self.origin)
    }

    #[expect(clippy::disallowed_methods, reason = "the store uses the clock of the runtime, which tests pause")]
    pub(super) fn time_since(origin: tokio::time::Instant) -> time::Instant<time::Store> {
        // Fences are times, and zero is not a fence.
        time::Instant::from_micros(1).after(origin.elapsed())
    }

    /// Returns the entry of `key` without a purged record, and the replicas. The entry is created if there is none.
    pub(super) fn entry(
        &mut self,
        key: &Key,
        now: time::Instant<time::Store>,
    ) -> (&mut Entry, &BTreeMap<Inbox, Replica>) {
        let full = self.entries.len() >= self.limit;
        if (full || self.unswept == 0) && !self.entries.contains_key(key) {
            // The cost is proportional to the inserts since the last time, so expired entries are at most half of all.
            if full { self.make_room() } else { self.expire() }
        }

        let entry = match self.entries.entry(key.clone()) {
            hash_map::Entry::Occupied(entry) => entry.into_mut(),
            hash_map::Entry::Vacant(room) => {
                self.unswept = self.unswept.saturating_sub(1);
                if key.is_variant() {
                    self.families.entry(key.primary().clone()).or_default().push(key.clone());
                }
                room.insert(Entry::default())
            }
        };
        entry.apply_purges(key, &self.purges, now);
        (entry, &self.replicas)
    }

    /// Removes expired entries. If the store is still full, removes the eighth of all entries that expires first.
    ///
    /// Running work and the results of strict jobs stay: a job that is forgotten runs again.
    pub(super) fn make_room(&mut self) {
        // The entries are large and many, so all of this takes one pass over them.
        let now = self.now();
        let room = (self.capacity / 8).max(1);
        let excess = (self.entries.len() + room).saturating_sub(self.capacity);
        let mut order = Vec::with_capacity(self.entries.len());
        for (key, entry) in &mut self.entries {
            entry.slot.expire(now);
            let stays = entry.slot.is_led(now) || (entry.payload.is_some() && entry.tags.is_job());
            if entry.slot.is_empty() || !stays {
                order.push((entry.slot.expires(), key));
            }
        }

        // Expired entries have no time, and so come first.
        let count = excess.max(order.iter().filter(|(expires, _)| expires.is_none()).count());
        if order.len() > count {
            order.select_nth_unstable_by_key(count, |(expires, _)| *expires);
            order.truncate(count);
        }

        let removed: Vec<Key> = order.into_iter().map(|(_, key)| key.clone()).collect();
        for key in &removed {
            self.entries.remove(key);
        }

        self.remove_empty_families();

        // Otherwise each insert would search all entries again.
        self.limit = self.capacity.max(self.entries.len() + room);
        self.unswept = self.entries.len().max(FEW);
    }

    pub(super) fn set_max_bytes(&mut self, bytes: usize) {
        self.max_bytes = bytes;
        self.remove_bytes();
    }

    /// Counts a record of this size that was just stored under `key`, and keeps all records within their limit.
    pub(super) fn count_bytes(&mut self, key: &Key, bytes: usize) {
        if let Some(free) = self.free_bytes.checked_sub(bytes) {
            self.free_bytes = free;
            return;
        }
        match self.entries.get_mut(key) {
            // It would push out all others, and then itself.
            Some(entry) if bytes > self.max_bytes && !entry.tags.is_job() => entry.remove_record(),
            _ => self.remove_bytes(),
        }
    }

    /// Removes the records that expire first, until an eighth of the bytes is free. The results of strict jobs stay.
    fn remove_bytes(&mut self) {
        let now = self.now();
        for entry in self.entries.values_mut() {
            entry.handed_over.retain(|(until, _)| *until > now);
            if entry.slot.get(now).is_none() {
                entry.payload = None;
            }
        }

        let room = self.max_bytes / 8;
        let mut used: usize = self.entries.values().map(Entry::bytes).sum();
        let mut order: Vec<_> =
            self.entries.values_mut().filter(|entry| entry.bytes() > 0 && !entry.tags.is_job()).collect();
        order.sort_by_cached_key(|entry| entry.slot.record_expires());
        // The last one may take more than the other seven eighths, and still fits.
        let last = order.len().saturating_sub(1);
        for (index, entry) in order.into_iter().enumerate() {
            if used + if index == last { 0 } else { room } <= self.max_bytes {
                break;
            }
            used -= entry.bytes();
            entry.remove_record();
        }

        // If jobs fill the store, each write would otherwise search all entries again.
        self.free_bytes = self.max_bytes.checked_sub(used).unwrap_or(room);
    }

    pub(super) fn expire(&mut self) {
        let now = self.now();
        self.entries.retain(|_, entry| {
            entry.slot.expire(now);
            !entry.slot.is_empty()
        });
        self.unswept = self.entries.len().max(FEW);
        if self.entries.len() < self.capacity {
            self.limit = self.capacity;
        }
        self.remove_empty_families();
    }

    pub(super) fn remove_empty_families(&mut self) {
        let entries = &self.entries;
        self.families.retain(|_, variants| {
            variants.retain(|key| entries.contains_key(key));
            !variants.is_empty()
        });
    }

    /// Applies a write to keys and their variants, and opens their windows.
    pub(super) fn write(&mut self, keys: &[Key], write: Write) {
        let now = self.now();
        let window = if write.kind.is_unknown() { write.window().max(DEFAULT_WINDOW) } else { write.window() };
        let expiry = write.kind.expiry(now);
        for key in keys {
            let mut unkept = Writes::default();
            let writes = if window.is_zero() { &mut unkept } else { self.windows.open(key, now, window) };
            let continues_series = writes.continues_series(write.kind, now);
            writes.note(write.kind, now);
            if !continues_series {
                self.invalidate(key, now, expiry);
                self.invalidate_variants(key, now, expiry);
            }
        }
    }

    /// Returns the recent writes to a key.
    pub(super) fn written(&self, key: &Key) -> Option<Written> {
        let (writes, _) = *self.windows.keys.get(key.primary())?;
        Some(Written { writes, clock: StoreClock::new(self.now()) })
    }

    pub(super) fn purge(&mut self, purge: &Purge) {
        let update = self.purges.purge(self.now().as_micros(), purge);
        for replica in self.replicas.values() {
            replica.purges.apply(&update);
            if *purge == Purge::All {
                replica.watches.notify_all(&Notice::Invalidated);
            }
        }
    }

    /// Ends the flight of a key. Its record is removed, unless there is an `expiry`.
    fn invalidate(&mut self, key: &Key, now: time::Instant<time::Store>, expiry: Option<Expiry>) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        let notices = match expiry {
            Some(expiry) => {
                entry.tags.set_provisional();
                entry.slot.expire_at(now, expiry, STATE_RETENTION)
            }
            None => {
                entry.payload = None;
                entry.slot.invalidate(now, STATE_RETENTION)
            }
        };
        self.send(key, notices, None);
    }

    /// Invalidates all variants in the order of their keys, so that a simulation with one seed always does the same.
    pub(super) fn invalidate_variants(
        &mut self,
        primary: &Key,
        now: time::Instant<time::Store>,
        expiry: Option<Expiry>,
    ) {
        let mut variants = self.families.get(primary).cloned().unwrap_or_default();
        variants.sort_unstable_by(|one, other| one.canonical().cmp(other.canonical()));
        for variant in &variants {
            self.invalidate(variant, now, expiry);
        }
    }

    pub(super) fn send(&self, key: &Key, notices: Notices, record: Option<&Found>) {
        for (inbox, notice) in notices {
            if let Some(replica) = self.replicas.get(&inbox) {
                match record {
                    Some(found) => replica.watches.landed(key.sha256(), found),
                    None => replica.watches.notify(key.digest(), &notice.map(|_| None)),
                }
            }
        }
    }
}

impl Windows {
    fn open(&mut self, key: &Key, now: time::Instant<time::Store>, window: Duration) -> &mut Writes {
        if self.keys.len() >= self.cleanup_len {
            self.keys.retain(|_, (_, end)| *end > now);
            self.cleanup_len = self.keys.len().max(FEW) * 2;
        }
        let (writes, end) = self.keys.entry(key.clone()).or_insert((Writes::default(), now));
        *end = now.after(window).max(*end);
        writes
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        self.payload.as_ref().map_or(0, |payload| payload.bytes().len())
    }

    fn remove_record(&mut self) {
        self.slot.remove_record();
        self.payload = None;
    }

    pub(super) fn apply_purges(&mut self, key: &Key, purges: &PurgeList, now: time::Instant<time::Store>) {
        if self.payload.is_some() {
            // The layer that stored the record may have lacked some rules.
            self.tags.include(key.tags());
        }
        let subject = Subject::Result(&self.tags, Provenance::Store, Some(key));
        if is_plainly_current(&subject, Use::Hit, || [purges.last(); 2]) {
            return;
        }
        let known = Knowledge { list: purges, own: None, is_key_pending: false, now: || now };
        let validity = judge(&subject, Use::Hit, &known);
        if !validity.is_kept() {
            if self.payload.is_some() {
                report_overflow(purges, &self.tags);
            }
            self.remove_record();
        } else if let Some((expiry, now)) = validity.expiry() {
            self.tags.set_provisional();
            self.slot.shorten(now, expiry);
        }
    }

    pub(super) fn found(&self, info: RecordInfo) -> Found {
        let RecordInfo { fence, age, lifetimes } = info;
        let Self { cost, trace, .. } = *self;
        let payload = self.payload.as_ref().map_or_else(Bytes::new, |payload| payload.bytes().clone());
        Found { fence, age, lifetimes, cost, trace, tags: self.tags.clone(), payload }
    }

    /// Keeps the parts of a record that the slot does not.
    pub(super) fn keep(&mut self, record: Record, last_purge: PurgeNumber) {
        self.payload = Some(KeptPayload::new(record.payload));
        (self.cost, self.trace, self.tags) = (record.cost, record.trace, record.tags.or_after(last_purge));
    }
}

/// Returns the lifetimes with the total time as `keep`.
pub(super) fn with_total(lifetimes: Lifetimes) -> Lifetimes {
    Lifetimes { keep: lifetimes.total(), ..lifetimes }
}

/// All locks of a store. Unlike stored values, they are never evicted.
#[derive(Debug, Default)]
pub(super) struct LockTable {
    locks: HashMap<Key, Lock<TokenAndMetadata>>,
    /// Expired locks are removed when the table has this length.
    cleanup_len: usize,
}

/// A token with the metadata of its holder. Comparisons ignore the metadata.
#[derive(Clone, Debug)]
pub(super) struct TokenAndMetadata {
    pub(super) token: TokenText,
    pub(super) metadata: Option<Arc<str>>,
}

impl From<TokenText> for TokenAndMetadata {
    fn from(token: TokenText) -> Self {
        Self { token, metadata: None }
    }
}

impl PartialEq for TokenAndMetadata {
    fn eq(&self, other: &Self) -> bool {
        self.token == other.token
    }
}

impl Eq for TokenAndMetadata {}

impl LockTable {
    /// Removes expired locks, and returns the number of the others.
    pub(super) fn len(&mut self, now: time::Instant<time::Store>) -> usize {
        self.locks.retain(|_, lock| {
            lock.expire(now);
            !lock.is_empty()
        });
        self.cleanup_len = self.locks.len().max(MIN_CLEANUP_LEN) * 2;
        self.locks.len()
    }

    /// Returns the lock with this key.
    pub(super) fn entry(&mut self, now: time::Instant<time::Store>, key: &Key) -> &mut Lock<TokenAndMetadata> {
        if self.locks.len() >= self.cleanup_len {
            self.len(now);
        }
        self.locks.entry(key.clone()).or_default()
    }
}
