//! Guarantee 3 for each client: one who is served without the layer is served with it.

use std::{ops::Range, ptr, slice};

use super::{BUDGET, Evidence, Excuse, Excuse::*, LEASE, NOTICE, Symptom, Violation, excuse::when, length, overlap};
use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*},
    history::{End, Execution, FOREVER, Fault, Finish, History, Request},
    ladder::Target,
    page::Page,
    scenario::TRAFFIC,
};

/// The clients that [`fewer_served`] lets differ beyond a tenth, because a short fault concerns so few.
const CHANCE: usize = 4;

/// The executions without a client that each replica keeps, even under load.
const KEPT: usize = 4;

/// The time for which followers wait for a body that may fit the cache, before they receive it as a stream.
const HELD_BACK: Ms = 500;

/// The time within which a replica asks Redis whether a purge came before a follower. Asking for each would let a hot key flood Redis.
const CONFIRMED: Ms = 400;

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
    let mut displaced = (displaced_by_idle_permits(evidence) + abandoned_queries(evidence)) as usize;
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
        let is_delayed = || {
            with.head.is_none()
                && !is_left_to_chance(evidence, with, without)
                && matches!(excuse(evidence, with, without), None | Some(CloseCall | Outage))
                && backlog(evidence, with, without).is_none()
        };
        span.contains(&evidence.visits[with.visit].at) && (with.is_served() || without.is_served() && is_delayed())
    });
    let with = counted.clone().filter(|(with, _)| with.is_served()).count();
    // Without Redis, a replica cannot borrow the permits that the others leave unused.
    let beyond_share = counted.clone().filter(|(with, _)| {
        let has_queued = evidence.needs_permit(with) && evidence.is_mostly_busy(with.waiting());
        !with.is_served() && has_queued && evidence.is_cut_off(with.process, with.waiting())
    });
    let outage = beyond_share.count() as u64;
    let without = counted.filter(|(_, without)| without.is_served()).count();

    let text = format!(
        "from {} to {}, {with} clients were served, and {without} without the layer",
        Time(span.start),
        Time(span.end)
    );
    let allowances = [(Outage, outage), (Queue, displaced_by_idle_permits(evidence) + abandoned_queries(evidence))];
    let missing = without.saturating_sub(with + without / 10 + CHANCE);
    (!evidence.excuses.cover(missing as u64, &allowances)).then_some(Violation {
        symptom: Symptom::FewerServed,
        span,
        page: None,
        text,
    })
}

/// Returns whether a close call has gone straight to the database, which had received no more visits than without the layer.
///
/// Near its timeout, a client's fate then depends on which earlier clients have retried.
fn is_left_to_chance(evidence: &Evidence<'_>, request: &Request, without: &Request) -> bool {
    let is_immediate =
        |it: &&Execution| ptr::eq(evidence.caller(it), request) && it.start <= request.start + evidence.round_trips();
    let first_attempts = |history: &History| {
        let callers =
            history.executions.iter().filter(|it| it.start <= request.start).map(|it| &history.requests[it.request]);
        callers.filter(|it| it.start <= evidence.visits[it.visit].at + evidence.round_trips()).count()
    };
    excuse(evidence, request, without) == Some(CloseCall)
        && evidence.executions(request.page).iter().any(is_immediate)
        && first_attempts(evidence.with) <= first_attempts(evidence.without)
}

/// Returns the queries that could have run while all permits were taken, with those of recordings and of a hung execution.
///
/// The layer cannot see that such work leaves the database alone, and the limit ranks above this guarantee.
fn displaced_by_idle_permits(evidence: &Evidence<'_>) -> u64 {
    let limited = evidence.with.executions.iter().filter(|it| evidence.needs_permit(evidence.caller(it)));
    let idle = limited.map(|it| if it.has_hung { it.working() } else { evidence.recording(it) });
    idle.map(|span| evidence.busy_time(span)).sum::<Ms>() / evidence.scenario.query
}

