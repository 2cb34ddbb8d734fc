//! The possible actions, and their effects.

use super::{
    contender::Driver,
    event::{Event, Trail},
    node::{passes_on, process},
    world::{
        Fault, GrantSource, LONG, Message, Op, PendingRequest, Phase, Request, SHORT, STATE_RETENTION, Setup, TICK,
        World,
    },
};
use crate::{
    explore::{Broken, Model},
    protocol::{
        lock::{Acquire, Acquired},
        quorum::{QuorumResult, QuorumVotes, Vote},
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Start(usize),
    Extend(usize),
    Shorten(usize),
    Release(usize),
    /// Stops waiting.
    Leave(usize),
    /// A request arrives, and its answer at the same time.
    Deliver(usize),
    Lose(usize),
    /// A request is not sent, and its sender knows it.
    RefuseToSend(usize),
    DeliverAndLoseReply(usize),
    DeliverAndDelayReply(usize),
    /// A request arrives, and will arrive once more.
    DeliverAndRepeat(usize),
    /// A release arrives while the inboxes of all waiting contenders are unreachable.
    DeliverWhileUnreachable(usize),
    ReceiveReply(usize),
    /// The message of a grant arrives.
    ReceiveGrant(usize),
    LoseGrant(usize),
    /// The message of a grant arrives, and will arrive once more.
    ReceiveAndRepeatGrant(usize),
    GiveUp(usize, usize, u64),
    Crash(usize),
    StepBack(usize),
    /// Time passes, faster for one node. All requests in flight become late.
    Tick {
        fast: Option<usize>,
    },
}

impl Model for World {
    type Setup = Setup;
    type Action = Action;
    type Event = Event;
    const END: &'static str = "L6";

    fn actions(&self, setup: &Setup) -> Vec<Action> {
        actions(self, setup)
    }

    fn step(&mut self, setup: &Setup, trail: &mut Trail, action: Action) -> Result<(), Broken> {
        act(self, setup, trail, action)?;
        (0..2).try_for_each(|who| Driver { world: self, setup, trail, who }.notice_end())?;
        Broken::unless(self.holders().count() < 2, "L1", "two contenders hold the lock")
    }

    fn rests(&self, setup: &Setup, next: &[Action]) -> Result<(), Broken> {
        if next.is_empty() { ended(self, setup) } else { Ok(()) }
    }
}

fn actions(world: &World, setup: &Setup) -> Vec<Action> {
    let mut actions = Vec::new();
    let may = |fault| world.budget(setup, fault) > 0;
    for (number, request) in world.requests.0.iter().enumerate().filter(|(_, request)| is_next(world, request)) {
        actions.push(Action::Deliver(number));
        actions.extend(may(Fault::Lose).then_some(Action::Lose(number)));
        let is_attempt = matches!(request.op, Op::Acquire { .. }) && !request.late;
        actions.extend((is_attempt && may(Fault::Unsent)).then_some(Action::RefuseToSend(number)));
        if passes_on(world, request) {
            let is_gone = world.contenders.iter().any(|contender| contender.phase == Phase::Crashed);
            actions.extend((is_gone || may(Fault::Unreachable)).then_some(Action::DeliverWhileUnreachable(number)));
        }
        if request.repeated {
            continue;
        }
        actions.extend(may(Fault::Repeat).then_some(Action::DeliverAndRepeat(number)));
        if !matches!(request.op, Op::Release { .. }) {
            actions.extend(may(Fault::LoseReply).then_some(Action::DeliverAndLoseReply(number)));
            actions.extend(may(Fault::LateReply).then_some(Action::DeliverAndDelayReply(number)));
        }
    }
    actions.extend((0..world.replies.0.len()).map(Action::ReceiveReply));
    for (number, message) in world.messages.0.iter().enumerate() {
        // Messages wait for the end of an attempt.
        if !matches!(world.contenders[message.to].phase, Phase::Acquiring(_)) {
            actions.push(Action::ReceiveGrant(number));
            actions.extend(may(Fault::Repeat).then_some(Action::ReceiveAndRepeatGrant(number)));
        }
        actions.extend(may(Fault::Lose).then_some(Action::LoseGrant(number)));
    }
    for (who, contender) in world.contenders.iter().enumerate() {
        let may_start = contender.attempts > 0 && world.ticks < setup.horizon;
        let request = match contender.phase {
            Phase::Idle => {
                actions.extend(may_start.then_some(Action::Start(who)));
                None
            }
            Phase::Waiting(_) => {
                actions.extend(may_start.then_some(Action::Start(who)));
                actions.push(Action::Leave(who));
                None
            }
            Phase::Acquiring(request) => {
                actions.extend((setup.waits && setup.cancels).then_some(Action::Leave(who)));
                Some(request)
            }
            Phase::Holding(holding) => {
                let may = holding.request.is_none() && holding.validity.is_valid(world.now());
                actions.push(Action::Release(who));
                actions.extend((may && contender.extensions > 0).then_some(Action::Extend(who)));
                actions.extend((may && contender.shortenings > 0).then_some(Action::Shorten(who)));
                holding.request
            }
            Phase::Crashed => continue,
        };
        if let Some(request) = request {
            let hopeless = |node: &usize| is_open(&request, *node) && !is_on_its_way(world, who, &request, *node);
            let given_up = (0..setup.nodes.len()).filter(hopeless);
            actions.extend(given_up.map(|node| Action::GiveUp(who, node, request.seq)));
        }
        actions.extend((may(Fault::Crash) && contender.phase != Phase::Idle).then_some(Action::Crash(who)));
    }
    if may(Fault::StepBack) {
        actions.extend((0..setup.nodes.len()).map(Action::StepBack));
    }
    let mut in_time = world.requests.0.iter().filter(|request| !request.late);
    let waits = in_time.clone().any(|request| setup.prompt[request.from])
        || in_time.by_ref().count() > world.budget(setup, Fault::Late).into();
    // Time before the first request has no effect.
    let has_begun = world.contenders.iter().any(|contender| contender.seq > 0);
    if has_begun && !waits && world.ticks < setup.horizon {
        actions.push(Action::Tick { fast: None });
        if may(Fault::Fast) {
            actions.extend((0..setup.nodes.len()).map(|node| Action::Tick { fast: Some(node) }));
        }
    }
    actions
}

/// A connection keeps the order of its requests. Late requests of a replaced connection arrive at any time.
fn is_next(world: &World, request: &Request) -> bool {
    let order = |request: &Request| (request.seq, matches!(request.op, Op::Release { .. }));
    let is_before = |other: &Request| {
        !other.late && (other.from, other.node) == (request.from, request.node) && order(other) < order(request)
    };
    request.late || !world.requests.0.iter().any(is_before)
}

fn is_open(request: &PendingRequest, node: usize) -> bool {
    request.open & 1 << node != 0
}

fn is_on_its_way(world: &World, who: usize, request: &PendingRequest, node: usize) -> bool {
    let requests = world.requests.0.iter().filter(|request| !request.late);
    requests.map(|request| (request.from, request.node, request.seq)).any(|sent| sent == (who, node, request.seq))
}

fn act(world: &mut World, setup: &Setup, trail: &mut Trail, action: Action) -> Result<(), Broken> {
    let reply = match action {
        Action::Deliver(number) | Action::DeliverAndLoseReply(number) | Action::DeliverAndDelayReply(number) => {
            let request = world.requests.0.remove(number);
            let reply = process(world, setup, trail, request, false)?;
            if request.repeated { None } else { reply }
        }
        Action::DeliverWhileUnreachable(number) => {
            let request = world.requests.0.remove(number);
            trail.saw(Event::Skipped);
            process(world, setup, trail, request, true)?
        }
        Action::DeliverAndRepeat(number) => {
            let request = world.requests.0.remove(number);
            world.spend(setup, Fault::Repeat, 1);
            trail.saw(Event::Repeated);
            world.requests.push(Request { late: true, repeated: true, ..request });
            process(world, setup, trail, request, false)?
        }
        Action::ReceiveReply(number) => Some(world.replies.0.remove(number)),
        _ => None,
    };
    let who = match action {
        Action::Start(who) | Action::Extend(who) | Action::Shorten(who) | Action::Release(who) => who,
        Action::Leave(who) | Action::GiveUp(who, ..) => who,
        Action::ReceiveGrant(number) | Action::ReceiveAndRepeatGrant(number) => world.messages.0[number].to,
        Action::RefuseToSend(number) => world.requests.0[number].from,
        _ => reply.map_or(0, |reply| reply.to),
    };
    let mut driver = Driver { world, setup, trail, who };
    match action {
        Action::Start(_) => driver.start(),
        Action::Extend(_) => driver.extend(LONG),
        Action::Shorten(_) => driver.extend(SHORT),
        Action::Release(_) => driver.release(),
        Action::Leave(_) => driver.leave(),
        Action::ReceiveGrant(number) => {
            let message = driver.world.messages.0.remove(number);
            driver.receive_grant(message)?;
        }
        Action::ReceiveAndRepeatGrant(number) => {
            let message = driver.world.messages.0[number];
            driver.world.spend(setup, Fault::Repeat, 1);
            driver.trail.saw(Event::Repeated);
            driver.receive_grant(message)?;
        }
        Action::LoseGrant(number) => {
            world.spend(setup, Fault::Lose, 1);
            let Message { to, node, grant } = world.messages.0.remove(number);
            if world.checker.newest[node][to] == grant.seq {
                world.checker.source[node] = GrantSource::LostMessage;
            }
        }
        // The inbox of a crashed contender is unreachable without a further fault.
        Action::DeliverWhileUnreachable(_) => {
            if world.contenders.iter().all(|contender| contender.phase != Phase::Crashed) {
                world.spend(setup, Fault::Unreachable, 1);
            }
        }
        Action::GiveUp(_, node, seq) => driver.give_up(node, seq)?,
        Action::Deliver(_) | Action::DeliverAndRepeat(_) | Action::ReceiveReply(_) => {
            if let Some(reply) = reply {
                driver.receive(reply)?;
            }
        }
        Action::Lose(number) => {
            world.spend(setup, Fault::Lose, 1);
            world.requests.0.remove(number);
        }
        Action::RefuseToSend(number) => {
            let Request { node, seq, .. } = driver.world.requests.0.remove(number);
            driver.world.spend(setup, Fault::Unsent, 1);
            driver.unsent(node, seq)?;
        }
        Action::DeliverAndLoseReply(_) => world.spend(setup, Fault::LoseReply, 1),
        Action::DeliverAndDelayReply(_) => {
            world.spend(setup, Fault::LateReply, 1);
            if let Some(reply) = reply {
                world.replies.push(reply);
            }
        }
        Action::Crash(who) => {
            world.spend(setup, Fault::Crash, 1);
            world.contenders[who].phase = Phase::Crashed;
            world.replies.0.retain(|reply| reply.to != who);
            world.messages.0.retain(|message| message.to != who);
        }
        Action::StepBack(node) => {
            world.spend(setup, Fault::StepBack, 1);
            world.nodes[node].now = world.nodes[node].now.before(4 * TICK);
        }
        Action::Tick { fast } => tick(world, setup, fast),
    }
    Ok(())
}

fn tick(world: &mut World, setup: &Setup, fast: Option<usize>) {
    for mut request in std::mem::take(&mut world.requests.0) {
        if !request.late {
            world.spend(setup, Fault::Late, 1);
            request.late = true;
        }
        world.requests.push(request);
    }
    if fast.is_some() {
        world.spend(setup, Fault::Fast, 1);
    }
    world.ticks += 1;
    for (number, node) in world.nodes.iter_mut().enumerate() {
        node.now = node.now.after(if fast == Some(number) { 2 * TICK } else { TICK });
        node.lock.expire(node.now);
    }
}

/// Checks the final state: nothing is left, or it expires.
fn ended(world: &World, setup: &Setup) -> Result<(), Broken> {
    let at_rest = |phase| matches!(phase, Phase::Idle | Phase::Crashed);
    Broken::unless(world.contenders.iter().all(|contender| at_rest(contender.phase)), "L6", "a contender is stuck")?;
    let mut votes = QuorumVotes::new(setup.nodes.len());
    for mut node in world.nodes.iter().cloned() {
        let is_held = node.lock.inspect(node.now).is_some();
        Broken::unless(
            !is_held || !world.is_free_of_faults(setup),
            "L6",
            "the lock is not free although nothing went wrong",
        )?;
        // Includes a lease that was granted before the clock stepped back.
        let later = node.now.after(LONG.ttl + 4 * TICK);
        let third =
            Acquire { token: 2, seq: 1, ttl: LONG.ttl, waiter: None, single_node: false, retention: STATE_RETENTION };
        let granted = matches!(node.lock.clone().acquire(later, third), Acquired::Granted(_));
        votes.count(if granted { Vote::Yes } else { Vote::No });
        node.lock.expire(later.after(STATE_RETENTION));
        Broken::unless(node.lock.is_empty(), "L6", "state never expires")?;
    }
    Broken::unless(votes.result() == Some(QuorumResult::Reached), "L6", "the lock cannot be acquired any more")
}
