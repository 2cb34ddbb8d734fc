//! Guarantee 1: no request receives a response that is not its own, that has expired, or that a write has outdated.

use std::{iter::successors, ops::Range};

use super::{BUDGET, CATCH_UP, Evidence, Excuse::*, LEASE, QUEUED, Symptom, Violation, excuse::when};
use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*},
    history::{Change, End, Execution, FOREVER, Fault, Finish, Request},
    page::Page,
    scenario::UNREPLICATED,
};

/// The time that the replicas take to learn that a shared body has ended.
const CLOSING: Ms = 1000;

/// The shortest time for which a result is fresh after a write of unknown outcome.
const MIN_FRESH: Ms = 1000;

/// The time for which a body can be joined after the lifetime that it declares.
const LATE: Ms = 250;

/// What the bounds for lags and failed writes grant beyond one execution time.
const MARGIN: Ms = 300;

/// The time for which a near cache serves its copies without a message from Redis.
const UNCONFIRMED: Ms = 2000;

/// The longest pause between the refreshes of a page that fails.
const BACKOFF: Ms = 10_000;

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (request, execution) in evidence.answered() {
        let Request { page, start, .. } = *request;
        let answer = Answer { evidence, request, execution };
        let found = [answer.wrong(), answer.old(), answer.expired()];
        violations.extend(found.into_iter().flatten().map(|(symptom, text)| Violation {
            symptom,
            span: execution.start.min(start)..start,
            page: Some(page),
            text: format!("GET {page} at {} received {text}", Time(start)),
        }));
    }
    violations
}

/// Returns whether a fault has lost the invalidation for a change that a request's response lacks, or can have delayed it until `at`.
pub(super) fn is_undelivered(evidence: &Evidence<'_>, request: &Request, change: &Change, at: Ms) -> bool {
    let Some(execution) = evidence.source(request) else { return false };
    let answer = Answer { evidence, request, execution };
    let missed = answer.missed(change);

    let sent = missed.sent + evidence.round_trips() + when(answer.is_undone(&missed), UNREPLICATED);
    at <= answer.caught_up(&[missed.write.process], missed.sent, sent)
        || answer.is_lost(&missed, execution.read_at >= Some(change.committed))
}

type Finding = Option<(Symptom, String)>;

/// A request, and the execution whose response it has received.
struct Answer<'a> {
    evidence: &'a Evidence<'a>,
    request: &'a Request,
    execution: &'a Execution,
}

/// A change that a response lacks.
struct Missed<'a> {
    change: &'a Change,
    write: &'a Execution,
    /// The write has failed, or its client has left.
    is_unknown: bool,
    /// The response was read before the database showed the change, but after the write had committed or ended.
    is_refill: bool,
    /// Neither the invalidation nor its window removes the response, so only the stamp limits it.
    needs_stamp: bool,
    /// The time of the invalidation that the response must not outlast.
    sent: Ms,
}

impl<'a> Answer<'a> {
    fn wrong(&self) -> Finding {
        let Self { evidence, request, execution } = *self;
        let text = if execution.page != request.page {
            format!("the page {}", execution.page)
        } else if request.page.is_personal() && evidence.caller(execution).visit != request.visit {
            "the private page of another client".to_owned()
        } else if request.has_ended(End::Corrupt) {
            "a body with wrong or missing bytes, and no error".to_owned()
        } else {
            return None;
        };
        Some((Symptom::WrongResponse, text))
    }

    fn old(&self) -> Finding {
        let Self { evidence, request, execution } = *self;
        let read_at = execution.read_at?;
        let missed =
            evidence.with.changes.iter().filter(|change| change.page == request.page && change.visible > read_at);

        // A page that several writes have outdated counts with the plainest of them.
        let overdue = missed.filter_map(|change| Some((self.overdue(change)?, change)));
        let (symptom, change) = overdue.min_by_key(|(symptom, _)| *symptom)?;
        let text = format!(
            "the page as of {}, although PUT {} had committed at {} and was visible from {}",
            Time(read_at),
            evidence.with.executions[change.execution].page,
            Time(change.committed),
            Time(change.visible),
        );
        Some((symptom, text))
    }

