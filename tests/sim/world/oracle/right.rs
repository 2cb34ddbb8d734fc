//! Guarantee 1: no request receives a response that is not its own, that has expired, or that a write has outdated.

use std::{iter::successors, ops::Range};

use super::{Evidence, RECOVERY, Symptom, Violation, splits_the_fleet};
use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*},
    history::{Change, End, Execution, FOREVER, Fault, Finish, Request},
    page::Page,
};

/// The time after a fault of Redis within which invalidations are retried, and copies in a near cache end.
const CATCH_UP: Ms = 2000;

/// The time for which requests can join a body whose work has no lease.
const JOIN_WITHOUT_LEASE: Ms = 5000;

/// The time for which a body is recorded for the cache. It counts as part of the execution.
const RECORDING: Ms = 5000;

/// The time that the replicas take to learn that a shared body has ended.
const CLOSING: Ms = 1000;

/// The time for which a page may outlive a write that has failed after its commit.
const AFTER_FAILED_WRITE: Ms = 1000;

/// The time for which an expired result can still be joined: a streamed body, or any result on a replica that was frozen.
const LATE: Ms = 250;

/// The longest time for which the response to a write waits for its invalidation, with a margin.
const BUDGET: Ms = 260;

/// What the bounds for lags and failed writes grant beyond one execution time.
const MARGIN: Ms = 300;

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (request, execution) in evidence.answered() {
        let Request { page, start, .. } = *request;
        let found = [
            wrong(evidence, request, execution),
            old(evidence, request, execution),
            expired(evidence, request, execution),
        ];
        violations.extend(found.into_iter().flatten().map(|(symptom, text)| Violation {
            symptom,
            span: execution.start.min(start)..start,
            page: Some(page),
            text: format!("GET {page} at {} received {text}", Time(start)),
        }));
    }
    violations
}

type Finding = Option<(Symptom, String)>;

fn wrong(evidence: &Evidence<'_>, request: &Request, execution: &Execution) -> Finding {
    let text = if execution.page != request.page {
        format!("the page {}", execution.page)
    } else if request.page == Page::Account && evidence.with.requests[execution.request].visit != request.visit {
        "the private page of another client".to_owned()
    } else if request.end.is_some_and(|(_, end)| end == End::Corrupt) {
        "a body with wrong or missing bytes, and no error".to_owned()
    } else {
        return None;
    };
    Some((Symptom::WrongResponse, text))
}

fn old(evidence: &Evidence<'_>, request: &Request, execution: &Execution) -> Finding {
    let read_at = execution.read_at?;
    let missed = evidence.with.changes.iter().filter(|change| change.page == request.page && change.visible > read_at);
    let overdue = missed.filter_map(|change| {
        let (symptom, due) = deadline(evidence, change, request, execution);
        (request.start > due && !is_excused(evidence, request, execution, change)).then_some((symptom, change))
    });

    // A page that several writes have outdated counts with the plainest of them.
    let (symptom, change) = overdue.min_by_key(|(symptom, _)| *symptom)?;
    let write = &evidence.with.executions[change.execution];
    let text = format!(
        "the page as of {}, although PUT {} had committed at {} and was visible from {}",
        Time(read_at),
        write.page,
        Time(change.committed),
        Time(change.visible),
    );
    Some((symptom, text))
}

/// Returns the time after which no request may receive the response of an execution that has missed a change, and the symptom if one does.
fn deadline(evidence: &Evidence<'_>, change: &Change, request: &Request, execution: &Execution) -> (Symptom, Ms) {
    let scenario = evidence.scenario;
    let write = &evidence.with.executions[change.execution];
    let writer = &evidence.with.requests[write.request];
    let acknowledged = match (writer.end, write.finish()) {
        // A replica that dies between the commit and the invalidation leaves the old page.
        (Some((_, End::ReplicaGone)), _) | (_, None | Some(Finish::Cancelled)) => FOREVER,
        (Some((at, End::Whole | End::Error)), _) => at,
        // The client has left, and the write has continued without it.
        _ if evidence.has_fault(Feature::disturbs_redis, write.ended_at()..write.ended_at(), 0) => {
            write.ended_at() + BUDGET
        }
        _ => write.ended_at() + evidence.round_trips(),
    };
    let delivered = acknowledged + if scenario.has(NearCache) { evidence.round_trips() } else { 0 };
    let lag = change.visible - change.committed;
    let produced = execution.ended_at().min(execution.head_at.unwrap_or(FOREVER) + RECORDING);
    let settled = delivered + 2 * lag + (produced - execution.start) + MARGIN;

    // If no setting connects the write with this page, only its lifetime applies.
    let Some(window) = evidence.window(write, change.page) else { return (Symptom::OldPage, FOREVER) };
    let has_failed = write.finish() == Some(Finish::Failed);
    let is_refill = lag > 0 && execution.read_at >= Some(change.committed);
    if !has_failed && !is_refill {
        return (Symptom::OldPage, delivered);
    }

    // A page that is provisional, or was not removed, may replace an error for as long as it would have without the write.
    let replaces_error = may_replace_error(evidence, request.start..request.ended_at());
    // Redis keeps the window, so work knows nothing of it while Redis is away, or has lost it.
    let until_read = change.committed..execution.start;
    let is_lost =
        execution.start > change.committed && evidence.has_fault(Feature::disturbs_redis, until_read, CATCH_UP);
    let is_covered = lag <= window && !replaces_error && !is_lost;
    match has_failed {
        _ if !is_covered => (Symptom::OldPage, FOREVER),
        true if execution.start > delivered => (Symptom::OldAfterFailedWrite, settled + AFTER_FAILED_WRITE),
        // The page from before the write expires, and then its stale window applies.
        true => (Symptom::OldAfterFailedWrite, settled + AFTER_FAILED_WRITE + scenario.stale_while_revalidate),
        false => (Symptom::OldAfterLag, settled),
    }
}

