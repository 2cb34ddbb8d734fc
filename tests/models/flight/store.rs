//! The store executes a request. The checker compares the result with its ledger.

use super::{
    event::{Event, Trail},
    mutation::Mutation,
    world::{
        Address, Confirmation, Fault, Found, LedgerLease, Message, Op, Person, Request, Response, STATE_RETENTION,
        Setup, TIMING, Value, World, inbox, store_time,
    },
};
use crate::{
    explore::Broken,
    protocol::{
        flight::Input,
        lease::{
            ABSENCE, Begin, Begun, Completed, Fence, Lifetimes, Notice, Owner, Reason, RecordInfo, Renewed, Superseded,
            Uncacheable,
        },
        store::{Notices, Slot},
    },
};

/// The faults that can end a lease.
const DEADLY: &[Fault] = &[Fault::Crash, Fault::Refuse, Fault::Lose, Fault::GiveUp, Fault::Oversleep];

/// A request that the store executes.
struct Visit<'a> {
    world: &'a mut World,
    setup: &'a Setup,
    trail: &'a mut Trail,
    from: Address,
    me: Owner,
}

pub(super) fn execute(world: &mut World, setup: &Setup, trail: &mut Trail, request: Request) -> Result<(), Broken> {
    let now = store_time(world.now);
    world.slot.expire(now);
    if world.payload.is_some_and(|(found, lifetimes)| now >= store_time(found.stored).after(lifetimes.total())) {
        world.payload = None;
    }
    let Request { from, op, orphan } = request;
    let attempt = match op {
        Op::Begin { attempt, .. } | Op::Renew { attempt, .. } | Op::Abort { attempt, .. } => attempt,
        Op::Complete { attempt, .. } | Op::HandOver { attempt, .. } | Op::Hedge { attempt, .. } => attempt,
        Op::GiveUp { .. } => 0,
    };
    let mut visit = Visit { me: from.owner(attempt), from, world, setup, trail };
    let (input, found) = match op {
        Op::Begin { followed, refreshes, is_superseded, .. } => {
            let superseded = is_superseded.then(|| visit.follow_superseded(followed)).flatten();
            let (begun, found) = superseded.map_or_else(|| visit.begin(followed, refreshes), Ok)?;
            (Input::Begun(attempt, Ok(begun)), found)
        }
        Op::Renew { asked, .. } => (Input::Renewed(attempt, asked, Some(visit.renew()?)), None),
        Op::HandOver { result, .. } => (Input::Awaited(attempt, Some(visit.hand_over(result)?)), None),
        Op::Complete { fence, lifetimes, value, .. } => {
            (Input::Completed(attempt, Some(visit.complete(fence, lifetimes, value)?)), None)
        }
        Op::Abort { reason, .. } => {
            visit.abort(reason)?;
            (Input::Aborted(attempt, true), None)
        }
        Op::Hedge { fence, .. } => (Input::Hedged(attempt, Some(visit.hedge(fence)?)), None),
        Op::GiveUp { fence } => {
            world.slot.give_up(now, fence);
            return Ok(());
        }
    };
    let follows = matches!(input, Input::Begun(_, Ok(Begun::Follow { .. })));
    let failures = follows.then(|| world.slot.failures());
    let is_given_up = follows && (world.slot.offers_hedge(now) || setup.mutation == Some(Mutation::HedgesAnyFlight));
    // A flight ignores the answer to the end of a handover.
    if !orphan && !matches!(op, Op::HandOver { result: Some(_), .. }) {
        world.responses.push(Response { to: from, input, is_given_up, failures, found });
    }
    Ok(())
}

