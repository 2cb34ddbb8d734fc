//! Guarantee 4: the handler does not run for a page while the response of an earlier execution could be shared.

use std::ptr;

use super::{CATCH_UP, Evidence, Excuse, Excuse::*, NOTICE, Symptom, Violation};
use crate::{
    clock::{Ms, Time},
    feature::Feature,
    history::{Execution, Finish},
};

/// The time from the start of its execution for which a streamed body must be shared.
const JOINABLE: Ms = 1000;

/// The executions that one replica runs side by side for a page that has failed.
const RETRIES: usize = 3;

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for page in evidence.pages().filter(|page| !page.is_personal()) {
        let mut shared: Vec<&Execution> = Vec::new();
        for &second in evidence.executions(page) {
            // A result replaces the earlier ones, and outruns those that were running beside it.
            let newest = shared.iter().map(|first| first.ended_at()).filter(|end| *end <= second.start).max();
            let is_outrun = |first: &Execution| {
                evidence.executions(page).iter().any(|other| {
                    let has_won = other.finish() == Some(Finish::Whole) && other.ended_at() <= second.start;
                    has_won
                        && (first.start..first.ended_at()).contains(&other.ended_at())
                        && is_same_flight(evidence, first, other)
                })
            };
            shared.retain(|first| {
                Some(first.ended_at()) >= newest
                    && !is_outrun(first)
                    && second.start < shared_until(evidence, first, evidence.scenario.lifetime())
                    && !is_written(evidence, first, second)
            });

            if let Some(first) = unexcused(evidence, &shared, second) {
                let text = format!("{page} ran at {}, and again at {}", Time(first.start), Time(second.start));
                violations.push(Violation {
                    symptom: Symptom::RanTwice,
                    span: first.start..second.start,
                    page: Some(page),
                    text,
                });
            }
            shared.push(second);
        }
    }
    violations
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
    let alone = one.start.min(other.start)..=one.start.max(other.start);
    let is_one_round = one.process == other.process && alone.end() - alone.start() <= evidence.round_trips();
    is_one_round
        || evidence.requests(one.page).iter().any(|request| request.has_left() && alone.contains(&request.ended_at()))
}

fn is_written(evidence: &Evidence<'_>, first: &Execution, second: &Execution) -> bool {
    let between = began(evidence, first)..=second.start;
    evidence.writes.iter().any(|write| {
        let is_between = write.working().end <= *between.end() && *between.start() <= write.ended_at();
        is_between && evidence.window(write, first.page).is_some()
    })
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
    let earlier_writes = evidence.writes.iter().filter(|write| write.ended_at() <= first.start);
    let ages = earlier_writes.filter_map(|write| {
        let retried = evidence.outages(write.process, write.ended_at()..first.start).map(|it| it.span.end + NOTICE);
        let age = began(evidence, first).saturating_sub(retried.fold(write.ended_at(), Ms::max));
        (age < evidence.window(write, first.page)?).then_some(age)
    });
    let has_settled = ages.min().is_some_and(|age| match is_streaming {
        true => second.start >= first.start + age,
        false => second.start >= shared_until(evidence, first, age / 2),
    });

    // Without Redis, only a running execution on the same replica can be shared.
    let is_apart = first.process != second.process || first.ended_at() <= second.start;
    let storing = between.start..second.start.min(first.ended_at() + evidence.round_trips());
    let is_cut_off = evidence.is_cut_off(first.process, storing.clone())
        || evidence.is_cut_off(second.process, began(evidence, second)..second.start)
        || evidence.has_fault(Feature::loses_data, between.clone(), 0);
    let has_stopped = evidence.faults(Feature::stops_a_replica, storing, 0).any(|it| it.process == Some(first.process));

    let is_read = || {
        let mut open = evidence.requests(first.page).iter().filter(|request| request.ended_at() >= second.start);
        open.any(|request| evidence.source(request).is_some_and(|source| ptr::eq(source, first)))
    };

    let excuses = [
        (EarlyRefresh, second.start >= shared_until(evidence, first, lifetime / 2)),
        (LateJoin, is_streaming && (second.start >= first.start + JOINABLE || !is_read())),
        (LateWrite, has_settled),
        (LostLeader, has_stopped && (is_apart || is_streaming)),
        (Outage, is_apart && is_cut_off),
        (NoRoom, first.page.is_streamed() && evidence.lacks_room(between)),
    ];
    excuses.into_iter().find_map(|(excuse, applies)| applies.then_some(excuse))
}

/// Returns why `second` may run beside so many executions that it could have shared.
fn one_more(evidence: &Evidence<'_>, rivals: &[&Execution], second: &Execution) -> Option<Excuse> {
    let first = rivals[0];
    let between = began(evidence, first).min(began(evidence, second))..second.start;
    let here = rivals.iter().filter(|rival| rival.process == second.process);

    // The page counts as failing until an execution has succeeded, and the other replicas have learned of that.
    let executions = evidence.executions(second.page).iter();
    let successes = executions.clone().filter(|it| it.finish() == Some(Finish::Whole) && it.ended_at() < between.start);
    let failing =
        successes.map(|it| it.start).max().unwrap_or(0).min(between.start.saturating_sub(NOTICE))..=second.start;
    let has_failed = executions.filter_map(|it| it.failed_at()).any(|at| failing.contains(&at));

    let running = first.start..first.ended_at().min(second.start);
    let is_given_up = evidence.requests(second.page).iter().any(|it| it.has_left() && running.contains(&it.ended_at()));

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

    let is_retried = evidence.writes.iter().any(|write| {
        (write.ended_at()..write.ended_at() + CATCH_UP).contains(&first.start)
            && evidence.is_cut_off(write.process, write.ended_at()..first.start)
            && evidence.window(write, first.page).is_some()
    });

    // Its caller must not risk a third flight that ends without a result.
    let waited = evidence.caller(second).start..=second.start;
    let cancelled = evidence.executions(second.page).iter().filter(|it| it.finish() == Some(Finish::Cancelled));
    let has_outlasted_two = cancelled.filter(|it| waited.contains(&it.ended_at())).count() >= 2;

    let excuses = [
        (SlowLeader, has_outlasted_two && here.clone().count() == 0),
        (FailedWork, has_failed && here.filter(|rival| !rival.has_hung).count() < RETRIES),
        (Timeout, is_after_timeout),
        (SlowLeader, rivals.len() == 1 && is_given_up && second.start <= first.ended_at()),
        (Outage, rivals.len() == 1 && (is_at_an_edge || is_retried)),
    ];
    excuses.into_iter().find_map(|(excuse, applies)| applies.then_some(excuse))
}
