//! The effect of a request on a node, and the check that it harms no holder.

use super::{
    event::{Event, Trail},
    mutation::Mutation,
    world::{CheckerState, GrantSource, LONG, Message, Node, Op, Reply, Request, STATE_RETENTION, Setup, World, owner},
};
use crate::{
    explore::Broken,
    protocol::{
        lease::Fence,
        lock::{Acquire, Acquired, CurrentHolder, Extended, Grant, Lock, Release},
        quorum::Vote,
        time::{Instant, Store},
    },
};

/// If `unreachable`, the inboxes of all waiting contenders are unreachable.
pub(super) fn process(
    world: &mut World,
    setup: &Setup,
    trail: &mut Trail,
    request: Request,
    unreachable: bool,
) -> Result<Option<Reply>, Broken> {
    let Request { from, node, seq, op, .. } = request;
    let Node { lock, now } = &mut world.nodes[node];
    let before = lock.inspect(*now);
    let Executed { vote, fence, grant } = execute(lock, *now, setup, request, unreachable);
    let after = lock.inspect(*now);

    let CheckerState { newest, source, .. } = &mut *world.checker;
    let newest = &mut newest[node];
    let source = &mut source[node];
    let was_own = is_of(before.as_ref(), from);
    let is_own = is_of(after.as_ref(), from);
    check_holder(before.as_ref(), after.as_ref(), request, newest[from])?;
    if was_own && seq < newest[from] {
        trail.saw(Event::LateRequest);
    }
    match (op, vote) {
        (Op::Acquire { .. }, Vote::Yes) if was_own && *source == GrantSource::LostMessage => {
            trail.saw(Event::FoundByNextAttempt);
        }
        (Op::Acquire { .. }, Vote::Yes) if was_own => trail.saw(Event::GrantedAgain),
        (Op::Release { undo: true, .. }, _) if was_own && !is_own && *source != GrantSource::Request => {
            trail.saw(Event::ReleasedByLeaving);
        }
        _ => {}
    }
    newest[from] = match vote {
        _ if !is_own => 0,
        // The fence request has no `seq`.
        Vote::Yes if matches!(op, Op::Raise(_)) => newest[from],
        Vote::Yes if was_own => seq.max(newest[from]),
        Vote::Yes => seq,
        Vote::No | Vote::Unknown => newest[from],
    };
    if was_own != is_own || after.is_none() {
        *source = GrantSource::Request;
    }
    if let Some(grant) = grant {
        let to = owner(grant.ticket);
        (newest[to], *source) = (grant.seq, GrantSource::Message);
        let fence = match before {
            Some(before) if setup.mutation == Some(Mutation::GrantsUnderOldFence) => before.fence,
            _ => grant.fence,
        };
        let grant = Grant { fence, ..grant };
        world.messages.push(Message { to, node, grant });
    }
    let reply = Reply { to: from, node, seq, op, vote, fence };
    Ok((!matches!(op, Op::Release { .. })).then_some(reply))
}

fn is_of(seen: Option<&CurrentHolder<usize>>, who: usize) -> bool {
    seen.is_some_and(|seen| seen.token == who)
}

/// The answer of a node, and the message to the next holder.
struct Executed {
    vote: Vote,
    fence: Fence,
    grant: Option<Grant>,
}

/// Returns whether the request passes the lock to a waiting contender.
pub(super) fn passes_on(world: &World, request: &Request) -> bool {
    let Node { mut lock, now } = world.nodes[request.node].clone();
    let Request { from: token, seq, op: Op::Release { undo, ticket }, .. } = *request else { return false };
    lock.release(now, &Release { token, seq, undo, ticket }, |_| true).1.is_some()
}

fn execute(
    lock: &mut Lock<usize>,
    now: Instant<Store>,
    setup: &Setup,
    request: Request,
    unreachable: bool,
) -> Executed {
    let Request { from, seq, op, .. } = request;
    let is = |mutation| setup.mutation == Some(mutation);
    let single_node = setup.nodes.len() == 1 && !is(Mutation::NoFloor);
    let holder = lock.inspect(now).map(|seen| seen.token);
    let ask = |waiter| Acquire { token: from, seq, ttl: LONG.ttl, waiter, single_node, retention: STATE_RETENTION };
    let mut grant = None;
    let (vote, fence) = match op {
        Op::Acquire { waiter } => {
            let taken = holder
                .filter(|holder| is(Mutation::GrantsWhileLeased) || is(Mutation::AcquireIgnoresSeq) && *holder == from);
            if let Some(token) = taken {
                lock.release(now, &Release { token, seq: u64::MAX, undo: false, ticket: None }, |_| false);
            }
            match lock.acquire(now, ask(waiter)) {
                Acquired::Granted(fence) => (Vote::Yes, fence),
                Acquired::Taken(_) => (Vote::No, Fence::NONE),
            }
        }
        Op::Extend(ttl) => {
            let counts = (!is(Mutation::ExtendIgnoresSeq)).then_some(seq);
            match lock.extend(now, &from, counts, ttl, STATE_RETENTION) {
                Extended::Held(fence, last) if last <= seq => (Vote::Yes, fence),
                // A newer request arrived earlier, so this one had no effect.
                Extended::Held(fence, _) => (Vote::Unknown, fence),
                Extended::Gone if is(Mutation::ExtendRevives) => {
                    lock.acquire(now, ask(None));
                    (Vote::Yes, Fence::NONE)
                }
                Extended::Gone | Extended::Taken => (Vote::No, Fence::NONE),
            }
        }
        Op::Raise(fence) => {
            let token = if is(Mutation::RaiseByAnyone) { holder.unwrap_or(from) } else { from };
            let raised = is(Mutation::NoFloor) || lock.raise(now, &token, fence, STATE_RETENTION);
            (if raised { Vote::Yes } else { Vote::No }, fence)
        }
        Op::Release { undo, ticket } => {
            let token = if is(Mutation::ReleaseByAnyone) { holder.unwrap_or(from) } else { from };
            let seq = if is(Mutation::ReleaseIgnoresSeq) { u64::MAX } else { seq };
            let ticket = if is(Mutation::ReleaseKeepsTicket) { None } else { ticket };
            let (_, message) = lock.release(now, &Release { token, seq, undo, ticket }, |_| !unreachable);
            grant = message.map(|(_, grant)| grant);
            (Vote::Yes, Fence::NONE)
        }
    };
    Executed { vote, fence, grant }
}

/// Checks that the holder keeps its lease unless it sent a new request itself, and that a free lock is only taken by an
/// acquisition.
fn check_holder(
    before: Option<&CurrentHolder<usize>>,
    after: Option<&CurrentHolder<usize>>,
    request: Request,
    newest: u64,
) -> Result<(), Broken> {
    let acquires = matches!(request.op, Op::Acquire { .. });
    let Some(before) = before else {
        return Broken::unless(after.is_none() || acquires, "L5", "a free lock was held again without an acquisition");
    };
    let is_less = after.is_none_or(|after| after.token != before.token || after.left < before.left);
    let is_foreign = before.token != request.from;
    Broken::unless(!is_less || !is_foreign || acquires, "L3", "a request took the lock from another holder")?;
    Broken::unless(!is_less || is_foreign || request.seq >= newest, "L3", "a late request shortened a newer lease")
}
