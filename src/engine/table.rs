//! The running flights of this process, by key.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    ops::Deref,
    sync::{Arc, Mutex, MutexGuard, Weak, atomic::Ordering},
    time::Duration,
};

use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    answer::Work,
    budget::{Budget, Reservation},
    call::Call,
    driver_timer::DriverTimers,
    local_flight::{LocalFlight, WaiterHandle},
    parking::Parking,
    recent::Recent,
    refresh_pauses::RefreshPauses,
    uncacheable_keys::UncacheableKeys,
    waiter::{Joining, Message, Waiter},
};
#[cfg(feature = "admin")]
use crate::monitor::WaitingRequests;
use crate::{
    backend::Fence,
    key::{Digest, Key},
    monitor::Monitor,
    protocol::{
        flight::{CallerId, Detachment, Input},
        time::Instant,
    },
    sync::lock,
};

/// Enough that two threads rarely need the same lock.
const SHARDS: usize = 16;

/// The number of requests for a value near its end after which it is refreshed.
///
/// With a single one, a key that is requested once per TTL would run its work twice as often. With two, requests come faster than the
/// work takes, so one of them would probably wait.
///
/// A random choice by each caller (XFetch) would refresh busy keys too early: 1.2 s before expiry, with 200 requests
/// per second and work of 300 ms.
const REQUESTS_FOR_REFRESH: usize = 2;

type Shard<T> = HashMap<Key, Arc<LocalFlight<T>>>;

/// The running flights. A flight is in the table from its first caller until its driver removes it.
///
/// Locks are taken in one order: shard, then flight.
pub(crate) struct Table<T> {
    shards: [Mutex<Shard<T>>; SHARDS],
    /// The callers that joined a running flight.
    pub(crate) waiters: Arc<Budget>,
    /// The flights whose work runs although all of its callers have left.
    pub(crate) detached: Arc<Budget>,
    /// The detached flights that are cancelled when other work starts, unless a caller has joined them since.
    surplus: Mutex<BTreeMap<Digest, Weak<LocalFlight<T>>>>,
    /// The jobs that run without a waiting caller. New jobs are refused while there are too many.
    pub(super) jobs: Arc<Budget>,
    /// The flights that refresh a stale value. Clients that leave must not prevent this.
    pub(crate) refreshing: Arc<Budget>,
    /// The fence of each value that expires soon, and the number of requests that have received it.
    near_expiry: Recent<Digest, (Fence, usize)>,
    pub(super) refresh_pauses: RefreshPauses,
    pub(super) uncacheable: UncacheableKeys,
    /// The keys whose stale copy in the cache for outages is being refreshed. Once that work runs, misses wait until its token is cancelled.
    pub(crate) outage_refreshes: Mutex<HashMap<Key, Option<CancellationToken>>>,
    /// Has one permit, for the hedge that runs.
    pub(super) hedges: Arc<Semaphore>,
    pub(super) parking: Parking,
    pub(super) driver_timers: DriverTimers,
    /// Only in shadow mode: when a flight of each key last heard of an invalidation.
    invalidated: Option<Recent<Digest, tokio::time::Instant>>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        let shards = Default::default();
        let waiters = Budget::with_gauge("singleflight_waiters");
        let [detached, jobs, refreshing] = [(); 3].map(|()| Budget::with_gauge("singleflight_detached"));
        Self {
            shards,
            waiters,
            detached,
            surplus: Mutex::default(),
            jobs,
            refreshing,
            near_expiry: Recent::default(),
            refresh_pauses: RefreshPauses::default(),
            uncacheable: UncacheableKeys::default(),
            outage_refreshes: Mutex::default(),
            hedges: Arc::new(Semaphore::new(1)),
            parking: Parking::default(),
            driver_timers: DriverTimers::default(),
            invalidated: None,
        }
    }
}

impl<T> Table<T> {
    /// Returns the table of shadow mode, whose callers and flights appear in no metric.
    pub(crate) fn for_shadow() -> Self {
        let (waiters, detached, refreshing) = Default::default();
        Self { waiters, detached, refreshing, invalidated: Some(Recent::default()), ..Self::default() }
    }

    pub(super) fn note_invalidation(&self, key: &Key, now: tokio::time::Instant) {
        if let Some(invalidated) = &self.invalidated {
            invalidated.lock().insert(key.primary().digest(), now);
        }
    }

    pub(super) fn was_invalidated_since(&self, key: &Key, since: tokio::time::Instant) -> bool {
        let invalidated = self.invalidated.as_ref().and_then(Recent::lock_if_used);
        invalidated.is_some_and(|invalidated| invalidated.get(&key.primary().digest()).is_some_and(|at| *at >= since))
    }