impl Visit<'_> {
    fn mutated(&self, mutation: Mutation) -> bool {
        self.setup.mutation == Some(mutation)
    }

    fn leads(&self) -> bool {
        self.world.ledger.lease.is_some_and(|lease| lease.is_held_by(self.me))
    }

    /// Returns the owner that the store assumes. With the mutation, that is always the leader.
    fn assumed_owner(&self, mutation: Mutation) -> Owner {
        match self.world.slot.leader() {
            Some((owner, _)) if self.mutated(mutation) => owner,
            _ => self.me,
        }
    }

    fn begin(&mut self, followed: Fence, refreshed: Fence) -> Result<(Begun, Option<Found>), Broken> {
        let now = store_time(self.world.now);
        let refreshes = match self.world.slot.get(now) {
            Some(record) if refreshed > Fence::NONE && self.mutated(Mutation::RefreshesAnyRecord) => record.fence,
            _ => refreshed,
        };
        let begin = Begin { owner: self.me, lease: TIMING.first_lease, followed, refreshes, expects_record: true };
        // Only living replicas receive messages.
        let living = [0, 1].map(|replica| inbox(replica, self.world.replicas[replica].life));
        if let Some(lease) = self.world.ledger.lease.as_mut().filter(|lease| !living.contains(&lease.inbox)) {
            lease.until = lease.until.min(self.world.now + ABSENCE.as_micros() as u64);
        }
        if self.mutated(Mutation::BeginIgnoresDeadline)
            && let Some((leader, _)) = self.world.slot.leader()
        {
            self.world.slot.abort(now, leader, Reason::Abandon, STATE_RETENTION);
        }
        let all_absent = self.mutated(Mutation::LeaderSeemsAbsent);
        let receives = |inbox| Some(living.contains(&inbox) && !all_absent);
        let anew = self.world.slot.is_empty();
        let mut begun = self.world.slot.begin(now, self.from.inbox(), begin, STATE_RETENTION, receives);
        if let Begun::Lead { fence, .. } = &mut begun
            && anew
            && self.mutated(Mutation::FenceRestarts)
        {
            *fence = self.world.slot.restart_fence();
        }
        let found = match begun {
            Begun::Hit(record) | Begun::Stale(record) => Some(self.found(record)?),
            Begun::Lead { fence, previous, .. } => {
                self.led(fence)?;
                if let Some(record) = previous.filter(RecordInfo::is_fresh) {
                    Broken::unless(record.fence == refreshed, "early", "a fresh record was refreshed without need")?;
                    self.trail.saw(Event::RefreshedEarly);
                }
                previous.filter(RecordInfo::is_usable).map(|record| self.found(record)).transpose()?
            }
            Begun::Follow { .. } => {
                let others = |lease: &LedgerLease| lease.owner != self.me && lease.until > self.world.now;
                let is_led = self.world.ledger.lease.as_ref().is_some_and(others);
                Broken::unless(is_led, "I3", "a flight without a leader is followed")?;
                self.world.ledger.waiting.insert(self.from.inbox());
                self.trail.saw(Event::Followed);
                None
            }
            Begun::Uncacheable(_) => {
                let ledger = &self.world.ledger;
                let expected = ledger.uncacheable_until > self.world.now && ledger.unshared > 1;
                Broken::unless(expected, "I7", "callers were released without a reason")?;
                None
            }
            Begun::Poisoned => {
                Broken::unless(self.world.ledger.troubled, "I7", "a key was poisoned without a failure")?;
                self.world.ledger.lease.take_if(|lease| lease.until <= self.world.now);
                self.trail.saw(Event::Poisoned);
                None
            }
        };
        Ok((begun, found))
    }

    fn found(&self, record: RecordInfo) -> Result<Found, Broken> {
        let payload = self.world.payload.filter(|(found, _)| found.fence == record.fence);
        let Some((found, _)) = payload else { return Err(Broken::new("I1", "a record that was not stored")) };
        Ok(Found { sent: self.world.now, fresh: record.is_fresh(), ..found })
    }

    fn led(&mut self, fence: Fence) -> Result<(), Broken> {
        let before = self.world.ledger.lease.filter(|lease| lease.owner != self.me);
        if self.leads() {
            return Ok(());
        }
        Broken::unless(fence > self.world.ledger.fence, "I9", "a fence was issued twice")?;
        if let Some(lease) = before {
            Broken::unless(lease.until <= self.world.now, "I3", "a lease was granted while another one is valid")?;
            let excused =
                self.world.suffered(self.setup, DEADLY) || !self.setup.prompt || self.setup.max_work.is_some();
            // A hedge can inherit a lease although it has never started.
            let mut holders = self.world.replicas.iter().flat_map(|replica| &replica.holders);
            let is_unused = (self.setup.hedges || self.setup.retries)
                && !holders.any(|holder| holder.flight.led_under() == Some(Ok(lease.fence)));
            Broken::unless(excused || is_unused, "I4", "a living leader was replaced")?;
            self.trail.saw(Event::LedAfterDead);
        }
        let until = self.world.now + TIMING.first_lease.as_micros() as u64;
        let ledger = &mut self.world.ledger;
        ledger.fence = fence;
        ledger.lease = Some(LedgerLease { owner: self.me, inbox: self.from.inbox(), fence, until, hedger: None });
        Ok(())
    }

    fn renew(&mut self) -> Result<Renewed, Broken> {
        let before = self.world.slot.clone();
        let owner = self.assumed_owner(Mutation::RenewByAnyone);
        let renewed =
            self.world.slot.renew(store_time(self.world.now), self.from.inbox(), owner, TIMING.lease, STATE_RETENTION);
        if !self.leads() {
            self.unchanged(&before)?;
            Broken::unless(renewed == Renewed::Lost, "I2", "a lease was renewed for another owner")?;
            self.trail.saw(Event::RenewLost);
            return Ok(renewed);
        }
        Broken::unless(renewed == Renewed::Held, "I3", "a leader without a successor lost its lease")?;
        let until = self.world.now + TIMING.lease.as_micros() as u64;
        if let Some(lease) = &mut self.world.ledger.lease {
            lease.until = until;
            lease.inbox = self.from.inbox();
        }
        self.trail.saw(Event::Renewed);
        Ok(renewed)
    }

    fn hedge(&mut self, fence: Fence) -> Result<bool, Broken> {
        if self.mutated(Mutation::ForgetsHedge) {
            self.world.slot.forget_hedge();
        }
        let inbox = self.from.inbox();
        if !self.world.slot.hedge(store_time(self.world.now), inbox, self.me, fence) {
            return Ok(false);
        }

        let ledger = &mut *self.world.ledger;
        let Some(lease) = ledger.lease.as_mut().filter(|lease| lease.fence == fence) else {
            return Err(Broken::new("I3", "a hedge shares a lease that has ended"));
        };
        lease.hedger = (lease.owner != self.me).then_some(self.me);
        ledger.waiting.extend(lease.hedger.iter().flat_map(|_| [inbox, lease.inbox]));
        Ok(true)
    }

    fn complete(&mut self, fence: Fence, lifetimes: Lifetimes, value: Value) -> Result<Completed, Broken> {
        let now = store_time(self.world.now);
        let before = self.world.slot.clone();
        let fits = self.world.ledger.lease.is_some_and(|lease| lease.is_held_by(self.me) && lease.fence == fence);
        let (owner, under) = match self.world.slot.leader() {
            Some(leader) if self.mutated(Mutation::CompleteUnfenced) => leader,
            _ => (self.me, fence),
        };
        let (mut completed, mut notices) = self.world.slot.complete(now, owner, under, lifetimes);
        if !fits && completed == Completed::Stored && self.mutated(Mutation::CompleteForgetsItself) {
            completed = Completed::Superseded;
        }
        if self.mutated(Mutation::CompleteIsSilent) {
            notices.clear();
        }
        if !fits {
            let stored = self.world.slot.get(now) != before.clone().get(now);
            Broken::unless(!stored, "I1", "another owner stored a record")?;
            self.unchanged(&before)?;
            let again = self.world.ledger.completed == Some(self.me);
            let right = if again { Completed::Stored } else { Completed::Superseded };
            Broken::unless(completed == right, "I2", "a completion has the wrong answer")?;
            self.trail.saw(if again { Event::CompletedAgain } else { Event::Superseded });
            return Ok(completed);
        }
        Broken::unless(completed == Completed::Stored, "I1", "the leader could not store its result")?;
        Broken::unless(fence >= self.world.ledger.stored, "I9", "the fence of the record decreased")?;
        Broken::unless(value.failed_since.is_none(), "I10", "a failure was stored")?;
        let current = value.epoch == self.world.ledger.epoch;
        Broken::unless(current, "I11", "a result older than an invalidation is stored")?;
        if let Some(hedger) = self.world.ledger.lease.and_then(|lease| lease.hedger) {
            self.trail.saw(if hedger == self.me { Event::HedgeWon } else { Event::HedgeLost });
        }
        self.world.ledger.stored = fence;
        self.world.ledger.completed = Some(self.me);
        self.world.ledger.lease = None;
        self.world.ledger.uncacheable_until = 0;
        if self.mutated(Mutation::DropsResultOfWaiting) {
            self.world.slot.remove_record();
        }
        let record = self.world.slot.get(now);
        let needed = !self.world.ledger.waiting.is_empty() || !lifetimes.total().is_zero();
        Broken::unless(record.is_some() == needed, "stored", "a result is stored if it is needed, and not otherwise")?;
        let found = Found { value, fence, stored: self.world.now, sent: self.world.now, fresh: true };
        self.world.payload = record.map(|record| (found, record.lifetimes));
        self.notify(notices, Some(found))?;
        Ok(completed)
    }

    fn abort(&mut self, reason: Reason) -> Result<(), Broken> {
        let before = self.world.slot.clone();
        let owner = self.assumed_owner(Mutation::AbortByAnyone);
        if self.mutated(Mutation::BelievesOneResult) {
            self.world.slot.suspect();
        }
        let mut notices = self.world.slot.abort(store_time(self.world.now), owner, reason, STATE_RETENTION);
        self.world.slot.forget_abandoned();
        if !self.leads() {
            deliver(self.world, self.setup, notices, None);
            return self.unchanged(&before);
        }
        if reason == Reason::Abandon
            && let Some(lease) = &mut self.world.ledger.lease
            && let Some(hedger) = lease.hedger.take_if(|hedger| *hedger != self.me)
        {
            lease.owner = hedger;
            lease.until = lease.until.min(self.world.now + ABSENCE.as_micros() as u64);
            let has_inherited = self.world.slot.leader().is_some_and(|(owner, _)| owner == hedger);
            deliver(self.world, self.setup, notices, None);
            return Broken::unless(has_inherited, "hedge", "a hedge has lost its lease with the abandoned work");
        }
        if reason == Reason::Abandon
            && let Some(lease) = &mut self.world.ledger.lease
            && lease.hedger.take().is_some()
        {
            let LedgerLease { owner, fence, .. } = *lease;
            self.world.ledger.hedged.remove(&fence);
            self.trail.saw(Event::HedgeLeft);
            let is_kept = self.world.slot.leader() == Some((owner, fence)) && notices.is_empty();
            return Broken::unless(is_kept, "hedge", "a leader has lost its lease with the abandoned hedge");
        }
        if self.mutated(Mutation::AbortIsSilent) {
            notices.clear();
        }
        self.world.ledger.lease = None;
        if let Reason::Uncacheable(Uncacheable { ttl, .. }) = reason
            && reason != Reason::ERROR
        {
            self.world.ledger.uncacheable_until = self.world.now + ttl.as_micros() as u64;
        }
        self.notify(notices, None)
    }

    fn hand_over(&mut self, result: Option<(Fence, Value)>) -> Result<bool, Broken> {
        let now = self.world.now;
        let before = self.world.slot.clone();
        let lease = result.is_none().then_some(TIMING.first_lease);
        let (is_awaited, notices) = self.world.slot.hand_over(store_time(now), self.me, lease, STATE_RETENTION);
        let found = result.map(|(fence, value)| Found { value, fence, stored: now, sent: now, fresh: true });
        if is_awaited {
            self.world.handed_over.extend(found);
        }

        if self.leads() {
            self.world.ledger.lease = None;
            self.notify(notices, found)?;
        } else {
            deliver(self.world, self.setup, notices, found);
            let mut after = self.world.slot.clone();
            let is_same =
                after.leader() == before.leader() && after.get(store_time(now)) == before.clone().get(store_time(now));
            Broken::unless(is_same, "I2", "a superseded flight changed the lease or the record")?;
        }
        Ok(is_awaited)
    }

    fn follow_superseded(&mut self, fence: Fence) -> Option<(Begun, Option<Found>)> {
        if self.mutated(Mutation::ForgetsFollowers) {
            return None;
        }
        let now = self.world.now;
        Some(match self.world.slot.follow_superseded(store_time(now), self.from.inbox(), fence)? {
            Superseded::Running(left, ()) => (Begun::Follow { fence, left, watch: () }, None),
            Superseded::Landed(()) => {
                let found = self.world.handed_over.iter().find(|found| found.fence == fence);
                let record = RecordInfo { fence, age: Default::default(), lifetimes: Lifetimes::default() };
                (Begun::Hit(record), found.map(|found| Found { sent: now, ..*found }))
            }
        })
    }

    fn unchanged(&self, before: &Slot) -> Result<(), Broken> {
        Broken::unless(
            self.world.slot.without_superseded() == before.without_superseded(),
            "I2",
            "the store changed for an owner that does not lead",
        )
    }

    fn notify(&mut self, notices: Notices, found: Option<Found>) -> Result<(), Broken> {
        send(self.world, self.setup, notices, found)
    }
}

