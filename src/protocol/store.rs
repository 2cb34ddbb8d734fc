//! The store's side of the protocol as a pure value. A [`Slot`] is everything that a store knows about one key.
//!
//! `backend::Memory` is this value behind a mutex. The Lua scripts of `backend::Redis` implement the same transitions, and
//! tests compare the two on random histories. A variant of a key has its own slot. Invalidating or putting the key also
//! invalidates the slots of its variants.
//!
//! ```text
//!              begin: Lead                     complete / abort
//!   free ───────────────────────▶ led by owner ─────────────────▶ free (failures 0 / +1, waiting inboxes notified)
//!    ▲                             │   ▲    │
//!    │        invalidate, put      │   └────┘ renew; begin by another owner: Follow, its inbox is added
//!    └─────────────────────────────┘
//!                                  │ deadline passed, next begin: failures +1, dead leaders +1
//!                                  └────────▶ led by the next owner, or Poisoned
//! ```

#[cfg(test)]
mod tests;

use core::time::Duration;
use std::collections::BTreeSet;

use super::{
    lease::{
        ABSENCE, Begin, Begun, Completed, DEAD_LEADERS, FAILURES, Fence, HANDED_OVER, HEDGE_AFTER, Inbox, Lifetimes,
        Notice, Owner, RETRY_WITHIN, Reason, RecordInfo, Renewed, Superseded, Uncacheable,
    },
    records::{Verdict, judge_record},
    time, writes,
};

type Instant = time::Instant<time::Store>;

/// The time after the end of a lease for which its result is kept, for followers that missed the notice.
const FOLLOWER_DELAY: Duration = Duration::from_secs(1);

/// The state and the record of one key, without the payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Slot {
    state: Option<State>,
    record: Option<Record>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    fence: Fence,
    leader: Option<Leader>,
    failures: u32,
    dead_leaders: u32,
    /// When too many dead leaders are forgotten. The state itself may last as long as a record does.
    poisoned_until: Instant,
    /// The last result could not be shared. A second one in a row makes the key uncacheable.
    is_suspect: bool,
    uncacheable_until: Instant,
    uncacheable_ttl: Duration,
    last_completed: Option<Owner>,
    /// The last time that a leader has given its lease back without a failure.
    abandoned: Option<Instant>,
    waiting: BTreeSet<Inbox>,
    superseded: Vec<SupersededFlight>,
    expires: Instant,
}

