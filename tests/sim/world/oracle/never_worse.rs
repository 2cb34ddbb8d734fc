//! Guarantee 3 for single requests: how long they wait, and whether their bodies arrive.

use super::{Evidence, Excuse::*, LEASE, NOTICE, Symptom, Violation, excuse::when, length, overlap};
use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*},
    history::{End, Execution, Finish, Request},
    page::Page,
};

/// What the bound for a wait grants beyond three execution times.
const SECOND: Ms = 1000;

/// A stream outlasts an outage of Redis up to this length. Reconnecting takes the rest of the documented five seconds.
const BRIEF_OUTAGE: Ms = 3000;

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations: Vec<_> =
        evidence.with.requests.iter().filter_map(|request| long_wait(evidence, request)).collect();
    for (request, execution) in evidence.answered() {
        let Request { page, start, .. } = *request;
        let mut found = |symptom, text: String| {
            let text = format!("GET {page} at {} {text}", Time(start));
            violations.push(Violation { symptom, span: execution.start..request.ended_at(), page: Some(page), text });
        };

        // A leader that cannot reach Redis cannot withdraw its offer.
        let is_leader_lost =
            request.process != execution.process && evidence.failovers(page).any(|time| time.contains(&start));
        if let Some(stalled) = execution.stalled_at
            && !evidence
                .excuses
                .cover(start.saturating_sub(stalled), &[(SlowLeader, LEASE), (LostLeader, when(is_leader_lost, LEASE))])
        {
            found(Symptom::JoinedStalledBody, format!("was given the body that had stalled at {}", Time(stalled)));
        }
        if request.has_ended(End::Cut) && !may_be_cut(evidence, request, execution) {
            found(
                Symptom::CutBody,
                format!("was cut at {}, and arrives whole without the layer", Time(request.ended_at())),
            );
        }
    }
    violations
}

fn long_wait(evidence: &Evidence<'_>, request: &Request) -> Option<Violation> {
    let Request { page, start, process, .. } = *request;
    let scenario = evidence.scenario;
    let waiting = request.waiting();
    let beyond_a_second = request.wait().checked_sub(SECOND)?;

    let executions = if request.is_write { &evidence.writes } else { evidence.executions(page) };
    let times = executions.iter().map(|execution| execution.working()).filter(|time| overlap(time, &waiting));
    let slowest = times.map(|time| length(&time)).max().unwrap_or(0);
    // A frozen replica answers nobody without the layer either.
    let freezes =
        evidence.faults(|fault| fault == Freeze, waiting.clone(), 0).filter(|fault| fault.process == Some(process));
    let frozen: Ms = freezes.map(|fault| fault.span.end - fault.span.start.max(start)).sum();
    let excess = beyond_a_second.checked_sub(3 * slowest + frozen)?;

    let may_queue = evidence.needs_permit(request);
    let queued = when(may_queue, evidence.busy_time(waiting.clone())).min(scenario.wait_timeout.unwrap_or(Ms::MAX));
    let in_order = queued.min(3 * wait_without_layer(evidence, request));
    let has_stalled = executions.iter().filter_map(|it| it.stalled_at).any(|at| overlap(&(at..at + LEASE), &waiting));
    let allowances = [
        (Queue, in_order),
        (Overload, when(evidence.is_in_overload(request), queued - in_order + queued / 9)),
        (Outage, NOTICE * evidence.outages(process, waiting.clone()).count() as Ms),
        (LostLeader, evidence.failovers(page).filter(|time| overlap(time, &waiting)).map(|time| length(&time)).sum()),
        (SlowLeader, when(has_stalled, LEASE)),
    ];
    (!evidence.excuses.cover(excess, &allowances)).then(|| {
        let bound = request.wait() - excess + allowances.iter().map(|(_, time)| time).sum::<Ms>();
        let text =
            format!("{page} at {} waited {}, and the bound was {}", Time(start), Time(request.wait()), Time(bound));
        Violation { symptom: Symptom::LongWait, span: waiting, page: Some(page), text }
    })
}

/// Returns the longest wait without the layer among the requests that arrived within a second of this one.
fn wait_without_layer(evidence: &Evidence<'_>, request: &Request) -> Ms {
    let requests = &evidence.without.requests;
    let first = requests.partition_point(|other| other.start + SECOND < request.start);
    requests[first..]
        .iter()
        .take_while(|other| other.start <= request.start + SECOND)
        .map(Request::wait)
        .max()
        .unwrap_or(0)
}

fn may_be_cut(evidence: &Evidence<'_>, request: &Request, execution: &Execution) -> bool {
    if !evidence.without.requests.iter().any(|other| other.visit == request.visit && other.is_served()) {
        return true;
    }

    // A follower resumes with another execution, which helps only if that succeeds and produces the same bytes.
    let reading = request.start..request.ended_at();
    let is_changed = evidence.with.changes.iter().any(|change| {
        change.page == request.page && Some(change.visible) > execution.read_at && change.visible <= reading.end
    });
    let cannot_resume = evidence.scenario.has(VaryingBodies)
        || request.page == Page::Feed
        || is_changed
        || evidence.has_fault(|fault| fault == DatabaseErrors, reading.clone(), 0);

    // A replica that shuts down gracefully knows it, so later requests must not join its bodies.
    let has_stopped = evidence.faults(Feature::stops_a_replica, reading.clone(), 3 * NOTICE).any(|fault| {
        let is_foreseeable = fault.feature == Deploy && fault.span.start < request.start;
        [execution.process, request.process].map(Some).contains(&fault.process) && !is_foreseeable
    });
    // A follower that is held up moves to a faster execution, which can fail in turn.
    let has_backup_failed = evidence.executions(request.page).iter().any(|it| {
        it.finish() == Some(Finish::BodyBroke) && execution.start < it.start && reading.contains(&it.ended_at())
    });
    // A full Redis still carries small packets.
    let outages = evidence.faults(|fault| fault.disturbs_redis() && fault != RedisFull, reading, 0);
    let outage: Ms = outages.map(|fault| length(&fault.span)).sum();

    let excuses = &evidence.excuses;
    let is_own = evidence.caller(execution).visit == request.visit;
    let needs_leader = cannot_resume && request.process != execution.process;
    excuses.grant(
        FailedWork,
        execution.failed_at().is_some() && (is_own || cannot_resume) || has_backup_failed && !is_own && cannot_resume,
    ) || excuses.grant(LostLeader, needs_leader && has_stopped)
        || excuses.grant(Outage, needs_leader && outage > BRIEF_OUTAGE)
}
