//! Guarantee 4: the handler does not run for a page while the response of an earlier execution could be shared.

use std::{ops::RangeInclusive, ptr};

use tower_singleflight::Outcome;

use super::{
    BUDGET, CATCH_UP, Evidence, Excuse, Excuse::*, GATHER, LEASE, NOTICE, QUEUED, Symptom, Violation, excuse::when,
    findings::may_invalidate, invalidations::Invalidation, overlap,
};
use crate::{
    clock::{Ms, Time},
    feature::Feature,
    history::{Execution, FOREVER, Finish, Request},
    page::Page,
    scenario::TRAFFIC,
};

/// The time from the start of its execution for which a streamed body must be shared.
const JOINABLE: Ms = 1000;

/// The age from which an execution may hang.
const HEDGE_AFTER: Ms = 750;

/// The executions that one replica runs side by side for a page that has failed.
const RETRIES: usize = 3;

/// A wait of less than this is no reason to stop following another replica.
const BRIEF: Ms = 250;

/// The executions for one difference: its check, three witnesses, six repetitions, and the refill.
const INQUIRY: u64 = 11;

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut checks = 0;
    for page in evidence.pages().filter(|page| !page.is_personal()) {
        let mut shared: Vec<&Execution> = Vec::new();
        for &second in evidence.executions(page) {
            // A result replaces the earlier ones, and outruns those that were running beside it.
            let newest = shared.iter().map(|first| first.ended_at()).filter(|end| *end <= second.start).max();
            let is_outrun = |first: &Execution| {
                evidence.executions(page).iter().any(|other| {
                    let has_won = result_at(other) <= second.start;
                    has_won
                        && first.start <= other.ended_at() + evidence.round_trips()
                        && result_at(other) < result_at(first).min(first.ended_at())
                        && is_same_flight(evidence, first, other)
                })
            };
            shared.retain(|first| {
                Some(first.ended_at()) >= newest
                    && !is_outrun(first)
                    && second.start < shared_until(evidence, first, evidence.scenario.lifetime())
                    && !is_written(evidence, first, second)
            });

            let first = unexcused(evidence, &shared, second);
            let is_caused_by_verify = first.is_some_and(|first| {
                evidence.checked(second).is_some()
                    || may_invalidate(evidence, page, began(evidence, first)..second.start)
            });
            if evidence.excuses.grant(Check, is_caused_by_verify) {
                checks += 1;
            } else if let Some(first) = first {
                let text = format!("{page} ran at {}, and again at {}", Time(first.start), Time(second.start));
                violations.push(Violation {
                    symptom: Symptom::RanTwice,
                    span: first.start..second.start,
                    page: Some(page),
                    text,
                });
            }
            if !is_withheld(evidence, second) {
                shared.push(second);
            }
        }
    }
    violations.extend(too_many_checks(evidence, checks));
    violations
}

fn too_many_checks(evidence: &Evidence<'_>, checks: u64) -> Option<Violation> {
    let Evidence { scenario, with, .. } = evidence;
    let hits = with.requests.iter().filter_map(|request| evidence.hit(request)).count() as u64;
    let bound = 2 * hits * scenario.verify / 100 + INQUIRY * scenario.replicas as u64;
    (checks > bound).then(|| {
        let text = format!("{hits} hits caused {checks} further executions, and the bound was {bound}");
        Violation { symptom: Symptom::RanTwice, span: TRAFFIC, page: None, text }
    })
}

/// Returns whether an execution can be a check, whose result no client receives.
fn is_withheld(evidence: &Evidence<'_>, execution: &Execution) -> bool {
    let mut sources = evidence.requests(execution.page).iter().filter_map(|request| evidence.source(request));
    evidence.checked(execution).is_some() && !sources.any(|source| ptr::eq(source, execution))
}