/// A flight that can no longer store its result, but still owes it to the replicas that followed it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SupersededFlight {
    owner: Owner,
    fence: Fence,
    /// Followers give up at this time.
    deadline: Instant,
    has_result: bool,
    waiting: BTreeSet<Inbox>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Leader {
    owner: Owner,
    inbox: Inbox,
    lease: Duration,
    deadline: Instant,
    hedge: Hedge,
    /// Its flight offers a stream.
    has_offered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Hedge {
    Unneeded,
    /// A client has given up on the flight.
    Open,
    /// This owner runs it, and can do whatever the leader can. It is the leader itself if both are on one replica.
    Granted(Owner),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Record {
    fence: Fence,
    stored: Instant,
    lifetimes: Lifetimes,
}

/// The notices that a transition sends.
pub type Notices = Vec<(Inbox, Notice)>;

impl Slot {
    /// Removes the state and the record if they have expired.
    pub fn expire(&mut self, now: Instant) {
        self.state.take_if(|state| state.expires <= now);
        self.record.take_if(|record| record.expires() <= now);
    }

    /// Returns whether there is neither a state nor a record.
    pub fn is_empty(&self) -> bool {
        self.state.is_none() && self.record.is_none()
    }

    /// Returns when the state or the record expires, whichever is first.
    pub fn expires(&self) -> Option<Instant> {
        self.state.iter().map(|state| state.expires).chain(self.record_expires()).min()
    }

    /// Returns when the record expires.
    pub fn record_expires(&self) -> Option<Instant> {
        self.record.as_ref().map(Record::expires)
    }

    /// Returns the leader and its fence, even if its lease has ended.
    #[cfg(any(feature = "models", feature = "contract"))]
    pub fn leader(&self) -> Option<(Owner, Fence)> {
        let state = self.state.as_ref()?;
        state.leader.as_ref().map(|leader| (leader.owner, state.fence))
    }

    /// Returns whether a leader has a valid lease.
    pub fn is_led(&self, now: Instant) -> bool {
        self.state.as_ref().and_then(|state| state.leader.as_ref()).is_some_and(|leader| leader.deadline > now)
    }

    /// Returns the stored record.
    pub fn get(&mut self, now: Instant) -> Option<RecordInfo> {
        self.expire(now);
        self.record.as_ref().map(|record| record.info(now))
    }

    /// Returns a usable record, or lets the caller lead or follow a flight.
    ///
    /// `receives` returns whether an inbox still receives notices, or `None` if that is unknown.
    pub fn begin(
        &mut self,
        now: Instant,
        inbox: Inbox,
        begin: Begin,
        retention: Duration,
        receives: impl FnOnce(Inbox) -> Option<bool>,
    ) -> Begun {
        let previous = self.get(now);
        match previous.map(|mut record| (judge_record(&mut record, &[], Some(&begin)), record)) {
            Some((Verdict::Hit, record)) => Begun::Hit(record),
            judged => {
                let is_usable = judged.is_some_and(|(verdict, _)| verdict == Verdict::Usable);
                self.lead_or_follow(now, inbox, begin, is_usable, retention, receives)
            }
        }
    }

    /// The part of [`begin`](Self::begin) for a caller without a hit. If it `serves_stale`, it does not wait for another leader.
    pub fn lead_or_follow(
        &mut self,
        now: Instant,
        inbox: Inbox,
        begin: Begin,
        serves_stale: bool,
        retention: Duration,
        receives: impl FnOnce(Inbox) -> Option<bool>,
    ) -> Begun {
        let previous = self.get(now);
        let last = self.last_fence();
        let state = self.state.get_or_insert_with(|| State::new(last));
        // If the state was evicted, the fence of the record must still not be reached again.
        state.fence = state.fence.max(last);
        state.uncacheable_until = state.uncacheable_until.min(now.after(state.uncacheable_ttl));
        let is_uncacheable = state.uncacheable_until > now;
        if let Some(leader) = &mut state.leader {
            // The clock may have stepped back.
            leader.deadline = leader.deadline.min(now.after(leader.lease));
            if leader.owner == begin.owner {
                return Begun::Lead {
                    fence: state.fence,
                    failures: state.failures,
                    is_uncacheable,
                    previous,
                    watch: (),
                };
            }

            let lives = receives(leader.inbox);
            if lives == Some(false) {
                leader.deadline = leader.deadline.min(now.after(ABSENCE));
            }

            if leader.deadline > now {
                // A caller with a usable record does not wait, so its inbox is not added.
                if let Some(record) = previous.filter(|_| serves_stale) {
                    return Begun::Stale(record);
                }
                if is_uncacheable {
                    return Begun::Uncacheable(state.uncacheable_until.since(now));
                }
                if state.failures >= FAILURES {
                    return Begun::Poisoned;
                }
                let left = leader.deadline.since(now);
                state.waiting.insert(inbox);
                return Begun::Follow { fence: state.fence, left, watch: () };
            }
            // A living leader is late, or does not know that it leads.
            if lives != Some(true) {
                state.failures += 1;
                state.dead_leaders += 1;
            }
            if state.dead_leaders >= DEAD_LEADERS {
                state.poisoned_until = leader.deadline.after(retention);
            }
            state.leader = None;
        }

        if state.dead_leaders >= DEAD_LEADERS {
            if state.poisoned_until > now {
                return Begun::Poisoned;
            }
            (state.failures, state.dead_leaders) = (0, 0);
        }
        state.fence = Fence(now.as_micros().max(state.fence.next().0));
        let Begin { owner, lease, .. } = begin;
        state.leader = Some(Leader {
            owner,
            inbox,
            lease,
            deadline: now.after(lease),
            hedge: Hedge::Unneeded,
            has_offered: false,
        });
        let begun = Begun::Lead { fence: state.fence, failures: state.failures, is_uncacheable, previous, watch: () };
        self.extend_state(retention);
        begun
    }

    /// Returns whether the current flight can have a hedge now, because a client has given up on it.
    pub fn offers_hedge(&self, now: Instant) -> bool {
        self.state.as_ref().is_some_and(|state| {
            let is_old = now.since(Instant::from_micros(state.fence.0)) >= HEDGE_AFTER;
            is_old && state.leader.as_ref().is_some_and(|leader| leader.hedge == Hedge::Open)
        })
    }

    /// Returns how many leaders have failed or died since the last success.
    pub fn failures(&self) -> u32 {
        self.state.as_ref().map_or(0, |state| state.failures)
    }

    /// Returns whether a flight that begins now is probably the retry of a client who has given up.
    pub fn expects_retry(&self, now: Instant) -> bool {
        self.state.as_ref().and_then(|state| state.abandoned).is_some_and(|at| now.since(at) < RETRY_WITHIN)
    }

    /// Returns whether another replica has followed the current flight. It may have stopped waiting since.
    pub fn is_followed(&self) -> bool {
        self.state.as_ref().is_some_and(|state| !state.waiting.is_empty())
    }

    /// Notes that a client has given up on the flight with this fence.
    pub fn give_up(&mut self, now: Instant, fence: Fence) {
        self.expire(now);
        let leader = self.state.as_mut().filter(|state| state.fence == fence).and_then(|state| state.leader.as_mut());
        if let Some(Leader { hedge: hedge @ Hedge::Unneeded, .. }) = leader {
            *hedge = Hedge::Open;
        }
    }

    /// Grants the only hedge of the flight with this fence to `owner`. Returns `false` if another one has it, or if the flight has ended.
    pub fn hedge(&mut self, now: Instant, inbox: Inbox, owner: Owner, fence: Fence) -> bool {
        self.expire(now);
        let Some(state) = self.state.as_mut().filter(|state| state.fence == fence) else { return false };
        let Some(leader) = &mut state.leader else { return false };
        if matches!(leader.hedge, Hedge::Granted(other) if other != owner) {
            return false;
        }

        leader.hedge = Hedge::Granted(owner);
        if leader.owner != owner {
            // Each of the two learns of the other's result as a follower does.
            state.waiting.extend([inbox, leader.inbox]);
        }
        true
    }

    /// Renews the lease of `owner`, which receives notices at `inbox` from now on.
    ///
    /// A leader may renew after its deadline, as long as no other caller leads.
    pub fn renew(&mut self, now: Instant, inbox: Inbox, owner: Owner, lease: Duration, retention: Duration) -> Renewed {
        self.expire(now);
        let leader = self.state.as_mut().and_then(|state| state.leader.as_mut());
        let Some(leader) = leader.filter(|leader| leader.is(owner)) else {
            return Renewed::Lost;
        };
        *leader = Leader { inbox, lease, deadline: now.after(lease), ..*leader };
        self.extend_state(retention);
        Renewed::Held
    }

    /// Stores the result of a flight and notifies all waiting replicas.
    ///
    /// A result without a lifetime is stored only if a replica waits for it.
    pub fn complete(&mut self, now: Instant, owner: Owner, fence: Fence, lifetimes: Lifetimes) -> (Completed, Notices) {
        self.expire(now);
        let Some(state) = self.state.as_mut() else {
            return (Completed::Superseded, Notices::new());
        };
        if state.last_completed == Some(owner) {
            return (Completed::Stored, Notices::new());
        }

        // The stored record is always older: writing one removes the leader, and a flight has a greater fence than the
        // record that it found.
        if !state.is_led_by(owner) || state.fence != fence {
            return (Completed::Superseded, Notices::new());
        }

        let lease = state.leader.take().map_or(Duration::ZERO, |leader| leader.deadline.since(now));
        let needed = if state.waiting.is_empty() { Duration::ZERO } else { lease + FOLLOWER_DELAY };
        let lifetimes = Lifetimes { keep: lifetimes.keep.max(needed), ..lifetimes };
        self.record = (!lifetimes.total().is_zero()).then_some(Record { fence, stored: now, lifetimes });
        state.last_completed = Some(owner);
        state.failures = 0;
        state.dead_leaders = 0;
        state.is_suspect = false;
        state.uncacheable_until = Instant::ZERO;
        // The state may expire before the record: the failures are reset, and the record has the fence.
        (Completed::Stored, state.notify(Notice::Landed(fence, None)))
    }

    /// Ends the flight of `owner` without a result. It needs no fence, which is unknown after a lost reply.
    pub fn abort(&mut self, now: Instant, owner: Owner, reason: Reason, retention: Duration) -> Notices {
        self.expire(now);
        let Some(state) = self.state.as_mut() else {
            return Notices::new();
        };
        if !state.is_led_by(owner) {
            let ended = state.superseded.extract_if(.., |flight| flight.owner == owner && !flight.has_result);
            let notice = if reason == Reason::ERROR { Notice::ERROR } else { Notice::Retry };
            return ended.flat_map(|flight| flight.waiting).map(|inbox| (inbox, notice)).collect();
        }
        // One of two executions has lost its clients, and the other one goes on.
        if let Some(leader) = state.leader.as_mut().filter(|leader| leader.is_shared() && !leader.has_offered)
            && let (Hedge::Granted(hedger), Reason::Abandon) = (leader.hedge, reason)
        {
            if hedger == owner {
                // The leader may hang, so the next retry needs a hedge again.
                leader.hedge = Hedge::Open;
                return Notices::new();
            }
            leader.owner = hedger;
            // The hedge may have died, or never have started. A running one renews the lease when it receives this notice.
            leader.deadline = leader.deadline.min(now.after(ABSENCE));
            return state.waiting.iter().map(|inbox| (*inbox, Notice::Retry)).collect();
        }

        let is_shared = state.leader.take().is_some_and(|leader| leader.is_shared());
        let notice = match reason {
            Reason::Retry => {
                state.failures += 1;
                Notice::Retry
            }
            Reason::Abandon => {
                state.abandoned = Some(now);
                Notice::Retry
            }
            Reason::ERROR => Notice::ERROR,
            Reason::Uncacheable(Uncacheable { ttl, waited, evicts }) => {
                // The work has succeeded, although only for its own caller.
                state.failures = 0;
                // Callers receive the stale record meanwhile, so none of them waits.
                let refreshes = self.record.as_ref().is_some_and(|record| record.info(now).is_usable());
                let affects_callers = refreshes || waited || !state.waiting.is_empty();
                let is_confirmed = state.is_suspect || state.uncacheable_until > now;
                if evicts && is_confirmed {
                    self.record = None;
                }
                state.is_suspect = affects_callers && !is_confirmed;
                if is_confirmed && !refreshes {
                    (state.uncacheable_until, state.uncacheable_ttl) = (now.after(ttl), ttl);
                    Notice::Uncacheable(ttl)
                } else {
                    Notice::Retry
                }
            }
        };

        // The other one of two leaders would take any other notice for a lease that the store has lost.
        let notices = state.notify(if is_shared { Notice::Invalidated } else { notice });
        self.extend_state(retention);
        notices
    }

    /// Deletes the record. A running flight can no longer store its result.
    pub fn invalidate(&mut self, now: Instant, retention: Duration) -> Notices {
        self.expire(now);
        let last = self.last_fence();
        self.record = None;
        let Some(state) = self.state.as_mut() else {
            return Notices::new();
        };
        let leader = state.supersede(now);
        state.fence = Fence(now.as_micros().max(last.next().0));
        state.waiting.extend(leader);
        let notices = state.notify(Notice::Invalidated);
        self.extend_state(retention);
        notices
    }

    /// Expires the record. Like an invalidation, it keeps a running flight from storing its result.
    pub fn expire_at(&mut self, now: Instant, expiry: writes::Expiry, retention: Duration) -> Notices {
        self.shorten(now, expiry);
        let record = self.record.clone();
        let notices = self.invalidate(now, retention);
        self.record = record;
        notices
    }

    /// Expires the record, as an expiry by tag does.
    pub fn shorten(&mut self, now: Instant, expiry: writes::Expiry) {
        self.expire(now);
        if let Some(record) = &mut self.record {
            let RecordInfo { age, lifetimes, .. } = writes::expire(record.info(now), expiry, now);
            record.stored = now.before(age);
            record.lifetimes = lifetimes;
        }
    }

    /// Reports that the superseded work of `owner` runs for up to `lease`, or has a result. Returns whether a replica waits for it.
    ///
    /// An owner that still leads gives up its lease: only its own replica knows that its result is outdated.
    pub fn hand_over(
        &mut self,
        now: Instant,
        owner: Owner,
        lease: Option<Duration>,
        retention: Duration,
    ) -> (bool, Notices) {
        self.expire(now);
        let Some(state) = self.state.as_mut() else {
            return (false, Notices::new());
        };
        let mut notices = Notices::new();
        if let Some(leader) = state.leader.as_mut().filter(|leader| leader.is(owner)) {
            let notice = if leader.is_shared() { Notice::Invalidated } else { Notice::Retry };
            leader.owner = owner;
            state.supersede(now);
            notices = state.notify(notice);
        }

        let Some(flight) = state.superseded.iter_mut().find(|flight| flight.owner == owner && !flight.has_result)
        else {
            return (false, notices);
        };

        flight.deadline = now.after(lease.unwrap_or(HANDED_OVER));
        state.expires = state.expires.max(flight.deadline.after(retention));
        if lease.is_none() {
            flight.has_result = true;
            notices = flight.waiting.iter().map(|inbox| (*inbox, Notice::Landed(flight.fence, None))).collect();
        }
        (true, notices)
    }

    /// Returns the state of the superseded flight with this fence, and lets `inbox` wait for it. `None` if no result will come.
    pub fn follow_superseded(&mut self, now: Instant, inbox: Inbox, fence: Fence) -> Option<Superseded> {
        self.expire(now);
        let mut flights = self.state.as_mut()?.superseded.iter_mut();
        let flight = flights.find(|flight| flight.fence == fence && flight.deadline > now)?;
        if flight.has_result {
            return Some(Superseded::Landed(()));
        }
        flight.waiting.insert(inbox);
        Some(Superseded::Running(flight.deadline.since(now), ()))
    }

    /// Notes that the flight with this fence offers its result as a stream, and that `served` replicas read it. Returns whether it is
    /// still the current flight, and the replicas that follow it.
    ///
    /// A stream is a success, so it ends a series of failures. The key remains suspect while a replica waits in vain: one that
    /// does not read the stream must be released after the next result that it cannot receive.
    pub fn offer(&mut self, now: Instant, fence: Fence, served: usize) -> (bool, Vec<Inbox>) {
        self.expire(now);
        let Some(state) = &mut self.state else { return (false, Vec::new()) };
        if state.fence != fence || state.leader.is_none() {
            let flight = state.superseded.iter().find(|flight| flight.fence == fence && !flight.has_result);
            return (false, flight.into_iter().flat_map(|flight| &flight.waiting).copied().collect());
        }

        state.failures = 0;
        state.dead_leaders = 0;
        state.uncacheable_until = Instant::ZERO;
        state.leader.iter_mut().for_each(|leader| leader.has_offered = true);
        state.is_suspect &= state.waiting.len() > served;
        (true, state.waiting.iter().copied().collect())
    }

    /// Removes the record only, as a purge by tag or an eviction does.
    pub fn remove_record(&mut self) {
        self.record = None;
    }

    /// Invalidates the key and stores a record in one step.
    pub fn put(&mut self, now: Instant, lifetimes: Lifetimes, retention: Duration) -> (Fence, Notices) {
        self.expire(now);
        let last = self.last_fence();
        let notices = self.invalidate(now, retention);
        let fence = self.state.as_ref().map_or(Fence(now.as_micros().max(last.next().0)), |state| state.fence);
        self.record = Some(Record { fence, stored: now, lifetimes });
        self.extend_state(retention);
        (fence, notices)
    }

    fn last_fence(&self) -> Fence {
        let state = self.state.as_ref().map(|state| state.fence);
        let record = self.record.as_ref().map(|record| record.fence);
        state.max(record).unwrap_or_default()
    }

    /// Keeps the state for `retention` after everything that it describes has ended.
    fn extend_state(&mut self, retention: Duration) {
        let record = self.record.as_ref().map_or(Instant::ZERO, Record::expires);
        if let Some(state) = &mut self.state {
            let lease = state.leader.as_ref().map_or(Instant::ZERO, |leader| leader.deadline);
            let longest = lease.max(record).max(state.uncacheable_until).after(retention);
            state.expires = state.expires.max(longest);
        }
    }
}

impl State {
    fn new(fence: Fence) -> Self {
        Self {
            fence,
            leader: None,
            failures: 0,
            dead_leaders: 0,
            poisoned_until: Instant::ZERO,
            is_suspect: false,
            uncacheable_until: Instant::ZERO,
            uncacheable_ttl: Duration::ZERO,
            last_completed: None,
            abandoned: None,
            waiting: BTreeSet::new(),
            superseded: Vec::new(),
            expires: Instant::ZERO,
        }
    }

    fn is_led_by(&self, owner: Owner) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.is(owner))
    }

    /// Takes the lease from the leader, and returns its inbox. Its followers wait briefly for a sign that it will send them its result,
    /// because the leader may be dead.
    fn supersede(&mut self, now: Instant) -> Option<Inbox> {
        let Leader { owner, inbox, .. } = self.leader.take()?;
        // The store never learns of this flight's success, so frequent writes would keep old failures alive.
        self.failures = 0;
        if !self.waiting.is_empty() {
            self.superseded.retain(|flight| flight.owner != owner && flight.deadline.after(HANDED_OVER) > now);
            let fence = self.fence;
            let waiting = self.waiting.clone();
            self.superseded.push(SupersededFlight {
                owner,
                fence,
                deadline: now.after(ABSENCE),
                has_result: false,
                waiting,
            });
        }
        Some(inbox)
    }

    fn notify(&mut self, notice: Notice) -> Notices {
        core::mem::take(&mut self.waiting).into_iter().map(|inbox| (inbox, notice)).collect()
    }
}