/// Returns the reads that the layer has kept for a retry, and that the departure of their client would have cancelled without it.
fn abandoned_queries(evidence: &Evidence<'_>) -> u64 {
    let is_abandoned = |it: &&Execution| {
        let caller = evidence.caller(it);
        !it.is_write && caller.has_left() && !evidence.needs_permit(caller) && it.read_at > Some(caller.ended_at())
    };
    let kept = evidence.with.executions.iter().filter(is_abandoned).count().min(KEPT * evidence.scenario.replicas);
    when(evidence.scenario.has(CancelledQueries), kept as u64)
}

/// Returns the fault that has left the database idle for up to a second, if a client has met the backlog from that.
///
/// No layer can tell at once whether Redis or another replica is merely slow. A database near its capacity catches up slowly.
fn backlog(evidence: &Evidence<'_>, request: &Request, without: &Request) -> Option<Excuse> {
    let lacks_a_second = patience(evidence, request)? < without.wait() + NOTICE;
    let lasts = |since: Ms| since <= request.waiting().end && evidence.stays_busy(since, request);
    if evidence.needs_permit(request) {
        return (lacks_a_second && evidence.stops.iter().any(|(_, at)| lasts(*at))).then_some(LostLeader);
    }

    let mut hangs = evidence.with.faults.iter().filter(|fault| matches!(fault.feature, RedisHangs | Partition));
    let is_behind = hangs.any(|fault| lasts(fault.span.start)) && evidence.has_database_queue(request.start + BUDGET);
    (is_behind && lacks_a_second).then_some(Outage)
}

/// Returns the timeout that has ended a request: that of its client, or `wait_timeout`.
fn patience(evidence: &Evidence<'_>, request: &Request) -> Option<Ms> {
    let scenario = evidence.scenario;
    let is_refused = |timeout: &Ms| scenario.has(Shedding) && request.has_status(503) && request.wait() + 1 >= *timeout;
    if request.has_ended(End::GaveUp) { Some(scenario.patience) } else { scenario.wait_timeout.filter(is_refused) }
}

/// Returns for how long the database has served later arrivals while a patient client waited in a lasting overload.
///
/// Until the first of such clients gives up, they look like clients whose departure a proxy hides. Serving those first would lose all others.
fn overtaken(evidence: &Evidence<'_>, request: &Request) -> Ms {
    if evidence.scenario.has(ImpatientClients) || !evidence.needs_permit(request) || !evidence.is_in_overload(request) {
        return 0;
    }
    let started = evidence.with.executions.iter().filter(|it| request.waiting().contains(&it.start));
    let later = started.filter(|it| evidence.caller(it).start > request.start).count();
    later as Ms * evidence.scenario.query / evidence.scenario.pool as Ms
}

/// Returns for how long the database has served later requests that take no permit, while a miss was queued for one.
///
/// The miss could keep its place in the database's own queue only by exceeding the limit.
fn overtaken_without_permit(evidence: &Evidence<'_>, request: &Request) -> Ms {
    if !evidence.needs_permit(request) || !evidence.is_mostly_busy(request.waiting()) {
        return 0;
    }
    let started = evidence.with.executions.iter().filter(|it| request.waiting().contains(&it.start));
    let unlimited = started.filter(|it| !evidence.needs_permit(evidence.caller(it))).count();
    unlimited as Ms * evidence.scenario.query / evidence.scenario.pool as Ms
}