/// Returns when an execution has had a result to share: the head of a stream, or else a whole body.
fn result_at(execution: &Execution) -> Ms {
    match execution.finish() {
        Some(Finish::Failed) => FOREVER,
        _ if execution.page.is_streamed() => execution.head_at.unwrap_or(FOREVER),
        Some(Finish::Whole) => execution.ended_at(),
        _ => FOREVER,
    }
}

/// Returns the time until which an execution can serve the requests for its page, if its result has this lifetime.
fn shared_until(evidence: &Evidence<'_>, execution: &Execution, lifetime: Ms) -> Ms {
    let end = execution.stalled_at.unwrap_or(execution.ended_at());
    if execution.page.is_streamed() || execution.finish() != Some(Finish::Whole) {
        return end;
    }
    // A declared lifetime includes the time of the handler, as in RFC 9111.
    end.max(lifetime + if evidence.scenario.max_age.is_some() { execution.start } else { end })
}

/// Returns when the flight of an execution has begun, which may then have queued for a permit.
fn began(evidence: &Evidence<'_>, execution: &Execution) -> Ms {
    evidence.caller(execution).start.saturating_sub(evidence.round_trips())
}

/// Returns whether two executions have started side by side after failures, or the later one after a client had given up on the other.
fn is_same_flight(evidence: &Evidence<'_>, one: &Execution, other: &Execution) -> bool {
    let alone = queued_since(evidence, one).min(queued_since(evidence, other))..=one.start.max(other.start);
    let is_one_round = one.process == other.process && one.start.abs_diff(other.start) <= evidence.round_trips();
    let is_impatient =
        one.process == other.process && evidence.follows_timeout(if one.start < other.start { other } else { one });
    // These start one after the other if they have to queue for permits.
    let is_released = |it| runs_own_work(evidence, it) && evidence.caller(it).start <= one.start.min(other.start);
    let are_released = one.process == other.process && is_released(one) && is_released(other);
    is_one_round
        || are_released
        || is_impatient
        || evidence
            .requests(one.page)
            .iter()
            .any(|request| has_given_up(request) && alone.contains(&request.ended_at()))
}

/// Returns since when requests have waited without a gap for an execution to get its permit, or its start if it needs none.
fn queued_since(evidence: &Evidence<'_>, execution: &Execution) -> Ms {
    // A refresh stays queued although no request waits.
    let caller = evidence.caller(execution);
    let is_refresh = evidence.needs_permit(caller) && caller.waiting().end < execution.start;
    let mut since = if is_refresh { caller.start } else { execution.start };
    for request in evidence.requests(execution.page).iter().rev().filter(|request| evidence.needs_permit(request)) {
        if request.waiting().contains(&since) && evidence.is_mostly_busy(request.start..since) {
            since = request.start;
        }
    }

    let earlier =
        evidence.executions(execution.page).iter().map(|other| other.start).filter(|start| *start < execution.start);
    earlier.fold(since, Ms::max)
}

/// Returns when the oldest execution began whose flight the request of this one can have joined.
fn joined_flight(evidence: &Evidence<'_>, execution: &Execution) -> Ms {
    let arrival = began(evidence, execution);
    let running = evidence.executions(execution.page).iter().filter(|other| other.ended_at() >= arrival);
    running.map(|other| began(evidence, other)).fold(arrival, Ms::min)
}

/// Returns whether a write has outdated `first`. Its stamp and its open time need an excuse.
fn is_written(evidence: &Evidence<'_>, first: &Execution, second: &Execution) -> bool {
    let between = began(evidence, first)..=second.start;
    evidence.invalidations(first.page).any(|it| it.repeats.is_none() && is_between(evidence, it, &between))
}

fn has_write(evidence: &Evidence<'_>, page: Page, between: RangeInclusive<Ms>) -> bool {
    evidence.invalidations(page).any(|it| is_between(evidence, it, &between))
}

