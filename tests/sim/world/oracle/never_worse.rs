//! Guarantee 3 for single requests: how long they wait, and whether their bodies arrive.

use super::{Evidence, RECOVERY, Symptom, Violation, splits_the_fleet};
use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*},
    history::{End, Execution, Fault, Finish, Request},
    page::Page,
};

/// The default of `lease_ttl`, and of `body_timeout`.
const LEASE: Ms = 5000;

/// A stream outlasts an outage of Redis up to this length. Reconnecting takes the rest of the documented five seconds.
const BRIEF_OUTAGE: Ms = 3000;

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = long_waits(evidence);
    for (request, execution) in evidence.answered() {
        let Request { page, start, .. } = *request;
        let mut found = |symptom, text: String| {
            let text = format!("GET {page} at {} {text}", Time(start));
            violations.push(Violation { symptom, span: execution.start..request.ended_at(), page: Some(page), text });
        };

        if let Some(stalled) = execution.stalled_at.filter(|stalled| start > stalled + RECOVERY) {
            found(Symptom::JoinedStalledBody, format!("was given the body that had stalled at {}", Time(stalled)));
        }
        if request.end.is_some_and(|(_, end)| end == End::Cut) && !may_be_cut(evidence, request, execution) {
            found(
                Symptom::CutBody,
                format!("was cut at {}, and arrives whole without the layer", Time(request.ended_at())),
            );
        }
    }
    violations
}

/// The queue of `max_executions` is an exception without a bound. Goodput measures it instead.
fn long_waits(evidence: &Evidence<'_>) -> Vec<Violation> {
    if evidence.scenario.has(MaxExecutions) {
        return Vec::new();
    }

    let executions = evidence.reads_by_page();
    let long_wait = |request: &Request| {
        let Request { page, start, .. } = *request;
        let end = request.head.map_or(request.ended_at(), |head| head.at);
        if end - start <= 1000 || request.is_write {
            return None;
        }

        let all = executions.get(&page).into_iter().flatten();
        let times = all.map(|execution| execution.start..execution.head_at.or(execution.left_database).unwrap_or(end));
        let slowest =
            times.filter(|time| time.start <= end && start <= time.end).map(|time| time.end - time.start).max();
        let delay = |fault: &Fault| match fault.feature {
            Freeze if fault.process == Some(request.process) => fault.span.end - fault.span.start + LEASE,
            Freeze | Partition | StalledBody => LEASE,
            _ => 1000,
        };
        let is_delaying = |fault| splits_the_fleet(fault) || fault == StalledBody;
        let bound =
            3 * slowest.unwrap_or(0) + 1000 + evidence.faults(is_delaying, start..end, LEASE).map(delay).sum::<Ms>();

        let text =
            format!("GET {page} at {} waited {}, and the bound was {}", Time(start), Time(end - start), Time(bound));
        (end - start > bound).then_some(Violation {
            symptom: Symptom::LongWait,
            span: start..end,
            page: Some(page),
            text,
        })
    };
    evidence.with.requests.iter().filter_map(long_wait).collect()
}

fn may_be_cut(evidence: &Evidence<'_>, request: &Request, execution: &Execution) -> bool {
    let is_whole_without = |other: &Request| other.visit == request.visit && other.is_served();
    let has_broken = execution.finish() == Some(Finish::BodyBroke) || execution.stalled_at.is_some();
    let is_own = evidence.with.requests[execution.request].visit == request.visit;
    if has_broken && is_own || !evidence.without.requests.iter().any(is_whole_without) {
        return true;
    }

    // A follower resumes with another execution, which helps only if that succeeds and produces the same bytes.
    let is_changed = evidence.with.changes.iter().any(|change| {
        change.page == request.page && Some(change.visible) > execution.read_at && change.visible <= request.ended_at()
    });
    let varies = evidence.scenario.has(VaryingBodies) || request.page == Page::Feed || is_changed;
    let may_fail = evidence.has_fault(|fault| fault == DatabaseErrors, request.start..request.ended_at(), 0);
    (varies || may_fail) && (has_broken || has_lost_its_leader(evidence, request, execution))
}

fn has_lost_its_leader(evidence: &Evidence<'_>, request: &Request, execution: &Execution) -> bool {
    let reading = request.start..request.ended_at();
    let mut stops = evidence.faults(Feature::stops_a_replica, reading.clone(), 0);
    // A replica that shuts down gracefully knows it, so later requests must not join its bodies.
    let has_stopped = stops.any(|fault| {
        let is_foreseeable = fault.feature == Deploy && fault.span.start < request.start;
        (fault.process == Some(execution.process) || fault.feature == Freeze) && !is_foreseeable
    });

    // A full Redis still carries small packets.
    let outages = evidence.faults(|fault| fault.disturbs_redis() && fault != RedisFull, reading, 0);
    let outages = outages.map(|fault| fault.span.end - fault.span.start);
    request.process != execution.process && (has_stopped || outages.sum::<Ms>() > BRIEF_OUTAGE)
}
