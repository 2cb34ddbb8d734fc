//! Guarantee 3 for each client: one who is served without the layer is served with it.

use std::{ops::Range, ptr};

use super::{Evidence, Excuse, Excuse::*, LEASE, NOTICE, Symptom, Violation, length, overlap};
use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*},
    history::{End, Execution, FOREVER, Finish, History, Request},
    scenario::TRAFFIC,
};

/// The clients that [`fewer_served`] lets differ beyond a tenth, because a short fault concerns so few.
const CHANCE: usize = 4;

/// The time for which followers wait for a body that may fit the cache, before they receive it as a stream.
const HELD_BACK: Ms = 500;

/// Streamed bodies are counted apart, because they are so few that the pages would hide their loss.
pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let pairs = last_requests(evidence.with).into_iter().zip(last_requests(evidence.without));
    let (streams, pages): (Vec<_>, _) = pairs.partition(|(with, _)| with.page.is_streamed());
    [pages, streams]
        .iter()
        .filter_map(|clients| lost(evidence, clients).or_else(|| fewer_served(evidence, clients)))
        .collect()
}

/// Returns the last request of each visit.
fn last_requests(history: &History) -> Vec<&Request> {
    let mut requests: Vec<_> = history.requests.iter().rev().collect();
    requests.sort_by_key(|request| request.visit);
    requests.dedup_by_key(|request| request.visit);
    requests
}

/// Each client is its last request with the layer, and its last one without.
fn lost(evidence: &Evidence<'_>, clients: &[(&Request, &Request)]) -> Option<Violation> {
    // A database that cannot serve everyone can serve other clients than it does without the layer.
    let mut gained =
        clients.iter().filter(|(with, without)| with.is_served() && without.has_ended(End::GaveUp)).count();
    let mut tenth = clients.iter().filter(|(with, _)| evidence.is_in_overload(with)).count().div_ceil(10);
    let mut displaced = displaced_by_idle_permits(evidence) as usize;
    let take = |left: &mut usize| left.checked_sub(1).map(|rest| *left = rest).is_some();

    let mut lost = Vec::new();
    for &(with, without) in clients.iter().filter(|(with, without)| !with.is_served() && without.is_served()) {
        let excuses = &evidence.excuses;
        // `never_worse` judges bodies that are cut.
        let is_explained = with.has_ended(End::Cut)
            || excuse(evidence, with, without).is_some_and(|excuse| excuses.grant(excuse, true))
            || with.has_ended(End::GaveUp)
                && (excuses.grant(
                    Queue,
                    evidence.is_mostly_busy(last_wait(evidence, with)) && (take(&mut gained) || take(&mut displaced)),
                ) || excuses.grant(Overload, evidence.is_in_overload(with) && take(&mut tenth)));
        if !is_explained {
            lost.push(with);
        }
    }

    let first = lost.first()?;
    let text = format!(
        "{} clients were lost who are served without the layer, the first with {} at {}",
        lost.len(),
        first.page,
        Time(first.start)
    );
    let page = lost.iter().all(|request| request.page == first.page).then_some(first.page);
    Some(Violation { symptom: Symptom::LostClient, span: first.start..first.ended_at(), page, text })
}

/// Bounds the sum of the clients whom a short delay or another order has cost, from 2 s before the episodes until 5 s after them.
fn fewer_served(evidence: &Evidence<'_>, clients: &[(&Request, &Request)]) -> Option<Violation> {
    let spans = evidence.with.faults.iter().map(|fault| fault.span.start - 2000..fault.span.end + 5000);
    let span = spans.reduce(|all, next| all.start.min(next.start)..all.end.max(next.end)).unwrap_or(TRAFFIC);

    let counted = clients.iter().filter(|(with, without)| {
        let is_delayed =
            || with.head.is_none() && matches!(excuse(evidence, with, without), None | Some(CloseCall | Outage));
        span.contains(&evidence.visits[with.visit].at) && (with.is_served() || without.is_served() && is_delayed())
    });
    let with = counted.clone().filter(|(with, _)| with.is_served()).count();
    // Without Redis, a replica cannot borrow the permits that the others leave unused.
    let beyond_share = counted.clone().filter(|(with, _)| {
        let has_queued = evidence.needs_permit(with) && evidence.is_mostly_busy(with.waiting());
        !with.is_served() && has_queued && evidence.is_cut_off(with.process, with.waiting())
    });
    let outage = collapses_earlier(evidence) + beyond_share.count() as u64;
    let without = counted.filter(|(_, without)| without.is_served()).count();

    let text = format!(
        "from {} to {}, {with} clients were served, and {without} without the layer",
        Time(span.start),
        Time(span.end)
    );
    let allowances = [(Outage, outage), (Queue, displaced_by_idle_permits(evidence))];
    let missing = without.saturating_sub(with + without / 10 + CHANCE);
    (!evidence.excuses.cover(missing as u64, &allowances)).then_some(Violation {
        symptom: Symptom::FewerServed,
        span,
        page: None,
        text,
    })
}

/// Returns the queries that could have run while all permits were taken, with those of recordings and of a hung execution.
///
/// The layer cannot see that such work leaves the database alone, and the limit ranks above this guarantee.
fn displaced_by_idle_permits(evidence: &Evidence<'_>) -> u64 {
    let limited = evidence.with.executions.iter().filter(|it| evidence.needs_permit(evidence.caller(it)));
    let idle = limited.map(|it| if it.has_hung { it.working() } else { evidence.recording(it) });
    idle.map(|span| evidence.busy_time(span)).sum::<Ms>() / evidence.scenario.query
}