/// Returns whether a request has waited for an execution that a purge had already outdated, and then for the next one.
///
/// Only a response shows its tags, so nothing tells the layer earlier that the purge concerns it.
fn waits_twice(evidence: &Evidence<'_>, request: &Request) -> bool {
    let executions = evidence.executions(request.page);
    let mut joined = executions.iter().filter(|it| (it.start..it.ended_at()).contains(&request.start));
    joined.any(|first| {
        let is_purged = evidence.invalidations(request.page).any(|write| {
            overlap(&(first.start..request.start + CONFIRMED + evidence.round_trips()), &write.span)
                && !write.targets.contains(&Target::Uri(request.page))
        });
        let closed = first.working().end + HELD_BACK.min(first.ended_at() - first.working().end);
        let handover = first.working().end..=closed + BUDGET;
        let outlasts = |next: &Execution| {
            next.working().end.max(evidence.recording(next).end) + evidence.round_trips() >= request.ended_at()
        };
        is_purged && executions.iter().any(|next| handover.contains(&next.start) && outlasts(next))
    })
}

/// Returns whether a request has waited for one or two private responses of other clients, and for nothing else.
///
/// Until the second one, the page looks like a public one for which a single client provokes private responses.
fn waits_for_private_pages(evidence: &Evidence<'_>, request: &Request) -> bool {
    let executions = evidence.executions(request.page);
    let own = executions.iter().find(|it| ptr::eq(evidence.caller(it), request));
    let waiting = request.start..own.map_or(request.ended_at(), |it| it.start);
    let others = executions.iter().filter(|it| it.start + evidence.round_trips() < waiting.end);
    let awaited: Vec<_> = others.map(|it| it.working()).filter(|time| overlap(time, &waiting)).collect();
    let idle = waiting.clone().filter(|at| !awaited.iter().any(|time| time.contains(at))).count() as Ms;

    request.page == Page::Account
        && length(&waiting) > BUDGET
        && awaited.len() <= 2
        && idle <= 2 * evidence.round_trips()
}

/// Returns the time in which a client waited in vain, for a head or for the next part of its body.
fn last_wait(evidence: &Evidence<'_>, request: &Request) -> Range<Ms> {
    request.start.max(request.ended_at().saturating_sub(evidence.scenario.patience))..request.ended_at()
}

fn excuse(evidence: &Evidence<'_>, request: &Request, without: &Request) -> Option<Excuse> {
    let scenario = evidence.scenario;
    let waiting = last_wait(evidence, request);
    let source = evidence.source(request);
    let own_write = evidence.writes.iter().find(|write| ptr::eq(evidence.caller(write), request));
    let executions = own_write.map_or(evidence.executions(request.page), slice::from_ref);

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

    let Some(patience) = patience(evidence, request) else {
        return (scenario.has(Shedding) && request.has_status(503) && evidence.lacks_room(waiting)).then_some(NoRoom);
    };
    let spare = patience.saturating_sub(without.wait());
    let is_working = |at: &Ms| executions.iter().any(|it| (it.start..it.ended_at()).contains(at));
    let has_awaited_work = || 2 * waiting.clone().filter(is_working).count() as Ms >= patience;
    // A body that crosses Redis pauses with it.
    let crosses_redis = source.is_some_and(|it| it.process != request.process);
    let outage = evidence.faults(Feature::disturbs_redis, waiting.clone(), NOTICE);
    let delay: Ms = outage.map(|fault| NOTICE + if crosses_redis { length(&fault.span) } else { 0 }).sum();
    // A failover can bring back the lease of a finished flight, which the first request for the page has to find dead.
    let is_first = |fault: &Fault| !executions.iter().any(|it| (fault.span.end..request.start).contains(&it.start));
    let has_dead_lease = evidence.faults(|fault| fault == RedisFailover, waiting.clone(), LEASE).any(is_first);
    let delay = delay.max(when(has_dead_lease, NOTICE));
    let failovers = evidence.failovers(request.page).filter(|time| overlap(time, &waiting));
    let failover: Ms = failovers.map(|time| length(&time) + scenario.query).sum();

    let recordings =
        executions.iter().map(|it| evidence.recording(it)).filter(|time| overlap(time, &request.waiting()));
    let held_back: Ms = recordings.map(|time| length(&time).min(HELD_BACK)).sum();

    // Without room for the bytes in between, the only alternative is to cut the body of the slow client.
    let is_held_up = request.head.is_some()
        && evidence.lacks_room(waiting.clone())
        && evidence.has_fault(|fault| fault == SlowReaders, request.start..request.ended_at(), 0);

    // `Overload::Bypass` gives a request its own response, whose query can meet a longer queue than at its arrival.
    let has_bypassed = !evidence.needs_permit(request)
        && executions.iter().any(|it| {
            ptr::eq(evidence.caller(it), request) && evidence.follows_timeout(it) && it.working().end >= waiting.end
        });

    // A delay also costs a client whose query then meets a longer queue in the database.
    let last_chance = executions.iter().find(|it| {
        request.waiting().contains(&it.start)
            && !it.has_hung
            && it.working().end + evidence.round_trips() >= waiting.end
    });
    let fatal_delay = last_chance.map_or(spare, |it| spare.min(it.start - request.start));
    // It would have received the failure in the end.
    let failures =
        executions.iter().filter(|it| it.finish() == Some(Finish::Failed) && overlap(&it.working(), &waiting));

    let excuses = [
        (Timeout, has_bypassed),
        (Timeout, request.has_status(503) && (evidence.is_mostly_busy(waiting.clone()) || has_awaited_work())),
        (Overload, request.head.is_none() && 4 * spare < 5 * overtaken(evidence, request)),
        (CloseCall, 5 * spare < patience),
        (SlowLeader, executions.iter().any(|execution| holds_up(evidence, execution, request))),
        (LateJoin, request.head.is_none() && fatal_delay < held_back.min(2 * HELD_BACK)),
        (LostLeader, failover > 0 && fatal_delay < delay + failover),
        (Outage, fatal_delay < delay),
        (FailedWork, request.head.is_none() && failures.count() >= 2),
        (Queue, request.head.is_none() && spare < overtaken_without_permit(evidence, request)),
        (NoRoom, is_held_up),
        (SlowLeader, request.head.is_none() && waits_twice(evidence, request)),
        (SlowLeader, request.head.is_none() && waits_for_private_pages(evidence, request)),
    ];
    excuses
        .into_iter()
        .find_map(|(excuse, applies)| applies.then_some(excuse))
        .or_else(|| backlog(evidence, request, without))
}