fn is_between(evidence: &Evidence<'_>, invalidation: &Invalidation, between: &RangeInclusive<Ms>) -> bool {
    let sent = invalidation.span.end;
    let waits_for_redis = || *between.start() <= sent + BUDGET && evidence.is_cut_off(invalidation.process, sent..sent);
    invalidation.span.start <= *between.end() && (*between.start() <= sent || waits_for_redis())
}

/// Returns an execution that should have made `second` needless.
fn unexcused<'a>(evidence: &Evidence<'_>, shared: &[&'a Execution], second: &Execution) -> Option<&'a Execution> {
    let rivals: Vec<_> =
        shared.iter().copied().filter(|first| out_of_reach(evidence, first, second).is_none()).collect();
    let excuse = match rivals[..] {
        [] => out_of_reach(evidence, shared.last()?, second),
        _ => one_more(evidence, &rivals, second),
    };
    let is_excused = excuse.is_some_and(|excuse| evidence.excuses.grant(excuse, true));
    rivals.last().copied().filter(|_| !is_excused)
}

/// Returns why the result of `first` is of no use to the caller of `second`.
fn out_of_reach(evidence: &Evidence<'_>, first: &Execution, second: &Execution) -> Option<Excuse> {
    let lifetime = evidence.scenario.lifetime();
    let between = began(evidence, first).min(began(evidence, second))..second.start;
    let has_head = first.working().end <= second.start;
    let is_streaming = first.page.is_streamed() && has_head;

    // In the window of a write, a result lasts for the time since that write.
    let has_settled = |write: &Invalidation| {
        let retried = evidence.outages(write.process, write.span.end..first.start).map(|it| it.span.end + NOTICE);
        let age = began(evidence, first).saturating_sub(retried.fold(write.span.end, Ms::max));
        // A stamp leaves less to slow work.
        let fresh = age.saturating_sub(when(write.repeats.is_some(), first.ended_at().min(second.start) - first.start));
        let settled = if is_streaming { first.start + fresh } else { shared_until(evidence, first, fresh / 2) };
        write.span.end <= first.start && age < write.window && second.start >= settled
    };
    let invalidations = |repeats| evidence.invalidations(first.page).filter(move |it| it.repeats == repeats);
    let since_first = began(evidence, first)..=second.start;
    let is_repeated =
        |excuse| invalidations(Some(excuse)).any(|it| is_between(evidence, it, &since_first) || has_settled(it));

    // Without Redis, only a running execution on the same replica can be shared.
    let is_apart = first.process != second.process || first.ended_at() <= second.start;
    let storing = between.start..second.start.min(first.ended_at() + evidence.round_trips());
    // A hedge has no lease either, if the execution beside it has begun without one.
    let is_cut_off_hedge = |hedge: &Execution| {
        let mut hedged = evidence
            .executions(hedge.page)
            .iter()
            .filter(|other| other.process == hedge.process && (other.start..other.ended_at()).contains(&hedge.start));
        hedged.any(|other| {
            evidence.is_cut_off(other.process, other.start..other.start) && is_same_flight(evidence, other, hedge)
        })
    };
    let is_cut_off = evidence.is_cut_off(first.process, storing.clone())
        || is_cut_off_hedge(first)
        || is_cut_off_hedge(second)
        || evidence.is_cut_off(second.process, began(evidence, second)..second.start)
        || evidence.has_fault(Feature::loses_data, between.clone(), 0);
    // A leader that finds its lease gone ends its flight, because it may have missed an invalidation.
    let has_lost_lease = evidence
        .outages(first.process, between.clone())
        .any(|fault| storing.contains(&fault.span.start) && fault.span.end <= second.start);
    // A replica can learn only from storing a result that Redis has lost the purges which that result was compared with.
    let is_first_after_loss = || {
        evidence.faults(Feature::loses_data, 0..first.start, 0).any(|loss| {
            let mut here = evidence.with.executions.iter().filter(|it| it.process == first.process && !it.is_write);
            !here.any(|it| loss.span.end <= it.start && it.ended_at() < first.start)
        })
    };
    // Once Redis is back, a retry leaves work that began without it for a flight with a lease.
    let has_returned = evidence.outages(first.process, first.start..first.start).any(|it| it.span.end <= second.start)
        && first.start + HEDGE_AFTER <= second.start
        && is_same_flight(evidence, first, second);
    // A full Redis acknowledges writes, and nothing tells work without a lease about them, so later requests cannot join its body.
    let is_closed = has_head
        && first.start <= evidence.caller(second).start
        && evidence.has_fault(|fault| fault == Feature::RedisFull, first.start..first.start, NOTICE);
    let has_stopped = evidence.faults(Feature::stops_a_replica, storing, 0).any(|it| it.process == Some(first.process));

    // Redis does not tell a leader that a replica has stopped following, which looks like a replica that cannot read streams.
    let before_head = began(evidence, first).saturating_sub(NOTICE)..first.working().end;
    let has_lost_follower = evidence.has_fault(loses_leaders, before_head.clone(), LEASE)
        || evidence.requests(first.page).iter().any(|it| has_given_up(it) && before_head.contains(&it.ended_at()));
    let joinable = if has_lost_follower { GATHER } else { JOINABLE };
    // A body closes when its last client leaves, even if another request is on its way.
    let is_read = || {
        let readers = evidence.requests(first.page).iter();
        let readers = readers.filter(|request| evidence.source(request).is_some_and(|source| ptr::eq(source, first)));
        let extend = |until: Ms, it: &&Request| if it.start <= until { until.max(it.ended_at()) } else { until };
        readers.fold(first.working().end, extend) >= second.start
    };

    // A flight has only one hedge, so it ends when either execution fails. Otherwise no retry could escape a hung execution any more.
    let has_lost_hedge = evidence.executions(first.page).iter().any(|hedge| {
        let has_ended = hedge.ended_at() <= second.start.min(first.ended_at()) && hedge.finish() != Some(Finish::Whole);
        let is_beside = first.start.abs_diff(hedge.start) > evidence.round_trips() && first.start <= hedge.ended_at();
        has_ended && is_beside && is_same_flight(evidence, first, hedge)
    });

    let excuses = [
        (EarlyRefresh, second.start >= shared_until(evidence, first, lifetime / 2)),
        (LateJoin, is_streaming && (second.start >= first.start + joinable || !is_read())),
        (LateWrite, invalidations(None).any(has_settled)),
        (LateCommit, is_repeated(LateCommit)),
        (OuterCommit, is_repeated(OuterCommit)),
        (LostLeader, has_stopped && (is_apart || is_streaming)),
        (
            Outage,
            is_apart && is_cut_off
                || has_lost_lease
                || has_returned
                || is_closed
                || first.ended_at() <= second.start && is_first_after_loss(),
        ),
        // These have no lease, so their results stay with the requests that were waiting on their replica.
        (Timeout, (is_apart || is_streaming) && evidence.follows_timeout(first)),
        (LastRound, (is_apart || is_streaming) && is_last_round(evidence, first) && lacks_lease(evidence, first)),
        (SlowLeader, has_lost_hedge),
        (NoRoom, first.page.is_streamed() && evidence.lacks_room(between)),
    ];
    excuses.into_iter().find_map(|(excuse, applies)| applies.then_some(excuse))
}

/// Returns whether a request on the replica of an execution has waited for two others in vain, and cannot afford a third that may fail elsewhere.
fn is_last_round(evidence: &Evidence<'_>, execution: &Execution) -> bool {
    let here = evidence.requests(execution.page).iter().filter(|it| it.process == execution.process);
    let waiting = here.filter(|it| it.waiting().contains(&execution.start));
    let arrival = waiting.map(|it| it.start).fold(evidence.caller(execution).start, Ms::min);
    arrival + BRIEF <= execution.start && outlasted_flights(evidence, arrival, execution) >= 2
}

/// Returns whether a request is in its last round after a broken body. Another such failure could not be shared either.
fn runs_own_work(evidence: &Evidence<'_>, execution: &Execution) -> bool {
    let waited = began(evidence, execution)..=execution.start;
    let mut ends = evidence.executions(execution.page).iter().filter(|it| waited.contains(&it.ended_at()));
    ends.any(|it| it.finish() == Some(Finish::BodyBroke))
        && outlasted_flights(evidence, evidence.caller(execution).start, execution) >= 2
}

/// Returns the number of flights that can have ended between the arrival of a request and an execution.
fn outlasted_flights(evidence: &Evidence<'_>, arrival: Ms, execution: &Execution) -> usize {
    let is_outlasted = |other: &&&Execution| {
        let is_over = other.stalled_at.unwrap_or(other.ended_at()).min(result_at(other)) <= execution.start
            || has_write(evidence, other.page, began(evidence, other)..=execution.start);
        other.start < execution.start && arrival <= other.ended_at() + evidence.round_trips() && is_over
    };
    let outlasted = evidence.executions(execution.page).iter().filter(is_outlasted).count();
    let faults = evidence.faults(loses_leaders, arrival..execution.start, NOTICE);
    outlasted + faults.count()
}

fn loses_leaders(fault: Feature) -> bool {
    fault.disturbs_redis() || fault.stops_a_replica()
}

/// Returns whether a request has left its flight, by its own timeout or by that of the layer.
fn has_given_up(request: &Request) -> bool {
    let is_stale = request.head.is_some_and(|head| matches!(head.outcome, Some(Outcome::Stale { .. })));
    request.has_left() || request.has_status(503) || is_stale && request.wait() >= QUEUED
}

/// Returns whether another replica was running the page when an execution started, and can therefore have had the lease.
fn lacks_lease(evidence: &Evidence<'_>, execution: &Execution) -> bool {
    let start = execution.start..execution.start + evidence.round_trips();
    let mut others = evidence.executions(execution.page).iter().filter(|other| other.process != execution.process);
    others.any(|other| overlap(&(began(evidence, other)..other.ended_at()), &start))
}

/// Returns why `second` may run beside so many executions that it could have shared.
fn one_more(evidence: &Evidence<'_>, rivals: &[&Execution], second: &Execution) -> Option<Excuse> {
    let first = rivals[0];
    let between = began(evidence, first).min(began(evidence, second))..second.start;
    // The requests from before a write and those after it are in separate flights.
    let is_split = |rival: &Execution| {
        if rival.start == second.start {
            let [one, other] = [rival, second].map(|it| evidence.caller(it).start);
            return has_write(
                evidence,
                second.page,
                one.min(other).saturating_sub(evidence.round_trips())..=one.max(other),
            );
        }
        let since = joined_flight(evidence, rival).min(joined_flight(evidence, second));
        has_write(evidence, second.page, since..=second.start)
    };
    let here = rivals.iter().filter(|rival| rival.process == second.process && !is_split(rival));

    // The page counts as failing until an execution has succeeded, and the other replicas have learned of that.
    let executions = evidence.executions(second.page).iter();
    let running = executions.clone().filter(|it| it.ended_at() >= between.start);
    let leased = running.map(|it| it.start).fold(between.start, Ms::min);
    let successes = executions.clone().filter(|it| it.ended_at() < leased && evidence.ends_failures(it));
    let failing = successes.map(|it| it.start).max().unwrap_or(0).min(leased.saturating_sub(NOTICE))..=second.start;
    let dead_leaders = evidence.failovers(second.page).filter(|time| failing.contains(&time.start)).count();
    let has_failed = dead_leaders >= 2 || executions.filter_map(|it| it.failed_at()).any(|at| failing.contains(&at));

    // Other replicas cannot tell whether a flight was still queued when their client left it. A hedge has the priority of a
    // refresh, so it can even start before the refresh that it hedges.
    let caller = evidence.caller(second);
    let is_overtaken = evidence.needs_permit(caller) && caller.waiting().end < first.start;
    let queued = queued_since(evidence, first).min(if is_overtaken { caller.start } else { FOREVER });
    let running = queued..=first.ended_at().min(second.start);
    let is_given_up =
        evidence.requests(second.page).iter().any(|it| has_given_up(it) && running.contains(&it.ended_at()));

    // Each replica starts one execution per timeout. It has no lease, so a leader can run beside it.
    let timeout = evidence.scenario.wait_timeout.unwrap_or(0);
    let is_after_timeout = match evidence.follows_timeout(second) {
        true => !here.clone().any(|rival| evidence.follows_timeout(rival) && second.start < rival.start + timeout),
        false => rivals.iter().all(|rival| evidence.follows_timeout(rival)),
    };

    // At the start of an outage a lease is lost, and after its end invalidations arrive late.
    let mut outages =
        evidence.faults(|fault| fault.disturbs_redis() || fault == Feature::Freeze, between.clone(), CATCH_UP);
    let is_at_an_edge = outages.any(|fault| between.start <= fault.span.start || fault.span.end <= between.end);

    // Each write that an outage has delayed ends a flight when it arrives, and again when its writer retries it for lack of a reply.
    let late_writes = evidence.invalidations(first.page).filter(|write| {
        let sent = write.span.end;
        let mut delays = evidence.outages(write.process, sent..first.start);
        sent <= first.start
            && delays.any(|it| {
                let is_pending = it.span.start <= sent && (it.span.end..it.span.end + CATCH_UP).contains(&second.start);
                is_pending || first.start < sent + CATCH_UP
            })
    });

    let ended_flights = usize::from(is_at_an_edge) + 2 * late_writes.count();

    // The next round does not wait for work that has hung, or that a timeout has added to the last one.
    let is_left_behind =
        |rival: &Execution| rival.has_hung || rival.start < second.start && evidence.follows_timeout(rival);
    let retries = here.clone().filter(|rival| !is_left_behind(rival));
    // A leader that has vanished counts as a failure, because its request may have killed it. So does a flight that ends without a
    // result after a write, because Redis no longer tracks it.
    let may_have_failed = dead_leaders > 0
        || evidence.has_fault(loses_leaders, between.clone(), LEASE)
        || has_write(evidence, second.page, joined_flight(evidence, second)..=second.start);

    // A failed hedge splits a flight as a write does.
    let since = here.clone().map(|rival| began(evidence, rival)).fold(between.start, Ms::min);
    let has_failed_hedge = evidence.executions(second.page).iter().any(|hedge| {
        let mut others = evidence.executions(second.page).iter().filter(|other| other.process != hedge.process);
        hedge.failed_at().is_some_and(|at| {
            (since..=second.start).contains(&at)
                && others.any(|other| other.working().contains(&at) && is_same_flight(evidence, other, hedge))
        })
    });
    let has_outlasted_outage =
        evidence.faults(Feature::disturbs_redis, since..since, CATCH_UP).any(|it| it.span.end <= second.start);
    let flights = 1 + usize::from(is_at_an_edge || has_outlasted_outage || has_failed_hedge);

    let excuses = [
        (LastRound, runs_own_work(evidence, second)),
        (LastRound, is_last_round(evidence, second) && retries.clone().count() <= usize::from(may_have_failed)),
        (FailedWork, has_failed && retries.filter(|it| it.ended_at() > second.start).count() < RETRIES * flights),
        (Timeout, is_after_timeout),
        (SlowLeader, rivals.len() == 1 && is_given_up && second.start <= first.ended_at() + evidence.round_trips()),
        (Outage, rivals.len() <= ended_flights + usize::from(ended_flights > 0 && is_given_up)),
    ];
    excuses.into_iter().find_map(|(excuse, applies)| applies.then_some(excuse))
}
