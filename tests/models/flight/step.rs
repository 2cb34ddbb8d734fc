//! The possible steps of the model, and their effects.

use super::{
    driver::Driver,
    event::{Event, Trail},
    store,
    world::{Address, Fault, LOCAL_OFFSET, Message, Op, Person, Request, Response, S, Setup, Work, World, inbox},
};
use crate::{
    explore::{Broken, Model},
    protocol::{
        flight::{Input, Unanswered, WorkOutcome},
        lease::Notice,
    },
};

/// The time in seconds after the horizon within which everything must end.
const PATIENCE: u64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Join(usize),
    Work(Address, usize, WorkOutcome),
    /// The work with this number announces its result.
    Announce(Address, usize),
    /// A flight receives the offer with this number.
    Offer(Address, usize),
    /// The queued work of a flight receives a permit.
    Permit(Address),
    /// It gives up its lease.
    Park(Address),
    /// A flight without a store finds a copy for outages.
    Recall(Address),
    /// There is room for the hedge that a flight wants.
    Hedge(Address),
    /// A replica finds the store available again, rightly or not.
    StoreIsBack(Address),
    Fire(Address),
    /// The store receives the request with this number.
    Execute(usize),
    /// A replica receives the answer with this number.
    Answer(usize),
    /// A replica receives the notice with this number.
    Notify(usize),
    /// Time passes until this point.
    Wait(u64),
    /// A fault of the request, notice, replica or caller with this number.
    Fault(Fault, usize),
    NoRoom(Address),
}

impl Action {
    /// Returns whether the action is certain to happen: not a fault, a new caller, or an offer, which can be lost.
    fn is_progress(self) -> bool {
        !matches!(
            self,
            Self::Join(_)
                | Self::Offer(..)
                | Self::Recall(_)
                | Self::Hedge(_)
                | Self::StoreIsBack(_)
                | Self::Fault(..)
                | Self::NoRoom(_)
        )
    }
}

impl Model for World {
    type Setup = Setup;
    type Action = Action;
    type Event = Event;
    const END: &'static str = "I4";

    fn actions(&self, setup: &Setup) -> Vec<Action> {
        actions(self, setup)
    }

    fn step(&mut self, setup: &Setup, trail: &mut Trail, action: Action) -> Result<(), Broken> {
        step(self, setup, trail, action)
    }

    /// Without further progress, every caller has an answer and every flight is over.
    fn rests(&self, setup: &Setup, next: &[Action]) -> Result<(), Broken> {
        Broken::unless(self.now < (setup.horizon + PATIENCE) * S, "I4", "the model does not end")?;
        if next.iter().any(|action| action.is_progress()) {
            return Ok(());
        }
        let waits = self.callers.iter().any(|person| matches!(person, Person::Waiting { .. }));
        Broken::unless(!waits, "I4", "a caller waits forever")?;
        let flies = self.replicas.iter().any(|replica| !replica.holders.is_empty());
        Broken::unless(!flies, "I4", "a flight is never over")
    }
}

