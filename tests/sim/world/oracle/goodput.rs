//! Guarantee 3 under overload, where no layer is no measure: with a limit, the database serves as many clients as it has capacity for.

use std::ops::Range;

use super::{Evidence, Excuse, Excuse::*, LEASE, NOTICE, Symptom, Violation, length};
use crate::{
    clock::{Ms, Time},
    feature::Feature::*,
    history::{End, Request},
    scenario::TRAFFIC,
};

/// Answers are counted in windows of this length.
const WINDOW: Ms = 4000;

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    if !evidence.scenario.has(MaxExecutions) {
        return Vec::new();
    }
    let windows = (TRAFFIC.start..=TRAFFIC.end - WINDOW).step_by(500).map(|start| start..start + WINDOW);
    windows.filter_map(|window| low_goodput(evidence, window)).collect()
}

fn low_goodput(evidence: &Evidence<'_>, window: Range<Ms>) -> Option<Violation> {
    let Evidence { scenario, with, excuses, .. } = evidence;
    // The database has done its part for a download whose replica exits later.
    let is_answered = |it: &Request| it.is_served() || it.has_status(200) && it.has_ended(End::ReplicaGone);
    let answers =
        with.requests.iter().filter(|request| is_answered(request) && window.contains(&request.waiting().end));
    let served = answers.count() as u64;
    let possible = possible(evidence, &window);
    let missing = (possible.len() as u64).checked_sub(served)?;

    let recordings = with.executions.iter().map(|execution| evidence.recording(execution));
    let recording: Ms = recordings.map(|time| length(&(time.start.max(window.start)..time.end.min(window.end)))).sum();
    let mut allowances = vec![(Overload, (possible.len() as u64).div_ceil(10)), (Queue, recording / scenario.query)];
    // Nothing shows an overload before its first clients leave, and the queries that run by then are those of the next ones.
    // That happens again on the replicas that take over the clients of a killed one, and on its successor.
    let losses = with.requests.iter().filter(|request| request.has_left());
    let kills =
        with.faults.iter().filter(|fault| fault.feature == Kill).flat_map(|fault| [fault.span.start, fault.span.end]);
    let first_loss = |since: Ms| losses.clone().filter(|it| it.start >= since).map(Request::ended_at).min();
    allowances.extend(
        kills
            .chain([0])
            .filter_map(first_loss)
            .filter(|at| window.contains(at))
            .map(|_| (Overload, scenario.pool as u64)),
    );
    let during = |span: Range<Ms>| possible.iter().filter(|at| span.contains(at)).count() as u64;
    allowances.extend(disruptions(evidence).map(|(excuse, span)| (excuse, during(span))));

    (!excuses.cover(missing, &allowances)).then(|| {
        let [from, to] = [window.start, window.end].map(Time);
        let text =
            format!("from {from} to {to}, {served} clients were served, and the database can serve {}", possible.len());
        Violation { symptom: Symptom::LowGoodput, span: window, page: None, text }
    })
}

/// Returns the times at which a healthy database without a queue answers the clients who arrive in a window, until its end.
fn possible(evidence: &Evidence<'_>, window: &Range<Ms>) -> Vec<Ms> {
    let Evidence { scenario, visits, .. } = evidence;
    let mut connections = vec![window.start; scenario.pool];
    let locked = evidence.writes.iter().find(|write| visits[evidence.caller(write).visit].is_locked());
    let mut lock = locked.and_then(|write| Some(write.read_at?..write.left_database?));

    let answers = visits.iter().filter(|visit| window.contains(&visit.at) && !visit.is_locked()).filter_map(|visit| {
        // A write that waits for a row lock keeps its connection from all others, with any layer.
        if let Some(lock) = lock.take_if(|lock| lock.start <= visit.at) {
            let taken = connections.iter_mut().min()?;
            *taken = lock.end.max(*taken);
        }
        let free = connections.iter_mut().min().filter(|free| **free <= visit.at + scenario.query / 2)?;
        *free = visit.at.max(*free) + (scenario.query as f64 * visit.cost) as Ms;
        Some(*free)
    });
    answers.filter(|at| window.contains(at)).collect()
}

/// Returns the times in which the capacity is unknown. `lost_clients` still judges each of their clients.
fn disruptions(evidence: &Evidence<'_>) -> impl Iterator<Item = (Excuse, Range<Ms>)> {
    let executions = &evidence.with.executions;
    let faults = evidence.with.faults.iter().filter_map(|fault| {
        let Range { start, end } = fault.span;
        Some(match fault.feature {
            DatabaseErrors => (FailedWork, start..end),
            Slowdown => {
                let slow = executions.iter().filter(|it| it.read_at.is_some_and(|at| fault.span.contains(&at)));
                (SlowLeader, start..slow.filter_map(|it| it.left_database).fold(end, Ms::max))
            }
            HungExecution => (SlowLeader, start..end),
            StalledBody => (SlowLeader, start..end + LEASE),
            Kill => (LostLeader, start..start + NOTICE),
            Freeze => (LostLeader, start..end + NOTICE),
            feature if feature.disturbs_redis() => (Outage, start..end + NOTICE),
            _ => return None,
        })
    });

    let beyond_limit = executions.iter().filter(|execution| evidence.follows_timeout(execution));
    let spans = beyond_limit.map(|it| it.start..it.left_database.unwrap_or(it.ended_at()));

    // Queries that take no permit can form a queue of their own in the database, and the misses wait behind it.
    let unlimited = executions.iter().filter(|execution| !evidence.needs_permit(evidence.caller(execution)));
    let stays: Vec<_> = unlimited.map(|it| it.start..it.left_database.unwrap_or(it.ended_at())).collect();
    let fills_pool = |at: Ms| stays.iter().filter(|stay| stay.contains(&at)).count() >= 2 * evidence.scenario.pool;
    let backlog = hull(stays.iter().filter(|stay| fills_pool(stay.start)).cloned());

    faults.chain(hull(spans).map(|span| (Timeout, span))).chain(backlog.map(|span| (Overload, span)))
}

/// Returns the span that contains all these, which are in the order of their start.
fn hull(spans: impl Iterator<Item = Range<Ms>>) -> Option<Range<Ms>> {
    spans.reduce(|all, next| all.start..all.end.max(next.end))
}
