//! A driver that executes the commands of a flight. The checker observes each of them.

use core::time::Duration;

use super::{
    event::{Event, Trail},
    mutation::Mutation,
    world::{
        Address, Arrival, BEFORE, Confirmation, FIRST, Fault, Found, Holder, JOB, Message, Op, Person, Request,
        Response, Setup, TIMING, Value, Work, World, inbox, local_time,
    },
};
use crate::{
    explore::Broken,
    protocol::{
        flight::{CallerAnswer, CallerId, Flight, Input, Origin, Output, Timing, WorkOutcome},
        lease::{Begun, Fence, Lifetimes, Notice, Reason},
    },
};

pub(super) type Checked = Result<(), Broken>;

/// The driver, with access to the whole model.
pub(super) struct Driver<'a> {
    pub world: &'a mut World,
    pub setup: &'a Setup,
    pub trail: &'a mut Trail,
}

impl Driver<'_> {
    fn mutated(&self, mutation: Mutation) -> bool {
        self.setup.mutation == Some(mutation)
    }

    /// Lets a caller arrive.
    pub fn join(&mut self, caller: usize) -> Checked {
        let (at, _) = self.setup.callers[caller];
        let ledger = &self.world.ledger;
        let arrival =
            Arrival { epoch: ledger.epoch, notified: self.world.replicas[at].epoch, failures: ledger.failures };
        self.enter(caller, arrival, self.mutated(Mutation::ConfirmsEveryone))
    }

    fn is_job(&self, caller: CallerId) -> bool {
        self.setup.jobs && self.setup.callers[caller as usize].1
    }

    fn timing(&self, caller: CallerId) -> Timing {
        if self.is_job(caller) {
            let detached = if self.mutated(Mutation::CancelsJobEarly) { TIMING.detached } else { JOB.detached };
            return Timing { is_job: !self.mutated(Mutation::JobNeedsCaller), detached, ..JOB };
        }

        let trust = if self.mutated(Mutation::FollowsForever) { Duration::MAX } else { TIMING.trust };
        Timing {
            trust,
            max_work: self.setup.max_work.unwrap_or(TIMING.max_work),
            hedges: self.setup.hedges,
            is_borrowed: self.setup.borrows,
            ..TIMING
        }
    }

    /// Lets a caller join the flight in the table, or start one.
    pub fn enter(&mut self, caller: usize, arrival: Arrival, rejoins: bool) -> Checked {
        let (at, strict) = self.setup.callers[caller];
        let timing = self.timing(caller as CallerId);
        let refreshes = if self.setup.is_refresher(caller) { FIRST } else { Fence::NONE };
        let replica = &mut self.world.replicas[at];
        // A flight that refreshes early is in no table.
        let mut hidden = None;
        let known = if refreshes == FIRST { &mut hidden } else { &mut replica.table };
        let is_running = known.is_some();
        let flight = *known.get_or_insert_with(|| {
            let id = replica.opened;
            replica.opened += 1;
            let holder = Holder {
                id,
                flight: Flight::new(timing),
                refreshes,
                works: Vec::new(),
                done: None,
                ran: None,
                found: None,
                noticed: None,
                announced: None,
                offer: None,
                landed: None,
                is_permitted: false,
                armed: false,
                is_cut_off: false,
                arming: None,
            };
            replica.holders.push(holder.into());
            id
        });
        let address = Address { replica: at, life: replica.life, flight };
        self.world.callers[caller] =
            Person::Waiting { at: address, joined: self.world.now, arrival, confirmation: Confirmation::None };
        let caller = caller as CallerId;
        let joins = Input::Join { caller, strict, within: Default::default(), rejoins, waited: Duration::MAX };
        let can_be_uncacheable = self.setup.outcomes.iter().any(|it| matches!(it, WorkOutcome::Uncacheable { .. }));
        if can_be_uncacheable && self.world.ledger.unshared > 1 && is_running {
            self.handle(address, Input::Uncacheable)?;
        }
        self.handle(address, if refreshes == FIRST { Input::Refresh { caller } } else { joins })?;
        let is_retry = self.setup.retries && caller as usize + 1 == self.setup.callers.len();
        if is_retry { self.handle(address, Input::Retry { caller }) } else { Ok(()) }
    }

    /// Lets a caller leave.
    pub fn leave(&mut self, caller: usize) -> Checked {
        let Person::Waiting { at, .. } = core::mem::replace(&mut self.world.callers[caller], Person::Gone) else {
            return Ok(());
        };
        if self.mutated(Mutation::LeaveCancelsWork)
            && let Some(holder) = self.world.holder(at)
        {
            holder.works.retain(|work| work.caller != caller as CallerId);
        }
        self.abandon_job(at, caller as CallerId);
        self.handle(at, Input::Leave { caller: caller as CallerId })?;

        let holder = if self.setup.borrows { self.world.holder(at) } else { None };
        let own = holder.and_then(|holder| holder.works.iter().position(|work| work.caller == caller as CallerId));
        own.map_or(Ok(()), |number| self.worked(at, number, WorkOutcome::Declined))
    }

    /// Notes the deadline of this caller's work, if that is a running job.
    fn abandon_job(&mut self, at: Address, caller: CallerId) {
        let deadline = self.world.now + JOB.detached.as_micros() as u64;
        if self.is_job(caller)
            && let Some(holder) = self.world.holder(at)
        {
            holder
                .works
                .iter_mut()
                .filter(|work| work.caller == caller)
                .for_each(|work| work.deadline = Some(deadline));
        }
    }

    /// Applies the limits of work that has just started, and checks that no job runs beside it.
    fn start_among_jobs(&mut self, at: Address, caller: CallerId) -> Checked {
        let now = local_time(self.world.now);
        let timing = self.timing(caller);
        let Some(holder) = self.world.holder(at) else { return Ok(()) };
        holder.flight.set_timing(now, timing);
        if holder.flight.is_refreshing() {
            self.abandon_job(at, caller);
        }

        let holders = self.world.replicas.iter().flat_map(|replica| &replica.holders);
        let mut others = holders.flat_map(|holder| &holder.works).filter(|work| work.caller != caller);
        Broken::unless(!others.any(|work| self.is_job(work.caller)), "I14", "work starts beside a job")
    }

    pub fn lose_patience(&mut self, caller: usize) -> Checked {
        let Person::Waiting { at, .. } = self.world.callers[caller] else { return Ok(()) };
        self.handle(at, Input::Impatient { caller: caller as CallerId })
    }

    /// Lets the work with this number announce its result, and offer it if it has a fence.
    pub fn announce(&mut self, at: Address, number: usize) -> Checked {
        let Some(holder) = self.world.holder(at) else { return Ok(()) };
        let work = &mut holder.works[number];
        work.has_announced = true;
        let value = Value { by: work.caller, epoch: work.epoch, failed_since: None };
        if holder.flight.opener().is_none() {
            holder.announced = Some(value);
        }

        let fence = holder.flight.led_under().and_then(Result::ok);
        self.world.offers.extend(fence.map(|fence| (fence, value)));
        self.handle(at, Input::Announced { caller: value.by, open: true })
    }

    /// Delivers the offer with this number.
    pub fn offered(&mut self, at: Address, number: usize) -> Checked {
        let offer = self.world.offers[number];
        let fence = if self.mutated(Mutation::TakesAnyOffer) { self.world.ledger.fence } else { offer.0 };
        let Some(holder) = self.world.holder(at) else { return Ok(()) };
        holder.offer = Some(offer);
        self.handle(at, Input::Offered(fence))
    }

    /// Ends the work with this number.
    pub fn worked(&mut self, at: Address, number: usize, outcome: WorkOutcome) -> Checked {
        let Some(holder) = self.world.holder(at) else { return Ok(()) };
        let work = holder.works.remove(number);
        let value = |failed_since| Some(Value { by: work.caller, epoch: work.epoch, failed_since });
        holder.ran = Some(work.caller);
        holder.done = match outcome {
            WorkOutcome::Value | WorkOutcome::ForWaiters => value(None),
            WorkOutcome::Failed { shareable: true } => value(work.since),
            _ => None,
        };
        let is_in_time = work.deadline.is_none_or(|deadline| self.world.now <= deadline);
        Broken::unless(is_in_time, "I14", "a job outlives its time limit")?;
        let ledger = &mut self.world.ledger;
        ledger.troubled |= outcome != WorkOutcome::Value;
        ledger.failures += u8::from(matches!(outcome, WorkOutcome::Failed { .. }));
        ledger.unshared +=
            u8::from(matches!(outcome, WorkOutcome::Uncacheable { .. } | WorkOutcome::Failed { shareable: false }));
        self.handle(at, Input::Worked(work.caller, outcome))?;
        self.release_outrun(at)
    }

    /// Lets the work that the flight no longer awaits continue outside of it. It answers its own caller.
    fn release_outrun(&mut self, at: Address) -> Checked {
        let Some(Holder { flight, works, .. }) = self.world.holder(at) else { return Ok(()) };
        let outrun = works.extract_if(.., |work| !flight.is_running(work.caller));
        let outrun: Vec<_> = outrun.map(|work| work.caller).collect();
        outrun.iter().for_each(|caller| self.world.callers[*caller as usize] = Person::Gone);
        Ok(())
    }

    /// Delivers an answer of the store.
    pub fn answered(&mut self, response: Response) -> Checked {
        let Response { to, mut input, is_given_up, failures, found } = response;
        let Some(holder) = self.world.holder(to) else { return Ok(()) };
        holder.is_cut_off |= self.setup.invalidates()
            && !matches!(input, Input::Begun(_, Err(failure)) if failure.is_refused)
            && matches!(input, Input::Begun(_, Err(_)) | Input::Renewed(.., None) | Input::Completed(_, None));
        let Input::Begun(_, begun) = &mut input else { return self.handle(to, input) };
        // The notices that arrived since the begin was sent. They reach the flight only if it leads or follows.
        let early = holder.arming.take();
        match begun {
            Ok(Begun::Follow { left, .. }) if self.setup.mutation == Some(Mutation::FollowsForever) => {
                *left = Duration::MAX;
            }
            Ok(Begun::Hit(record)) if self.setup.mutation == Some(Mutation::ServesAnyHit) => {
                record.lifetimes.fresh = Duration::MAX;
            }
            _ => {}
        }
        let hit = matches!(begun, Ok(Begun::Hit(_)));
        let lead = matches!(begun, Ok(Begun::Lead { .. }));
        holder.armed = lead || matches!(begun, Ok(Begun::Follow { .. }));
        holder.found = found;
        let early = if holder.armed { early } else { None };
        let reached = match begun {
            Ok(Begun::Follow { fence, .. }) => Confirmation::Confirmed(*fence),
            _ => Confirmation::None,
        };
        self.advance(to, Confirmation::Asked, reached);
        if let (Input::Begun(attempt, Ok(Begun::Follow { fence, .. })), true) = (input, is_given_up) {
            self.handle(to, Input::GivenUp(attempt, fence))?;
        }
        if let (Input::Begun(attempt, _), Some(count)) = (input, failures) {
            self.handle(to, Input::Failures(attempt, count))?;
        }
        self.handle(to, input)?;
        if hit && self.waiting(to).next().is_some() {
            self.trail.saw(Event::HitTooOld);
        }
        for message in early.into_iter().flatten() {
            self.deliver(to, &message)?;
        }
        Ok(())
    }

    /// Changes the confirmation of the callers of a flight.
    fn advance(&mut self, flight: Address, from: Confirmation, to: Confirmation) {
        for person in &mut self.world.callers {
            if self.setup.punctual
                && let Person::Waiting { at, confirmation, .. } = person
                && (*at, *confirmation) == (flight, from)
            {
                *confirmation = to;
            }
        }
    }

    fn waiting(&self, flight: Address) -> impl Iterator<Item = CallerId> {
        let waits = move |person: &Person| matches!(person, Person::Waiting { at, .. } if *at == flight);
        (0..).zip(&self.world.callers).filter(move |(_, person)| waits(person)).map(|(caller, _)| caller)
    }

    /// Delivers a notice to every flight of a replica that has armed a watch.
    pub fn notified(&mut self, message: &Message) -> Checked {
        for replica in 0..self.world.replicas.len() {
            let life = self.world.replicas[replica].life;
            if inbox(replica, life) != message.to {
                continue;
            }
            let mut listening = Vec::new();
            for holder in self.world.replicas[replica].holders.iter_mut().map(|holder| &mut **holder) {
                match &mut holder.arming {
                    Some(arming) => arming.push(message.clone()),
                    None if holder.armed => listening.push(Address { replica, life, flight: holder.id }),
                    None => {}
                }
            }
            for flight in listening {
                self.deliver(flight, message)?;
            }
        }
        Ok(())
    }

    fn deliver(&mut self, at: Address, message: &Message) -> Checked {
        let now = self.world.now;
        let Some(holder) = self.world.holder(at) else { return Ok(()) };
        let before = holder.found;
        let is_newest = |found: &Found| holder.noticed.is_none_or(|last| last.fence <= found.fence);
        let found = message.found.filter(is_newest);
        let notice = message.notice.map(|_| found.map(drop));
        match notice {
            Notice::Landed(fence, _) => {
                holder.found = found.or(before);
                holder.noticed = found.or(holder.noticed);
                holder.landed = Some((fence, now));
            }
            Notice::Invalidated => {
                let epoch = &mut self.world.replicas[at.replica].epoch;
                *epoch = message.epoch.max(*epoch);
            }
            Notice::Retry | Notice::Uncacheable(_) => {}
        }
        if notice == Notice::Retry && self.mutated(Mutation::DropsCallerOnRetry) {
            let dropped = self.waiting(at).next();
            if let Some(caller) = dropped {
                self.handle(at, Input::Leave { caller })?;
            }
        }
        if matches!(notice, Notice::Retry | Notice::Invalidated) && self.setup.parks {
            self.handle(at, Input::LeaderWasQueued)?;
        }
        self.handle(at, Input::Notified(notice))?;
        if let Some(holder) = self.world.holder(at) {
            holder.found = before;
        }
        Ok(())
    }

    /// Gives a permit to the queued work of a flight.
    pub fn permit(&mut self, at: Address) -> Checked {
        self.trail.saw(Event::Permitted);
        self.world.holder(at).into_iter().for_each(|holder| holder.is_permitted = true);
        self.handle(at, Input::Permitted)
    }

    pub fn park(&mut self, at: Address) -> Checked {
        self.trail.saw(Event::Parked);
        self.world.has_parked = true;
        self.handle(at, Input::Park)
    }

    /// Lets a flight find a copy for outages. How old that may be is not a matter of the flight.
    pub fn recall(&mut self, at: Address) -> Checked {
        self.trail.saw(Event::Recalled);
        let value = Value { by: BEFORE, epoch: self.world.ledger.epoch, failed_since: None };
        let now = self.world.now;
        let copy = Found { value, fence: Fence::NONE, stored: now, sent: now, fresh: true };
        self.world.holder(at).into_iter().for_each(|holder| holder.found = Some(copy));
        self.handle(at, Input::Recalled)
    }

    pub fn room_for_hedge(&mut self, at: Address) -> Checked {
        self.handle(at, Input::RoomForHedge)
    }

    pub fn store_is_back(&mut self, at: Address) -> Checked {
        self.handle(at, Input::StoreIsBack)
    }

    /// Checks a hedge that starts under this fence.
    fn check_hedge(&mut self, caller: CallerId, fence: Option<Fence>, is_here: bool) -> Checked {
        self.trail.saw(if is_here { Event::HedgedHere } else { Event::HedgedElsewhere });
        let has_retried = self.setup.retries && self.world.callers.last() != Some(&Person::Away);
        Broken::unless(
            has_retried || self.world.suffered(self.setup, &[Fault::Leave]),
            "hedge",
            "no caller has given up",
        )?;

        let replica = self.setup.callers[caller as usize].0;
        let mut callers = self.setup.callers.iter().zip(&self.world.callers);
        let has_strict =
            callers.any(|(known, person)| *known == (replica, true) && matches!(person, Person::Waiting { .. }));
        Broken::unless(!has_strict, "hedge", "work runs twice for a strict caller")?;

        let is_first = fence.is_none_or(|fence| self.world.ledger.hedged.insert(fence));
        let is_unanswered = self.world.suffered(self.setup, &[Fault::Lose, Fault::GiveUp]);
        Broken::unless(is_first || is_unanswered, "hedge", "a flight has two hedges")
    }

    /// Evicts work that runs without a caller.
    pub fn no_room(&mut self, at: Address) -> Checked {
        self.handle(at, Input::Evict)
    }

    /// Fires the timer of a flight.
    pub fn fire(&mut self, at: Address) -> Checked {
        let now = local_time(self.world.now);
        let asks = self.world.requests.0.iter().any(|request| request.from == at && !request.orphan)
            || self.world.responses.0.iter().any(|response| response.to == at);
        let may_be_late = !self.setup.prompt || self.world.suffered(self.setup, &[Fault::Oversleep]);
        if let Some(holder) = self.world.holder(at) {
            holder.is_cut_off |= asks && may_be_late && self.setup.invalidates();
            holder.flight.handle_timeout(now);
        }
        self.drain(at)
    }

    fn handle(&mut self, at: Address, input: Input) -> Checked {
        let now = local_time(self.world.now);
        if let Some(holder) = self.world.holder(at) {
            holder.flight.handle(now, input);
        }
        self.drain(at)
    }

    fn drain(&mut self, at: Address) -> Checked {
        while let Some(output) = self.world.holder(at).and_then(|holder| holder.flight.poll_output()) {
            self.execute(at, output)?;
        }
        let Some(holder) = self.world.holder(at) else { return Ok(()) };
        holder.is_permitted &= holder.flight.is_beginning();
        if holder.flight.is_over() {
            self.release_outrun(at)?;
            let replica = &mut self.world.replicas[at.replica];
            replica.table.take_if(|flight| *flight == at.flight);
            replica.holders.retain(|holder| holder.id != at.flight);
        }
        Ok(())
    }

    fn execute(&mut self, at: Address, output: Output) -> Checked {
        let epoch = self.world.ledger.epoch;
        let failures = self.world.ledger.failures;
        let now = self.world.now;
        let mutation = self.setup.mutation;
        // Each caller may then run its own work anyway.
        let is_uncacheable = self.world.ledger.unshared > failures + 1;
        let owners = self.world.slot.owners();
        let is_known = |attempt| owners.contains(&at.owner(attempt));
        let Some(holder) = self.world.holder(at) else { return Ok(()) };
        let op = match output {
            Output::Begin { attempt, followed, is_superseded, .. } => {
                (holder.armed, holder.arming, holder.found) = (false, Some(Vec::new()), None);
                let refreshes = holder.refreshes;
                self.advance(at, Confirmation::None, Confirmation::Asked);
                Op::Begin { attempt, followed, refreshes, is_superseded }
            }
            Output::Work { caller } if self.setup.limited && !core::mem::take(&mut holder.is_permitted) => {
                holder.flight.handle(local_time(now), Input::Queued { caller });
                return Ok(());
            }
            Output::Work { caller } => {
                let is_late = !holder.works.is_empty() && self.setup.max_work.is_some();
                let hedge = holder.flight.is_hedge(caller).then(|| holder.flight.led_under().and_then(Result::ok));
                let is_beside = !holder.works.is_empty();
                let is_alone = !is_beside || holder.works.len() < usize::from(failures) || is_late || hedge.is_some();
                Broken::unless(is_alone || is_uncacheable, "I7", "a flight runs several works without failures")?;
                if holder.ran.is_some() && holder.done.is_none() {
                    self.trail.saw(Event::TakenOver);
                }
                if is_late {
                    self.trail.saw(Event::Late);
                }
                if holder.flight.led_under().is_some_and(|lease| lease.is_err()) {
                    self.trail.saw(Event::Uncoordinated);
                }
                let can_fail = self.setup.outcomes.contains(&WorkOutcome::Failed { shareable: true });
                let since = (can_fail || self.setup.timed).then_some(now);
                holder.works.push(Work { caller, epoch, since, has_announced: false, deadline: None });
                (holder.done, holder.ran) = (None, None);
                if self.setup.jobs {
                    self.start_among_jobs(at, caller)?;
                }
                hedge.map(|fence| self.check_hedge(caller, fence, is_beside)).transpose()?;
                let person = self.world.callers[caller as usize];
                if let Person::Waiting { joined, .. } = person {
                    self.check_wait(joined, 2)?;
                }
                let is_confirmed = matches!(person, Person::Waiting { confirmation: Confirmation::Owed, .. });
                Broken::unless(!is_confirmed, "I12", "a confirmed follower runs its own work")?;
                let fresh = self.world.ledger.worked.insert(caller);
                return Broken::unless(fresh, "I7", "the work of one caller ran twice");
            }
            Output::Cancel => {
                let is_early = holder.works.iter().any(|work| work.deadline.is_some_and(|deadline| now < deadline));
                Broken::unless(!is_early, "I14", "a job is cancelled before its time limit")?;
                holder.works.clear();
                self.trail.saw(Event::Evicted);
                return Ok(());
            }
            Output::Release => return self.release_outrun(at),
            Output::Renew { .. } if mutation == Some(Mutation::NeverRenews) => return Ok(()),
            Output::Renew { attempt, asked } => Op::Renew { attempt, asked },
            Output::KeepFollowers { .. } | Output::HandOver { .. } if mutation == Some(Mutation::KeepsLease) => {
                return Ok(());
            }
            // It can change nothing in the store, now or later. Leaving out its way there and back saves most of the states.
            Output::KeepFollowers { attempt } | Output::HandOver { attempt, .. } if !is_known(attempt) => {
                return self.handle(at, Input::Awaited(attempt, Some(false)));
            }
            Output::GiveUp { fence } => {
                self.world.requests.push(Request { from: at, op: Op::GiveUp { fence }, orphan: true });
                return Ok(());
            }
            Output::Hedge { attempt, fence } => Op::Hedge { attempt, fence },
            Output::KeepFollowers { attempt } => Op::HandOver { attempt, result: None },
            Output::HandOver { attempt, fence } => {
                let Some(value) = holder.done else { return Err(Broken::new("value", "there is no result to send")) };
                Op::HandOver { attempt, result: Some((fence, value)) }
            }
            Output::Complete { attempt, fence, for_waiters, .. } => {
                let Some(value) = holder.done else { return Err(Broken::new("value", "there is no result to store")) };
                let lifetimes = if for_waiters { Lifetimes::default() } else { self.setup.lifetimes };
                Op::Complete { attempt, fence, lifetimes, value }
            }
            Output::GiveBack { attempt } if mutation != Some(Mutation::KeepsLease) => {
                self.trail.saw(Event::LeaseGivenBack);
                Op::Abort { attempt, reason: Reason::Abandon }
            }
            Output::GiveBack { .. } => return Ok(()),
            Output::Abort { attempt, reason } => {
                if mutation == Some(Mutation::KeepsLease) {
                    self.world.responses.push(Response {
                        to: at,
                        input: Input::Aborted(attempt, true),
                        is_given_up: false,
                        failures: None,
                        found: None,
                    });
                    return Ok(());
                }
                let hides = mutation == Some(Mutation::HidesErrors) && matches!(reason, Reason::Uncacheable(_));
                Op::Abort { attempt, reason: if hides { Reason::Retry } else { reason } }
            }
            Output::Answer { mut callers, answer } => {
                if answer == CallerAnswer::NotShared && mutation == Some(Mutation::BlamesFollower) {
                    callers.extend(self.waiting(at).filter(|other| !callers.contains(other)).collect::<Vec<_>>());
                }
                if let (CallerAnswer::NotShared, [by], Some(Mutation::SharesFirstFailure)) =
                    (answer, &callers[..], mutation)
                {
                    let value = CallerAnswer::Value(Origin::Computed(*by));
                    let others: Vec<_> = self.waiting(at).filter(|other| other != by).collect();
                    others.into_iter().try_for_each(|other| self.answer(at, other, value))?;
                }
                if matches!(answer, CallerAnswer::Value(Origin::Computed(by)) if !callers.contains(&by)) {
                    self.trail.saw(Event::Outlived);
                }
                if mutation == Some(Mutation::AnswersTwice) {
                    callers.extend(callers.first().copied());
                }
                return callers.into_iter().try_for_each(|caller| self.answer(at, caller, answer));
            }
            Output::LeaveTable => {
                self.trail.saw(Event::LeftTable);
                if mutation != Some(Mutation::StaysInTable) {
                    self.world.replicas[at.replica].table.take_if(|flight| *flight == at.flight);
                }
                return Ok(());
            }
        };
        self.world.requests.push(Request { from: at, op, orphan: false });
        Ok(())
    }
}