/// Returns whether a request has waited for a slow execution before anything showed that another one would be faster.
fn holds_up(evidence: &Evidence<'_>, execution: &Execution, request: &Request) -> bool {
    let working = execution.working();
    let is_slow = execution.read_at.is_some_and(|at| evidence.scenario.during(Slowdown, at).is_some());
    let awaits_slow_query = is_slow && overlap(&working, &request.waiting());
    if let Some(stalled) = execution.stalled_at {
        // A client who waits long enough for a head receives that of the next execution.
        let has_its_head = evidence.source(request).is_some_and(|source| ptr::eq(source, execution));
        // A client who has resumed a broken body with this one needs a third execution, which must produce the same bytes.
        let mut later = evidence.executions(request.page).iter().filter(|it| it.start > stalled);
        let is_last_chance = ptr::eq(evidence.caller(execution), request)
            || later.next().is_some_and(|next| next.content != execution.content);
        let has_resumed = request.head.is_some() && (request.start..request.ended_at()).contains(&stalled);
        has_its_head
            || awaits_slow_query
            || has_resumed && is_last_chance
            || request.wait() < LEASE && overlap(&(stalled..stalled + LEASE), &request.waiting())
    } else if execution.has_hung {
        // A replica that is frozen or cut off cannot tell the others that its client has left.
        let is_known = |it: &Request| it.process == request.process || !evidence.is_cut_off(it.process, it.waiting());
        let departures =
            evidence.requests(request.page).iter().filter(|it| it.has_left() && is_known(it)).map(|it| it.ended_at());
        let first = departures.filter(|at| *at > working.start).min().unwrap_or(FOREVER);
        overlap(&(working.start..working.end.min(first + NOTICE)), &request.waiting())
    } else {
        awaits_slow_query
    }
}