impl Leader {
    fn is(&self, owner: Owner) -> bool {
        self.owner == owner || self.hedge == Hedge::Granted(owner)
    }

    /// Returns whether a hedge on another replica shares its lease.
    fn is_shared(&self) -> bool {
        matches!(self.hedge, Hedge::Granted(other) if other != self.owner)
    }
}

impl Record {
    fn expires(&self) -> Instant {
        self.stored.after(self.lifetimes.total())
    }

    fn info(&self, now: Instant) -> RecordInfo {
        RecordInfo { fence: self.fence, age: now.since(self.stored), lifetimes: self.lifetimes }
    }
}

/// Losses of data, for the model. The protocol itself never deletes the state, nor the record alone.
#[cfg(test)]
impl Slot {
    /// Removes the state, as an eviction does.
    pub(crate) fn evict_state(&mut self) {
        self.state = None;
    }

    /// Remembers a result that could not be shared, which no store may make up.
    #[cfg(feature = "models")]
    pub(crate) fn suspect(&mut self) {
        if let Some(state) = &mut self.state {
            state.is_suspect = true;
        }
    }

    /// Returns the owners of the lease and of the superseded flights.
    #[cfg(feature = "models")]
    pub(crate) fn owners(&self) -> Vec<Owner> {
        let superseded = self.state.iter().flat_map(|state| &state.superseded).map(|flight| flight.owner);
        let hedge = self.state.iter().flat_map(|state| &state.leader).filter_map(|leader| match leader.hedge {
            Hedge::Granted(owner) => Some(owner),
            Hedge::Unneeded | Hedge::Open => None,
        });
        superseded.chain(self.leader().map(|(owner, _)| owner)).chain(hedge).collect()
    }

    /// Returns the slot without its superseded flights, which owners without a lease may change.
    #[cfg(feature = "models")]
    pub(crate) fn without_superseded(&self) -> Self {
        let mut slot = self.clone();
        slot.state.iter_mut().for_each(|state| state.superseded.clear());
        slot
    }

    /// Forgets the abandoned flight. It only orders a queue, and its time would multiply the states.
    #[cfg(feature = "models")]
    pub(crate) fn forget_abandoned(&mut self) {
        self.state.iter_mut().for_each(|state| state.abandoned = None);
    }

    /// Forgets the hedge of the flight, which no store may do.
    #[cfg(feature = "models")]
    pub(crate) fn forget_hedge(&mut self) {
        self.state.iter_mut().flat_map(|state| &mut state.leader).for_each(|leader| leader.hedge = Hedge::Open);
    }

    /// Restarts the fences, which no store may do.
    #[cfg(feature = "models")]
    pub(crate) fn restart_fence(&mut self) -> Fence {
        if let Some(state) = &mut self.state {
            state.fence = Fence(1);
        }
        Fence(1)
    }
}