/// Returns the clients of one second, if Redis hangs while an overload without a limit begins.
///
/// The database is idle while requests wait for their budget, so its queue outgrows the patience of clients that much earlier.
fn collapses_earlier(evidence: &Evidence<'_>) -> u64 {
    let hangs = evidence.with.faults.iter().filter(|fault| matches!(fault.feature, RedisHangs | Partition));
    let seconds = hangs.map(|fault| fault.span.start..fault.span.start + NOTICE).filter(|second| {
        let is_overload = |fault| matches!(fault, Crawler | Crowd | Burst | Slowdown);
        !evidence.scenario.has(MaxExecutions) && evidence.has_fault(is_overload, second.clone(), 0)
    });
    seconds.map(|second| evidence.visits.iter().filter(|visit| second.contains(&visit.at)).count() as u64).sum()
}

/// Returns the time in which a client waited in vain, for a head or for the next part of its body.
fn last_wait(evidence: &Evidence<'_>, request: &Request) -> Range<Ms> {
    request.start.max(request.ended_at().saturating_sub(evidence.scenario.patience))..request.ended_at()
}

fn excuse(evidence: &Evidence<'_>, request: &Request, without: &Request) -> Option<Excuse> {
    let scenario = evidence.scenario;
    let waiting = last_wait(evidence, request);
    let source = evidence.source(request);
    let executions = evidence.executions(request.page);

    // Faults hit other clients in the two runs, because they are not at the same point.
    let is_frozen =
        evidence.faults(|fault| fault == Freeze, waiting.clone(), 0).any(|it| it.process == Some(request.process));
    let has_failed =
        request.has_status(500) && source.is_some_and(|it| request.start <= it.ended_at() + evidence.round_trips());
    // The execution that resumes a body must first catch up with it.
    let has_broken = source.is_some_and(|it| it.finish() == Some(Finish::BodyBroke)) && scenario.has(ImpatientClients);
    if has_failed || has_broken || is_frozen || request.has_ended(End::ReplicaGone) {
        return Some(FailedWork);
    }

    let patience = match scenario.wait_timeout {
        _ if request.has_ended(End::GaveUp) => scenario.patience,
        Some(timeout) if scenario.has(Shedding) && request.has_status(503) && request.wait() + 1 >= timeout => timeout,
        _ => {
            return (scenario.has(Shedding) && request.has_status(503) && evidence.lacks_room(waiting))
                .then_some(NoRoom);
        }
    };
    let spare = patience.saturating_sub(without.wait());
    let is_working =
        |it: &&Execution| 2 * length(&(it.start.max(waiting.start)..it.ended_at().min(waiting.end))) >= patience;
    // A body that crosses Redis pauses with it.
    let crosses_redis = source.is_some_and(|it| it.process != request.process);
    let outage = evidence.faults(Feature::disturbs_redis, waiting.clone(), NOTICE);
    let delay: Ms = outage.map(|fault| NOTICE + if crosses_redis { length(&fault.span) } else { 0 }).sum();
    let failovers = evidence.failovers(request.page).filter(|time| overlap(time, &waiting));
    let failover: Ms = failovers.map(|time| length(&time) + scenario.query).sum();

    let recordings =
        executions.iter().map(|it| evidence.recording(it)).filter(|time| overlap(time, &request.waiting()));
    let held_back: Ms = recordings.map(|time| length(&time).min(HELD_BACK)).sum();

    // Without room for the bytes in between, the only alternative is to cut the body of the slow client.
    let is_held_up = request.head.is_some()
        && evidence.lacks_room(waiting.clone())
        && evidence.has_fault(|fault| fault == SlowReaders, request.start..request.ended_at(), 0);

    let excuses = [
        (
            Timeout,
            request.has_status(503) && (evidence.is_mostly_busy(waiting.clone()) || executions.iter().any(is_working)),
        ),
        (CloseCall, 5 * spare < patience),
        (SlowLeader, executions.iter().any(|execution| holds_up(evidence, execution, request))),
        (LateJoin, request.head.is_none() && spare < held_back.min(2 * HELD_BACK)),
        (Outage, spare < delay),
        (LostLeader, spare < delay + failover),
        (NoRoom, is_held_up),
    ];
    excuses.into_iter().find_map(|(excuse, applies)| applies.then_some(excuse))
}

/// Returns whether a request has waited for a slow execution before anything showed that another one would be faster.
fn holds_up(evidence: &Evidence<'_>, execution: &Execution, request: &Request) -> bool {
    let working = execution.working();
    if let Some(stalled) = execution.stalled_at {
        // A client who waits long enough for a head receives that of the next execution.
        let has_its_head = evidence.source(request).is_some_and(|source| ptr::eq(source, execution));
        has_its_head || request.wait() < LEASE && overlap(&(stalled..stalled + LEASE), &request.waiting())
    } else if execution.has_hung {
        let departures = evidence.requests(request.page).iter().filter(|it| it.has_left()).map(|it| it.ended_at());
        let first = departures.filter(|at| *at > working.start).min().unwrap_or(FOREVER);
        overlap(&(working.start..working.end.min(first + NOTICE)), &request.waiting())
    } else {
        let is_slow = execution.read_at.is_some_and(|at| evidence.scenario.during(Slowdown, at).is_some());
        is_slow && overlap(&working, &request.waiting())
    }
}
