//! Guarantee 4: while the fleet is healthy, the handler does not run for a page whose last response could have been shared.

use super::{Evidence, RECOVERY, Symptom, Violation, splits_the_fleet};
use crate::{
    clock::{Ms, Time},
    feature::Feature::*,
    history::{End, Execution, Finish},
    page::Page,
};

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (page, executions) in evidence.reads_by_page() {
        for (first, second) in executions.iter().zip(&executions[1..]) {
            if second.start < shared_until(evidence, first) && !is_excused(evidence, first, second) {
                let text = format!("{page} ran at {}, and again at {}", Time(first.start), Time(second.start));
                violations.push(Violation {
                    symptom: Symptom::RanTwice,
                    span: first.start..second.start,
                    page: Some(page),
                    text,
                });
            }
        }
    }
    violations
}

/// Returns the time until which an execution must serve all requests for its page.
fn shared_until(evidence: &Evidence<'_>, execution: &Execution) -> Ms {
    let scenario = evidence.scenario;
    let (Some(head_at), Some((end, Finish::Whole))) = (execution.head_at, execution.end) else { return 0 };
    if execution.page == Page::Account {
        0
    } else if !execution.page.is_streamed() {
        // An early refresh starts after half of the lifetime. A declared one includes the time of the handler, as in RFC 9111.
        let born = if scenario.max_age.is_some() { execution.start } else { end };
        end.max(born + limit(evidence, execution, scenario.lifetime()) / 2)
    } else if scenario.has(SmallBudgets) {
        0
    } else {
        // A body need not be shared beyond the shortest lifetime that a scenario declares, which includes the time of the handler.
        end.min(head_at.max(execution.start + limit(evidence, execution, 1000)))
    }
}

/// Limits the time for which the result of an execution must be shared. In the window of a write, that is the time since the write.
fn limit(evidence: &Evidence<'_>, execution: &Execution, usual: Ms) -> Ms {
    // A flight begins before its work does.
    let began = evidence.with.requests[execution.request].start.saturating_sub(evidence.round_trips());
    let writes = evidence.with.executions.iter().filter(|write| write.is_write && write.start <= execution.ended_at());
    let provisional = writes.filter_map(|write| {
        let since = began.saturating_sub(write.ended_at());
        (since < evidence.window(write, execution.page)?).then_some(since)
    });
    provisional.fold(usual, Ms::min)
}

fn is_excused(evidence: &Evidence<'_>, first: &Execution, second: &Execution) -> bool {
    // A flight begins before its work does: with its first request, which may queue for a permit.
    let began = evidence.with.requests[first.request].start.min(evidence.with.requests[second.request].start);
    let span = began.saturating_sub(evidence.round_trips())..second.start;

    let is_written = evidence.with.executions.iter().filter(|write| write.is_write).any(|write| {
        write.left_database.is_some_and(|committed| committed <= span.end)
            && span.start <= write.ended_at()
            && evidence.window(write, first.page).is_some()
    });
    let is_failing = |fault| matches!(fault, DatabaseErrors | BrokenBody | StalledBody);
    // Full buffers are an overload, in which misses bypass.
    let lacks_room = evidence.scenario.has(SmallBudgets) && evidence.scenario.has(SlowReaders);
    // A flight can end with its clients, who give up or are shed. Requests that have waited for two in vain run side by side, so that
    // their wait has a bound.
    let has_lost_a_flight = evidence.with.requests.iter().any(|request| {
        let is_shed = request.head.is_some_and(|head| head.status == 503);
        let has_left = |(at, end)| (end == End::GaveUp || is_shed) && span.contains(&at);
        request.page == first.page && request.end.is_some_and(has_left)
    });
    is_written
        || lacks_room
        || has_lost_a_flight
        || evidence.has_fault(|fault| splits_the_fleet(fault) || is_failing(fault), span, RECOVERY)
}
