//! A handler runs only inside a request: it sees its tenant (guarantee 1), and holds no connection for long without one (guarantee 2).

use std::{collections::BTreeMap, ops::Range};

use super::{Evidence, Excuse::*, Symptom, Violation, overlap};
use crate::{
    clock::{Ms, Time},
    feature::Feature::{Scope, StaleWhileRevalidate, Verify},
    history::{Execution, History},
    page::Page,
};

type Waits = BTreeMap<(usize, Page), Vec<Range<Ms>>>;

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    lost_tenant(evidence).into_iter().chain(held_connections(evidence)).collect()
}

fn lost_tenant(evidence: &Evidence<'_>) -> Option<Violation> {
    let lost = evidence.with.executions.iter().filter(|execution| execution.has_lost_tenant).find(|execution| {
        !evidence.excuses.grant(Background, !evidence.scenario.has(Scope) && is_in_background(evidence, execution))
    })?;
    let text = format!("the execution of {} from {} did not see its tenant", lost.page, Time(lost.start));
    Some(Violation { symptom: Symptom::WrongTenant, span: lost.working(), page: Some(lost.page), text })
}

/// Returns whether an execution has begun after its client had a head: as a refresh or a check, or to continue a body.
fn is_in_background(evidence: &Evidence<'_>, execution: &Execution) -> bool {
    let caller = evidence.caller(execution);
    let is_reading = execution.start <= caller.ended_at() + evidence.round_trips();
    let is_asked_for = evidence.scenario.has(StaleWhileRevalidate) || evidence.scenario.has(Verify);
    caller.head.is_some_and(|head| head.at <= execution.start && (is_asked_for || is_reading))
}

/// Compares the handlers of one process that still run although no request there waits for their page.
fn held_connections(evidence: &Evidence<'_>) -> Option<Violation> {
    if evidence.scenario.has(Scope) {
        return None;
    }

    let [waits, waits_without] = [evidence.with, evidence.without].map(waits_for_pages);
    // Their number rises only when a client leaves.
    evidence.with.requests.iter().filter(|request| request.has_left()).find_map(|request| {
        let process = request.process;
        let at = evidence.next_awake(process, request.ended_at()) + evidence.round_trips();
        let with = abandoned(evidence, evidence.with, &waits, process, at)
            .filter(|it| !is_in_background(evidence, it))
            .count();
        let without = abandoned(evidence, evidence.without, &waits_without, process, at).count();

        let excess = with.saturating_sub(without) as u64;
        let is_frozen = evidence.next_awake(process, at) > at;
        (!is_frozen && !evidence.excuses.cover(excess, &[(Parked, 1)])).then(|| {
            let text = format!("at {}, {with} reads ran without a client, and {without} without the layer", Time(at));
            Violation { symptom: Symptom::HeldConnections, span: request.start..at, page: None, text }
        })
    })
}

/// Returns when each process has requests for each page. Searching all requests for each running handler would take cubic time.
fn waits_for_pages(history: &History) -> Waits {
    let mut waits = Waits::new();
    for request in &history.requests {
        waits.entry((request.process, request.page)).or_default().push(request.waiting());
    }
    waits
}

fn abandoned<'a>(
    evidence: &Evidence<'_>,
    history: &'a History,
    waits: &'a Waits,
    process: usize,
    at: Ms,
) -> impl Iterator<Item = &'a Execution> {
    let recently = at - evidence.round_trips() + 1..at;
    let running = history.executions.iter().filter(move |it| it.process == process && it.working().contains(&at));
    running.filter(move |execution| {
        let mut same_page = waits.get(&(process, execution.page)).into_iter().flatten();
        !execution.is_write && !same_page.any(|waiting| overlap(waiting, &recently))
    })
}