    fn missed(&self, change: &'a Change) -> Missed<'a> {
        let Self { evidence, execution, .. } = *self;
        let write = &evidence.with.executions[change.execution];
        let ended = write.ended_at();
        let is_unknown = write.finish() != Some(Finish::Whole);
        let is_refill = execution.read_at >= Some(change.committed.min(ended));

        let window = evidence.window(write, change.page).unwrap_or(0);
        let is_late = is_refill && (ended < change.committed || change.committed + window < change.visible);
        Missed { change, write, is_unknown, is_refill, needs_stamp: is_unknown && is_late, sent: ended }
    }

    /// Returns the symptom if the response should have had a change that it lacks.
    fn overdue(&self, change: &'a Change) -> Option<Symptom> {
        let Self { evidence, request, execution } = *self;
        let Evidence { scenario, excuses, .. } = evidence;
        if request.start <= change.committed {
            return None;
        }
        let missed = self.missed(change);
        let Missed { write, is_unknown, is_refill, needs_stamp, .. } = missed;
        // The `purge_all` of an import removes what is older, and opens no window. Only its request does, which expires.
        let is_purged = write.page == Page::Import && !is_refill;
        let only_expires = is_unknown || scenario.has(Expire) && !evidence.is_accepted(write) && !is_purged;

        let answered = evidence.caller(write).end.filter(|(_, end)| matches!(end, End::Whole | End::Error));
        let acknowledged = answered.map_or(write.ended_at().max(change.committed), |(at, _)| at);
        let due = acknowledged + when(only_expires && scenario.has(Expire), scenario.stale_while_revalidate);
        if request.start <= due || is_refill && request.start <= change.visible {
            return None;
        }

        let lag = change.visible - change.committed;
        let produced = execution.ended_at().min(execution.working().end + LEASE) - execution.start;
        let settling = 2 * lag + produced + MARGIN + when(is_unknown, MIN_FRESH);
        let delay = change.visible.saturating_sub(write.ended_at());
        let shown = write.ended_at() + (2 * delay).max(delay + produced + MIN_FRESH) + MARGIN;
        let in_doubt = when(needs_stamp, shown.saturating_sub(acknowledged));

        let is_kept = is_refill || only_expires;
        let window = evidence.window(write, change.page);
        let is_covered = window.is_some_and(|window| !is_refill || lag <= window || needs_stamp);
        let is_in_transit = match scenario.near_cache_lag {
            0 => scenario.has(NearCache) || only_expires,
            _ => only_expires && !self.is_near_hit_with_lag(),
        };
        let replaces_error = scenario.stale_if_error > 0 && self.replaces_error();
        let allowances = [
            (InTransit, when(is_in_transit || answered.is_none(), evidence.round_trips())),
            (LateWrite, when(is_refill && !needs_stamp, settling)),
            (LateCommit, in_doubt),
            (Outage, self.delivered(&missed, is_kept, answered.is_some()).saturating_sub(acknowledged)),
            (InsteadOfError, when(is_kept, if replaces_error { FOREVER } else { self.instead_of_wait() })),
            (UnseenWrite, when(!is_covered || self.is_lost(&missed, is_refill), FOREVER)),
        ];
        (!excuses.cover(request.start - due, &allowances)).then_some(match (is_unknown, is_refill) {
            (true, true) if needs_stamp => Symptom::OldAfterLateCommit,
            (true, _) => Symptom::OldAfterFailedWrite,
            (false, true) => Symptom::OldAfterLag,
            (false, false) => Symptom::OldPage,
        })
    }

    /// Returns the time until which outages can have kept a write from the replica of the request, or zero.
    fn delivered(&self, missed: &Missed<'_>, is_kept: bool, is_answered: bool) -> Ms {
        let Self { evidence, request, execution } = *self;
        let Missed { change, write, sent, .. } = *missed;
        let sending = sent..sent.max(change.visible) + evidence.round_trips();
        let is_undone = self.is_undone(missed);
        if request.process == write.process && !is_kept && !is_undone {
            // The writer knows of its own removal. If its client has left, nothing shows when it stopped waiting for Redis.
            return when(!is_answered && evidence.is_cut_off(write.process, sending), sent + BUDGET);
        }

        // With a lag, a near hit can only lack a write that has not returned, or that Redis lacks too.
        let has_waited = is_answered && !missed.needs_stamp && !is_undone;
        let both = [write.process, request.process];
        let processes = if has_waited && self.is_near_hit_with_lag() { &both[..1] } else { &both };
        let caught_up = self.caught_up(processes, sending.start, sending.end + when(is_undone, UNREPLICATED));
        // Work that has lost its lease, or never had one, learns of no write.
        let lacks_lease = self.outages(execution.process, execution.start..sending.end).next().is_some();
        let joinable = execution.ended_at().min(execution.working().end + LEASE) + evidence.round_trips();
        caught_up.min(self.last_copy()).max(when(lacks_lease, joinable))
    }

    fn is_near_hit_with_lag(&self) -> bool {
        self.evidence.scenario.near_cache_lag > 0 && self.request.is_near_hit()
    }

    /// Returns the faults that can hide a write from a process. A full Redis accepts writes, but they do not reach an outage cache.
    fn outages(&self, process: usize, span: Range<Ms>) -> impl Iterator<Item = &Fault> {
        let has_copies = self.evidence.scenario.has(OutageCache);
        self.evidence.outages(process, span).filter(move |fault| fault.feature != RedisFull || has_copies)
    }

    /// Returns when the local copy of the response ends, if the request has had no way to Redis.
    fn last_copy(&self) -> Ms {
        let Self { evidence, request, execution } = *self;
        let waiting = request.waiting();
        let outages = evidence.outages(request.process, waiting.clone());
        let total =
            outages.filter(|it| it.feature != RedisFull && it.span.start <= waiting.start && waiting.end < it.span.end);
        let lag = evidence.scenario.near_cache_lag;
        let kept = evidence.scenario.outage_ttl.max(when(evidence.scenario.has(NearCache) && lag == 0, UNCONFIRMED));
        let end = |outage: Ms| {
            if self.is_near_hit_with_lag() {
                return outage + lag;
            }

            // A refresh that has begun before the outage keeps serving its stale response, also while it is queued.
            let scenario = evidence.scenario;
            let serves_stale =
                scenario.stale_while_revalidate > 0 || scenario.stale_if_error > 0 && self.replaces_error();
            if serves_stale
                && evidence.needs_permit(request)
                && evidence.is_mostly_busy(outage.saturating_sub(QUEUED)..outage)
                && evidence.stays_busy(outage, request)
            {
                return FOREVER;
            }
            let here = evidence.executions(request.page).iter().filter(|it| it.process == request.process);
            let refreshes = here.filter(|it| serves_stale && evidence.caller(it).start <= outage);
            refreshes.map(|it| it.ended_at()).fold(outage.max(execution.ended_at()) + kept + BUDGET, Ms::max)
        };
        total.map(|fault| end(fault.span.start)).min().unwrap_or(FOREVER)
    }

    /// Returns when these processes have caught up with the outages between two times, or zero if there are none. Outages that follow
    /// each other leave no time for that, and count as one.
    fn caught_up(&self, processes: &[usize], from: Ms, to: Ms) -> Ms {
        let end = |to: Ms| {
            let outages = processes.iter().flat_map(|process| self.outages(*process, from..to));
            outages.map(|fault| fault.span.end + CATCH_UP).max()
        };
        successors(end(to), |last| end(*last).filter(|later| later > last)).last().unwrap_or(0)
    }

    fn is_undone(&self, missed: &Missed<'_>) -> bool {
        let unreplicated = missed.sent..missed.sent + UNREPLICATED + self.evidence.round_trips();
        self.evidence.has_fault(|fault| fault == RedisFailover, unreplicated, 0)
    }

    /// Returns whether the writer has died before Redis had its invalidation, or Redis has lost the window before a refill.
    fn is_lost(&self, missed: &Missed<'_>, is_refill: bool) -> bool {
        let Self { evidence, execution, .. } = *self;
        let Missed { write, sent, .. } = *missed;
        let arrived = sent + evidence.round_trips();
        let retried = self.caught_up(&[write.process], sent, arrived + when(self.is_undone(missed), UNREPLICATED));
        evidence.death(write.process) <= arrived.max(retried)
            || is_refill && evidence.has_fault(Feature::loses_data, sent..execution.ended_at(), 0)
    }

    /// Returns whether the handler has failed for this page, and has had no chance since to show that it works again.
    fn replaces_error(&self) -> bool {
        let Self { evidence, request, execution } = *self;
        let executions = evidence.executions(request.page);
        let mut failures = executions.iter().filter_map(|other| other.failed_at());
        failures.any(|at| (execution.start..=request.waiting().end).contains(&at) && request.start <= at + BACKOFF)
    }

    /// Returns the window of `stale_if_error` if the request has waited for a busy database, or until it would have been refused.
    fn instead_of_wait(&self) -> Ms {
        let Self { evidence, request, .. } = *self;
        let scenario = evidence.scenario;
        let has_queued =
            scenario.has(MaxExecutions) && request.wait() >= QUEUED && evidence.busy_time(request.waiting()) > 0;
        let has_timed_out = scenario.wait_timeout.is_some_and(|timeout| request.wait() + 1 >= timeout);
        when(has_queued || has_timed_out, scenario.stale_if_error)
    }

    fn expired(&self) -> Finding {
        let Self { evidence, request, execution } = *self;
        let scenario = evidence.scenario;
        let is_declared = scenario.max_age.is_some() && request.page != Page::Feed;
        // A declared lifetime counts from the head. A TTL counts from the time at which the response is complete.
        let born = if is_declared { execution.head_at? } else { execution.ended_at() };
        let expiry = born + scenario.lifetime() + scenario.stale_while_revalidate;
        if request.start <= expiry {
            return None;
        }

        let is_shared_body = execution.page.is_streamed() || execution.stalled_at.is_some();
        // A body that may become a stale copy is recorded to its end, and can be joined meanwhile.
        let recorded = when(scenario.stale_if_error > 0, execution.ended_at().min(born + LEASE).saturating_sub(expiry));
        let on_error = if self.replaces_error() { scenario.stale_if_error } else { self.instead_of_wait() };
        // The flight of a leader that cannot report its end stays open in Redis.
        let until_closed =
            born..execution.ended_at().min(request.start) + when(is_shared_body, CLOSING) + evidence.round_trips();
        let is_open = request.process != execution.process
            && (evidence.is_cut_off(execution.process, until_closed.clone())
                || evidence.death(execution.process) <= until_closed.end);
        let allowances = [
            (InTransit, evidence.round_trips()),
            (LateJoin, when(is_shared_body, if is_declared { LATE + recorded } else { CLOSING })),
            (InsteadOfError, on_error.saturating_sub(scenario.stale_while_revalidate)),
            (Outage, when(evidence.is_cut_off(request.process, born..request.waiting().end), BUDGET)),
            (LostLeader, when(is_open, LEASE)),
        ];

        let symptom = if is_shared_body { Symptom::ExpiredStream } else { Symptom::Expired };
        (!evidence.excuses.cover(request.start - expiry, &allowances))
            .then(|| (symptom, format!("the response of {}, which had expired at {}", Time(born), Time(expiry))))
    }
}