fn may_replace_error(evidence: &Evidence<'_>, span: Range<Ms>) -> bool {
    let is_error = |fault| matches!(fault, DatabaseErrors | BrokenBody | StalledBody);
    // A stale copy also replaces a standing queue.
    let is_queue = |fault| evidence.scenario.has(MaxExecutions) && matches!(fault, Slowdown | Crowd | Crawler);
    let has_queued = evidence.with.log.iter().any(|line| line.at <= span.end && line.text.contains("misses queue for"));
    evidence.scenario.has(Shedding)
        || has_queued
        || evidence.has_fault(|fault| is_error(fault) || is_queue(fault), span, 10_000)
}

/// Returns whether a fault has kept the invalidation from the replica of the request, within the bounds of the guarantees.
fn is_excused(evidence: &Evidence<'_>, request: &Request, execution: &Execution, change: &Change) -> bool {
    let write = &evidence.with.executions[change.execution];
    let invalidating = write.ended_at()..write.ended_at() + evidence.round_trips();

    // An invalidation and its retries end with the process of the writer.
    let retrying = evidence.faults(Feature::disturbs_redis, invalidating.clone(), CATCH_UP);
    let sent = retrying.map(|fault| fault.span.end + CATCH_UP).fold(invalidating.end, Ms::max);
    if evidence
        .faults(Feature::stops_a_replica, invalidating.start..sent, 0)
        .any(|fault| fault.process == Some(write.process))
    {
        return true;
    }
    // The writer holds nothing back for a write that has failed, because any client can cause one.
    if request.process == write.process && write.finish() != Some(Finish::Failed) {
        return false;
    }

    // A replica without Redis misses the writes of the others. So does a near cache while its replica is frozen.
    let waited = request.start..request.head.map_or(request.start, |head| head.at);
    let is_deaf = |fault: Feature| fault.disturbs_redis() || fault == Freeze && evidence.scenario.has(NearCache);
    // Outages that follow each other leave no time to catch up, and count as one.
    let began = |fault: &Fault| {
        let earlier = |start: &Ms| {
            let starts = evidence.faults(is_deaf, *start..*start, CATCH_UP).map(|fault| fault.span.start);
            starts.min().filter(|earlier| earlier < start)
        };
        successors(Some(fault.span.start), earlier).any(|start| start <= invalidating.end)
    };
    let is_missed = evidence.faults(is_deaf, waited, CATCH_UP).any(began);

    // Work that has lost its lease, or never had one, does not learn of them either.
    let joinable = execution.ended_at().min(execution.head_at.unwrap_or(FOREVER) + JOIN_WITHOUT_LEASE);
    let lacks_lease = evidence.has_fault(Feature::disturbs_redis, execution.start..request.start, CATCH_UP);
    is_missed || lacks_lease && request.start <= joinable + evidence.round_trips()
}

fn expired(evidence: &Evidence<'_>, request: &Request, execution: &Execution) -> Finding {
    let scenario = evidence.scenario;
    let is_declared = scenario.max_age.is_some() && request.page != Page::Feed;
    // A declared lifetime counts from the head. A TTL counts from the time at which the response is complete.
    let born = if is_declared { execution.head_at? } else { execution.ended_at() };

    let until_answered = born.min(request.start)..request.ended_at();
    let may_replace_error = may_replace_error(evidence, until_answered.clone());
    let stale = scenario.stale_while_revalidate.max(if may_replace_error { scenario.stale_if_error } else { 0 });
    let is_disturbed = |kind: fn(Feature) -> bool| evidence.has_fault(kind, until_answered.clone(), 0);
    let is_shared_body = execution.page.is_streamed() || execution.stalled_at.is_some();
    let mut freezes = evidence.faults(|fault| fault == Freeze, until_answered.clone(), 0);
    let mut partitions = evidence.faults(|fault| fault == Partition, until_answered.clone(), 0);
    let delay = match is_shared_body {
        // The result of a leader that is cut off reaches Redis late, and its flight is open until then.
        false
            if request.process != execution.process
                && partitions.any(|fault| fault.process == Some(execution.process)) =>
        {
            RECOVERY
        }
        true if !is_declared && is_disturbed(splits_the_fleet) => RECOVERY,
        true if !is_declared => CLOSING,
        // The offer of a frozen leader stays in Redis for its lease.
        true if request.process != execution.process
            && freezes.any(|fault| fault.process == Some(execution.process)) =>
        {
            RECOVERY
        }
        _ if is_disturbed(Feature::disturbs_redis) => CATCH_UP,
        _ if is_shared_body || is_disturbed(|fault| fault == Freeze) => LATE + evidence.round_trips(),
        _ => evidence.round_trips(),
    };

    // A body that may become a stale copy is recorded to its end, and can be joined meanwhile.
    let recorded =
        if is_declared && scenario.stale_if_error > 0 { execution.ended_at().min(born + RECORDING) } else { 0 };
    let expiry = recorded.max(born + scenario.lifetime() + stale);
    let symptom = if request.start <= execution.ended_at() + delay { Symptom::ExpiredStream } else { Symptom::Expired };
    (request.start > expiry + delay)
        .then(|| (symptom, format!("the response of {}, which had expired at {}", Time(born), Time(expiry))))
}