/// Sends the notices. They must go to exactly the inboxes in the ledger.
fn send(world: &mut World, setup: &Setup, notices: Notices, found: Option<Found>) -> Result<(), Broken> {
    let waiting = core::mem::take(&mut world.ledger.waiting);
    let inboxes = notices.iter().map(|(inbox, _)| *inbox).collect();
    Broken::unless(waiting == inboxes, "notices", "other inboxes were notified than those that wait")?;
    deliver(world, setup, notices, found);
    Ok(())
}

fn deliver(world: &mut World, setup: &Setup, notices: Notices, found: Option<Found>) {
    if setup.deaf {
        return;
    }
    let epoch = world.ledger.epoch;
    for (to, notice) in notices {
        let living = world.replicas.iter().enumerate().any(|(at, replica)| inbox(at, replica.life) == to);
        if living {
            world.messages.push(Message { to, notice, epoch, found: if setup.inline { found } else { None } });
        }
    }
}

/// Invalidates the key.
pub(super) fn invalidate(world: &mut World, setup: &Setup) -> Result<(), Broken> {
    let now = store_time(world.now);
    world.slot.expire(now);
    world.ledger.epoch += 1;
    world.payload = None;
    let leader = world.ledger.lease.take();
    for person in &mut world.callers {
        if let Person::Waiting { confirmation, .. } = person
            && leader.is_some_and(|lease| *confirmation == Confirmation::Confirmed(lease.fence))
        {
            *confirmation = Confirmation::Owed;
        }
    }
    world.ledger.waiting.extend(leader.map(|lease| lease.inbox));
    let notices = if setup.mutation == Some(Mutation::InvalidateKeepsLeader) {
        world.slot.remove_record();
        world.ledger.lease = leader;
        world.ledger.waiting.iter().map(|inbox| (*inbox, Notice::Invalidated)).collect()
    } else {
        world.slot.invalidate(now, STATE_RETENTION)
    };
    send(world, setup, notices, None)
}

/// Evicts the state, the record or both. Time passes, because fences are times.
pub(super) fn evict(world: &mut World, state: bool, record: bool) {
    if state {
        world.slot.evict_state();
        world.ledger.lease = None;
        world.ledger.waiting.clear();
        world.ledger.completed = None;
        world.ledger.uncacheable_until = 0;
    }
    if record {
        world.slot.remove_record();
        world.payload = None;
    }
    world.now += 1000;
}