    /// Locks the shard of a key. The variants of a key are in the same shard.
    fn shard(&self, key: &Key) -> MutexGuard<'_, Shard<T>> {
        // Not its digest: a write in `Memory` needs no SHA-256 otherwise, which would be a third of its cost.
        let shard = xxh3_64(key.primary().canonical()) as usize % SHARDS;
        lock(&self.shards[shard])
    }

    /// Joins the flight of `key`, or starts one. Returns `true` for a new flight, which needs a driver. Returns the work if
    /// too many callers wait. A new flight counts `spent` against the budget of the store.
    pub(crate) fn join(
        &self,
        key: Key,
        monitor: &Monitor,
        (mut waiter, answer): (Waiter<T>, oneshot::Receiver<Message<T>>),
        call: &Call,
        spent: Duration,
    ) -> Result<(WaiterHandle<T>, bool), Work<T>> {
        let timing = waiter.terms.timing;
        let span = waiter.terms.span.clone();
        let Joining { rejoins, nested, .. } = waiter.joining.clone();
        let mut is_undecided = true;
        let mut is_new = false;

        let mut shard = self.shard(&key);
        let flight = shard.entry(key).or_insert_with_key(|key| {
            is_new = true;
            Arc::new(LocalFlight::new(key.clone(), monitor.clone(), timing, spent))
        });
        let flight = Arc::clone(flight);
        let arrived = if is_new { Instant::ZERO } else { flight.now() };
        // The shard stays locked, so that the driver cannot remove the flight in between.
        let joined = flight.update_at(arrived, |state| {
            if !is_new {
                let has_room = state.joined() < call.options.max_waiters_per_key;
                waiter.reservation = if has_room { self.waiters.take(call.options.max_waiters) } else { None };
                if waiter.reservation.is_none() {
                    return (Err(waiter), None);
                }
            }
            is_undecided = state.flight.is_undecided();
            let caller = state.add(waiter);
            let strict = call.kind.is_strict();
            state.silent_leader = state.silent_leader.max(call.silent_leader);
            (Ok(caller), Some(Input::Join { caller, strict, within: call.ancestors, rejoins, waited: call.waited }))
        });
        drop(shard);

        let caller = joined.map_err(|waiter| waiter.work.expect("the work of a new caller has not started"))?;
        if let Some(driver) = flight.inline_driver.get() {
            driver.move_to_task();
        }
        if !is_undecided {
            span.start(monitor.name(), || flight.key.digest());
            nested.upgrade().inspect(|nested| nested.wait());
        }
        Ok((WaiterHandle::new(flight, caller, answer), is_new))
    }

    /// Returns a flight that refreshes the value with this fence, which `callers` have received shortly before it expires. Returns
    /// `None` if it has been refreshed already, if it is hardly used, or if too many flights refresh a value.
    ///
    /// The flight is not added to the table. Callers keep reading the fresh record from the backend, so an invalidation
    /// takes effect immediately. If the record expires first, they follow the refresh as if it ran on another replica.
    pub(crate) fn refresh_early(
        &self,
        key: &Key,
        monitor: &Monitor,
        fence: Fence,
        callers: &mut [(CallerId, Waiter<T>)],
    ) -> Option<(Arc<LocalFlight<T>>, Reservation)>
    where
        T: 'static,
    {
        let mut able = callers.iter_mut().map(|(_, caller)| caller).filter(|caller| caller.refreshes_early());
        let first = able.next()?;
        // Requests without a reservation do not count. Otherwise they would use up the only attempt.
        let reservation = self.refreshing.take(first.terms.max_detached)?;
        let is_due = self.is_refresh_due(key.digest(), fence, 1 + able.count());
        is_due.then(|| (LocalFlight::refreshing(key, monitor, first), reservation))
    }

    /// Counts requests that have received the value with this fence. Returns `true` once per value, when it should be refreshed.
    fn is_refresh_due(&self, key: Digest, fence: Fence, requests: usize) -> bool {
        let mut counts = self.near_expiry.lock();
        let before = counts.get(&key).filter(|(counted, _)| *counted == fence).map_or(0, |(_, count)| *count);
        let after = before.saturating_add(requests);

        counts.insert(key, (fence, after));
        before < REQUESTS_FOR_REFRESH && after >= REQUESTS_FOR_REFRESH
    }

    pub(super) fn add_surplus(&self, flight: &Arc<LocalFlight<T>>) {
        lock(&self.surplus).insert(flight.key.digest(), Arc::downgrade(flight));
    }

    /// Lets work that nobody waits for yield to work that is about to start.
    pub(super) fn evict_surplus(&self) {
        // Most work finds none, and should take no lock for that.
        if self.detached.used() == 0 {
            return;
        }
        let surplus = std::mem::take(&mut *lock(&self.surplus));
        for flight in surplus.values().filter_map(Weak::upgrade) {
            flight.update(|state| {
                // A job may have taken over the flight since it was added.
                let yields = state.flight.detachment() == Some(Detachment::Abandoned) && !state.flight.runs_job();
                ((), yields.then_some(Input::Evict))
            });
        }
    }

    /// Returns whether the callers of `key` wait for something else than work that runs in this process.
    pub(crate) fn is_waiting(&self, key: &Key) -> bool {
        let flight = self.shard(key).get(key).cloned();
        flight.is_some_and(|flight| {
            let flight = &flight.state().flight;
            flight.is_all_queued() || flight.led_under().is_none()
        })
    }

    /// Returns whether `key` has a flight that new callers should join, because it runs work or waits for the store.
    pub(crate) fn is_busy(&self, key: &Key) -> bool {
        self.shard(key).get(key).is_some_and(|flight| !flight.serves_hits.load(Ordering::Relaxed))
    }

    /// Returns the flights that end when `key` is invalidated: its own flight, and those of its variants.
    pub(crate) fn family(&self, key: &Key) -> Vec<Arc<LocalFlight<T>>> {
        let shard = self.shard(key);
        if key.is_variant() {
            return shard.get(key).cloned().into_iter().collect();
        }
        let mut family: Vec<_> = shard.values().filter(|flight| flight.key.primary() == key).cloned().collect();
        // A map has no order, and a simulation with one seed must always do the same.
        family.sort_unstable_by(|one, other| one.key.canonical().cmp(other.key.canonical()));
        family
    }

    /// Removes the flight if it is over. Returns whether it is.
    pub(crate) fn remove_if_over(&self, flight: &Arc<LocalFlight<T>>) -> bool {
        let mut shard = self.shard(&flight.key);
        let is_over = flight.state().flight.is_over();
        if is_over {
            Self::remove_from(&mut shard, flight);
        }
        is_over
    }

    /// Removes the flight. Later callers of the key start another one.
    pub(crate) fn remove(&self, flight: &Arc<LocalFlight<T>>) {
        Self::remove_from(&mut self.shard(&flight.key), flight);
    }

    /// Removes this flight only. The key may have another one by now.
    fn remove_from(shard: &mut Shard<T>, flight: &Arc<LocalFlight<T>>) {
        // Most flights are removed twice, and the second time their shard is usually empty.
        if !shard.is_empty()
            && let Entry::Occupied(current) = shard.entry(flight.key.clone())
            && Arc::ptr_eq(current.get(), flight)
        {
            current.remove();
        }
    }

    /// Returns the number of running flights.
    #[cfg(all(test, feature = "json"))]
    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| lock(shard).len()).sum()
    }
}