fn actions(world: &World, setup: &Setup) -> Vec<Action> {
    let mut actions = Vec::new();
    let late = world.past_horizon(setup);
    let flights = || {
        world.replicas.iter().enumerate().flat_map(|(replica, side)| {
            let address = move |flight| Address { replica, life: side.life, flight };
            side.holders.iter().map(move |holder| (address(holder.id), holder))
        })
    };
    let end_of = |work: &Work| if setup.timed { work.since.map(|since| since + S) } else { None };
    for (at, holder) in flights() {
        for (number, _) in
            holder.works.iter().enumerate().filter(|(_, work)| end_of(work).is_none_or(|end| end <= world.now))
        {
            actions.extend(setup.outcomes.iter().map(|outcome| Action::Work(at, number, *outcome)));
        }
    }
    for (at, holder) in flights().filter(|(_, holder)| holder.flight.next_queued().is_some()) {
        actions.push(Action::Permit(at));
        actions.extend((setup.parks && !world.has_parked && holder.flight.can_park()).then_some(Action::Park(at)));
        actions.extend((holder.flight.is_cut_off() && holder.flight.is_all_queued()).then_some(Action::Recall(at)));
    }
    actions.extend((0..world.requests.0.len()).map(Action::Execute));
    actions.extend((0..world.responses.0.len()).map(Action::Answer));
    // A punctual connection also keeps the order: an invalidation comes before the result of the flight that it has superseded.
    let overtakes = |message: &Message| {
        let is_before = |other: &Message| other.to == message.to && other.notice == Notice::Invalidated;
        setup.punctual && message.notice != Notice::Invalidated && world.messages.0.iter().any(is_before)
    };
    let deliverable = world.messages.0.iter().enumerate().filter(|(_, message)| !overtakes(message));
    actions.extend(deliverable.map(|(number, _)| Action::Notify(number)));
    let busy = !actions.is_empty();
    if setup.streams {
        for (at, holder) in flights() {
            // One offer is enough: later flights are the newer ones that it must not be taken for.
            let silent =
                holder.works.iter().enumerate().filter(|(_, work)| !work.has_announced && world.offers.is_empty());
            actions.extend(silent.map(|(number, _)| Action::Announce(at, number)));
            let is_new = |fence| holder.works.is_empty() && holder.offer.is_none_or(|(known, _)| known < fence);
            let offers = world.offers.iter().enumerate().filter(|(_, (fence, _))| is_new(*fence));
            actions.extend(offers.map(|(number, _)| Action::Offer(at, number)));
        }
    }
    actions.extend(flights().filter(|(_, holder)| holder.flight.wants_hedge()).map(|(at, _)| Action::Hedge(at)));
    actions.extend(
        flights().filter(|(_, holder)| holder.flight.may_hang_without_store()).map(|(at, _)| Action::StoreIsBack(at)),
    );
    let due = |timer: u64| timer <= world.now;
    let timers = flights().filter_map(|(at, holder)| {
        let timer = holder.flight.poll_timeout()?.as_micros() - LOCAL_OFFSET;
        (timer < 1000 * S).then_some((at, timer))
    });
    let timers: Vec<_> = timers.collect();
    actions.extend(timers.iter().filter(|(_, timer)| due(*timer)).map(|(at, _)| Action::Fire(*at)));
    if !late {
        actions.extend(arrivals(world, setup).map(Action::Join));
    }
    let expected = world.requests.0.iter().any(|request| !request.orphan) || !world.responses.0.is_empty();
    let expected = expected || setup.punctual && !world.messages.0.is_empty();
    let waits = if late { !busy } else { !(setup.prompt && expected) };
    let lively = flights().next().is_some() || (!late && arrivals(world, setup).next().is_some());
    let overdue = timers.iter().any(|(_, timer)| due(*timer));
    let ends = || flights().flat_map(|(_, holder)| &holder.works).filter_map(end_of);
    let waits = waits && !ends().any(due);
    let next =
        waits.then(|| next_instant(world, setup, timers.iter().map(|(_, timer)| *timer).chain(ends()))).flatten();
    if let Some(next) = next
        && lively
        && !overdue
    {
        actions.push(Action::Wait(next));
    }
    if !late {
        for ((kinds, _), left) in setup.faults.iter().zip(&world.faults) {
            if *left > 0 {
                kinds.iter().for_each(|kind| faults(world, *kind, overdue && next.is_some(), &mut actions));
            }
        }
    }
    actions
}

/// Returns the callers that may join. Equal callers join in order.
fn arrivals<'a>(world: &'a World, setup: &'a Setup) -> impl Iterator<Item = usize> + 'a {
    let away = move |caller: &usize| world.callers[*caller] == Person::Away;
    (0..setup.callers.len()).filter(away).filter(move |caller| {
        let twin = (0..*caller).rfind(|other| setup.callers[*other] == setup.callers[*caller]);
        twin.is_none_or(|twin| world.callers[twin] != Person::Away)
    })
}