/// A flight together with the table in which callers find it.
pub(super) struct TableFlight<T> {
    pub(super) local: Arc<LocalFlight<T>>,
    pub(super) table: Arc<Table<T>>,
}

impl<T> TableFlight<T> {
    /// Passes an event to the protocol. Only the driver may call this, because it wakes nobody.
    pub(super) fn handle(&self, input: Input) {
        let now = self.now();
        self.state().flight.handle(now, input);
    }

    /// Lets later callers start another flight.
    pub(super) fn leave_table(&self) {
        self.table.remove(&self.local);
    }

    /// Ends the flight for all but its confirmed callers, because its result is outdated.
    pub(super) fn supersede(&self) {
        self.leave_table();
        self.handle(Input::Supersede);
    }
}

impl<T> Deref for TableFlight<T> {
    type Target = LocalFlight<T>;

    fn deref(&self) -> &LocalFlight<T> {
        &self.local
    }
}

#[cfg(feature = "admin")]
impl<T: Send + Sync> WaitingRequests for Table<T> {
    fn waiting(&self) -> Vec<(Digest, usize)> {
        let shards = self.shards.iter().map(|shard| lock(shard));
        let flights: Vec<_> = shards.flat_map(|shard| shard.values().cloned().collect::<Vec<_>>()).collect();
        flights.into_iter().map(|flight| (flight.key.digest(), flight.state().waiting())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_refreshed_once_after_its_second_request() {
        let table = Table::<()>::for_shadow();
        let due = |key, fence, requests| table.is_refresh_due(Digest([key; 16]), Fence(fence), requests);
        assert_eq!([due(1, 1, 1), due(2, 1, 1), due(1, 1, 1), due(1, 1, 1)], [false, false, true, false]);
        assert_eq!([due(1, 2, 1), due(1, 2, 9), due(1, 2, 1)], [false, true, false], "after it was replaced");
        assert_eq!([due(3, 1, 5), due(3, 1, 5)], [true, false]);
    }
}