/// Returns the next point at which the state can change.
fn next_instant(world: &World, setup: &Setup, timers: impl Iterator<Item = u64>) -> Option<u64> {
    let record = world.payload.into_iter().flat_map(|(found, lifetimes)| {
        let ends = [lifetimes.fresh, lifetimes.fresh + lifetimes.stale, lifetimes.total()];
        ends.map(|end| found.stored + end.as_micros() as u64)
    });
    let beat = setup.beat * S;
    let beats = (!world.past_horizon(setup)).then_some(world.now / beat * beat + beat);
    let store = world.ledger.lease.map(|lease| lease.until).into_iter().chain([world.ledger.uncacheable_until]);
    timers.chain(record).chain(beats).chain(store).filter(|at| *at > world.now).min()
}

fn faults(world: &World, kind: Fault, overdue: bool, actions: &mut Vec<Action>) {
    let fault = |number| Action::Fault(kind, number);
    match kind {
        Fault::Refuse | Fault::Lose | Fault::GiveUp => {
            let requests = world.requests.0.iter().enumerate().filter(|(_, request)| !request.orphan);
            actions.extend(requests.map(|(number, _)| fault(number)));
        }
        Fault::Full => {
            let is_begin = |request: &Request| !request.orphan && matches!(request.op, Op::Begin { .. });
            let begins = world.requests.0.iter().enumerate().filter(|(_, request)| is_begin(request));
            actions.extend(begins.map(|(number, _)| fault(number)));
        }
        Fault::LoseNotice | Fault::CopyNotice => actions.extend((0..world.messages.0.len()).map(fault)),
        Fault::Crash => {
            let living = (0..2).filter(|at| !world.replicas[*at].holders.is_empty());
            actions.extend(living.map(fault));
        }
        Fault::Oversleep => actions.extend(overdue.then(|| fault(0))),
        Fault::EvictState | Fault::EvictRecord | Fault::Flush | Fault::Invalidate => {
            actions.extend((!world.slot.is_empty()).then(|| fault(0)));
        }
        Fault::Leave | Fault::LosePatience => {
            let waiting = |caller: &usize| matches!(world.callers[*caller], Person::Waiting { .. });
            actions.extend((0..world.callers.len()).filter(waiting).map(fault));
        }
        Fault::FollowerLosesPatience => {
            let follows = |caller: &usize| {
                let Person::Waiting { at, .. } = world.callers[*caller] else { return false };
                let mut holders = world.replicas[at.replica].holders.iter();
                holders.any(|holder| holder.id == at.flight && holder.flight.follows_since().is_some())
            };
            actions.extend((0..world.callers.len()).filter(follows).map(fault));
        }
        Fault::NoRoom => {
            for (replica, side) in world.replicas.iter().enumerate() {
                let detached = side.holders.iter().filter(|holder| holder.flight.is_detached());
                let address = |flight| Address { replica, life: side.life, flight };
                actions.extend(detached.map(|holder| Action::NoRoom(address(holder.id))));
            }
        }
    }
}

/// Executes an action.
fn step(world: &mut World, setup: &Setup, trail: &mut Trail, action: Action) -> Result<(), Broken> {
    match action {
        Action::Execute(number) => {
            let request = world.requests.0.remove(number);
            return store::execute(world, setup, trail, request);
        }
        Action::Wait(until) => {
            world.now = until;
            return Ok(());
        }
        Action::Fault(kind, number) => {
            spend(world, setup, kind);
            if !matches!(kind, Fault::Leave | Fault::LosePatience | Fault::FollowerLosesPatience) {
                return suffer(world, setup, kind, number);
            }
        }
        Action::NoRoom(_) => spend(world, setup, Fault::NoRoom),
        _ => {}
    }
    let mut driver = Driver { world, setup, trail };
    match action {
        Action::Join(caller) => driver.join(caller),
        Action::Work(at, number, outcome) => driver.worked(at, number, outcome),
        Action::Announce(at, number) => driver.announce(at, number),
        Action::Hedge(at) => driver.room_for_hedge(at),
        Action::StoreIsBack(at) => driver.store_is_back(at),
        Action::Offer(at, number) => driver.offered(at, number),
        Action::Permit(at) => driver.permit(at),
        Action::Park(at) => driver.park(at),
        Action::Recall(at) => driver.recall(at),
        Action::Fire(at) => driver.fire(at),
        Action::Answer(number) => {
            let response = driver.world.responses.0.remove(number);
            driver.answered(response)
        }
        Action::Notify(number) => {
            let message = driver.world.messages.0.remove(number);
            driver.notified(&message)
        }
        Action::Fault(Fault::LosePatience | Fault::FollowerLosesPatience, caller) => driver.lose_patience(caller),
        Action::Fault(_, caller) => driver.leave(caller),
        Action::NoRoom(at) => driver.no_room(at),
        Action::Execute(_) | Action::Wait(_) => Ok(()),
    }
}

fn spend(world: &mut World, setup: &Setup, kind: Fault) {
    let groups = setup.faults.iter().zip(&mut world.faults);
    if let Some((_, left)) = groups.into_iter().find(|((kinds, _), left)| kinds.contains(&kind) && **left > 0) {
        *left -= 1;
    }
}

fn suffer(world: &mut World, setup: &Setup, kind: Fault, number: usize) -> Result<(), Broken> {
    match kind {
        Fault::Refuse | Fault::Full | Fault::Lose => {
            let request = world.requests.0.remove(number);
            world.responses.push(no_answer(&request, kind));
        }
        Fault::GiveUp => {
            let request = world.requests.0.remove(number);
            world.responses.push(no_answer(&request, kind));
            world.requests.push(Request { orphan: true, ..request });
        }
        Fault::LoseNotice => {
            world.messages.0.remove(number);
        }
        Fault::CopyNotice => {
            let copy: Message = world.messages.0[number].clone();
            world.messages.push(copy);
        }
        Fault::Crash => crash(world, number),
        Fault::Oversleep => {
            let next = next_instant(world, setup, core::iter::empty());
            world.now = next.unwrap_or(world.now + setup.beat * S);
        }
        Fault::EvictState => store::evict(world, true, false),
        Fault::EvictRecord => store::evict(world, false, true),
        Fault::Flush => store::evict(world, true, true),
        Fault::Invalidate => return store::invalidate(world, setup),
        Fault::Leave | Fault::LosePatience | Fault::FollowerLosesPatience | Fault::NoRoom => {}
    }
    Ok(())
}

/// Returns the input of a flight whose request has no answer.
fn no_answer(request: &Request, fault: Fault) -> Response {
    let may_have_run = matches!(fault, Fault::Lose | Fault::GiveUp);
    let input = match request.op {
        Op::Begin { attempt, .. } => {
            Input::Begun(attempt, Err(Unanswered { may_have_run, is_refused: fault == Fault::Full, obstacle: None }))
        }
        Op::Renew { attempt, asked } => Input::Renewed(attempt, asked, None),
        Op::HandOver { attempt, .. } => Input::Awaited(attempt, None),
        Op::Complete { attempt, .. } => Input::Completed(attempt, None),
        Op::Abort { attempt, .. } => Input::Aborted(attempt, false),
        Op::Hedge { attempt, .. } => Input::Hedged(attempt, None),
        Op::GiveUp { .. } => unreachable!("no flight waits for its answer"),
    };
    Response { to: request.from, input, is_given_up: false, failures: None, found: None }
}

/// Removes the state of a replica. Its requests stay in the network.
fn crash(world: &mut World, number: usize) {
    let replica = &mut world.replicas[number];
    let dead = inbox(number, replica.life);
    replica.life += 1;
    (replica.opened, replica.table, replica.epoch) = (0, None, 0);
    replica.holders.clear();
    world.messages.0.retain(|message| message.to != dead);
    world.responses.0.retain(|response| response.to.inbox() != dead);
    for request in core::mem::take(&mut world.requests.0) {
        let orphan = request.orphan || request.from.inbox() == dead;
        world.requests.push(Request { orphan, ..request });
    }
    for person in &mut world.callers {
        if matches!(person, Person::Waiting { at, .. } if at.inbox() == dead) {
            *person = Person::Gone;
        }
    }
}
