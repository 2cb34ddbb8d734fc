//! Guarantee 5: each lasting degradation has a warning that names its cause, and no warning is false or floods the log.

use std::{collections::HashMap, ops::Range};

use super::{CATCH_UP, Evidence, Excuse, LEASE, NOTICE, Symptom, Violation, findings, length, overlap};
use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*},
    history::{End, Request},
    log::{Level, Line},
    page::Page,
    scenario::TRAFFIC,
};

/// A degradation that takes this long is lasting.
const LASTING: Ms = 3000;

/// A warning is repeated only after its cause has been absent for this time.
pub(super) const QUIET: Ms = 10_000;

/// A queue for permits stands if a request has been in it for this long.
const STANDING: Ms = 1000;

/// The default of `max_work`.
const MAX_WORK: Ms = 60_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Cause {
    NoRedis,
    LostLease,
    Restart,
    StandingQueue,
    BeyondLimit,
    FailingWork,
    SlowWork,
    Undelivered,
    Stall,
    Cut,
    SlowLink,
    TooFar,
    NoRoom,
    DiskFails,
    LacksRules,
    LimitWillNotHold,
    UniqueKeys,
    Private,
    LostWriter,
    BroadFailure,
}

/// The time after which a silent writer counts as gone, less that between two of its probes.
const SILENCE: Ms = 14_000;

pub(super) const LOST_WRITERS: &str = "processes that had written have not reached redis";

/// The words by which a warning names its cause. Any other warning is false.
const PHRASES: [(&str, Cause); 25] = [
    ("with an unknown outcome has expired all responses", Cause::BroadFailure),
    (LOST_WRITERS, Cause::LostWriter),
    ("has restarted from a snapshot", Cause::Restart),
    ("replicas do not share responses", Cause::NoRedis),
    ("redis does not hand out the permits", Cause::NoRedis),
    ("redis has lost the lease", Cause::LostLease),
    ("misses queue", Cause::StandingQueue),
    ("work runs beyond the limit", Cause::BeyondLimit),
    ("has failed several times in a row", Cause::FailingWork),
    ("has failed, so callers receive the stored result", Cause::FailingWork),
    ("keeps failing", Cause::FailingWork),
    ("takes longer than 60s", Cause::SlowWork),
    ("`drain` has given up on invalidations", Cause::Undelivered),
    ("has stalled", Cause::Stall),
    ("broke off", Cause::Cut),
    ("less than 1 MB/s", Cause::SlowLink),
    ("too far away for a `near_cache_lag`", Cause::TooFar),
    ("used up their memory and disk", Cause::NoRoom),
    ("a client was too slow", Cause::NoRoom),
    ("response was too slow", Cause::NoRoom),
    ("temporary file", Cause::DiskFails),
    ("a write invalidates only its own URI", Cause::LacksRules),
    ("will not hold under overload", Cause::LimitWillNotHold),
    ("missed with a new value in the query parameter \"q\"", Cause::UniqueKeys),
    ("got a response whose header \"cache-control\" forbids sharing", Cause::Private),
];

/// A warning that is due within a span, from one process or from any.
struct Due {
    cause: Cause,
    span: Range<Ms>,
    process: Option<usize>,
}

pub fn check(evidence: &Evidence<'_>, log: &[Line]) -> Vec<Violation> {
    let lines = log.iter().filter(|line| line.level == Level::Warning);
    let (of_verify, lines): (Vec<_>, Vec<_>) = lines.partition(|line| line.text.contains("verify in the layer"));
    let mut violations = findings::check(evidence, &of_verify);
    let mut found = |symptom, span, text| violations.push(Violation { symptom, span, page: None, text });

    let mut warnings = Vec::new();
    let mut last = HashMap::new();
    for line in lines {
        let Line { at, process, ref text, .. } = *line;
        let named = PHRASES.into_iter().find(|(phrase, _)| text.contains(phrase));
        let Some((phrase, cause)) = named.filter(|(_, cause)| exists(evidence, *cause, process, at)) else {
            found(
                Symptom::FalseAlarm,
                at..at,
                format!("process {process} logged without that cause at {}: {text}", Time(at)),
            );
            continue;
        };
        warnings.push((cause, line));

        // Each route has its own line.
        let subject = if cause == Cause::BroadFailure { text } else { phrase };
        if let Some(before) = last.insert((process, subject), at).filter(|before| at - before < QUIET) {
            let is_another =
                cause == Cause::NoRedis && evidence.outages(process, at..at).any(|it| it.span.start >= before);
            if !evidence.excuses.grant(Excuse::Outage, is_another) {
                let text = format!("process {process} logged at {} and again at {}: {text}", Time(before), Time(at));
                found(Symptom::LogFlood, before..at, text);
            }
        }
    }

    for Due { cause, span, process } in outages(evidence).into_iter().chain(overloads(evidence)).chain(bodies(evidence))
    {
        // An earlier warning stands while its cause keeps returning. The replicas of an outage report its end after a second.
        let gap = if cause == Cause::NoRedis { 2 * NOTICE } else { QUIET };
        let stands = |line: &Line| {
            let mut seen = line.at;
            (line.at..span.start).step_by(100).all(|at| {
                seen = if exists(evidence, cause, line.process, at) { at } else { seen };
                at - seen < gap
            })
        };
        let is_logged = warnings.iter().any(|&(named, line)| {
            named == cause
                && process.is_none_or(|process| process == line.process)
                && line.at <= span.end
                && stands(line)
        });
        if !is_logged {
            let who = process.map_or("any process".to_owned(), |process| format!("process {process}"));
            let text = format!("no warning of {who} named {cause:?} from {} to {}", Time(span.start), Time(span.end));
            found(Symptom::Silent, span, text);
        }
    }
    violations
}

/// Returns whether most reads that a process has served so far have cost an execution. The layer judges by a sample of them.
fn saves_little(evidence: &Evidence<'_>, process: usize, at: Ms) -> bool {
    let reads = evidence
        .with
        .requests
        .iter()
        .filter(|it| it.process == process && !it.is_write && it.waiting().end <= at && it.is_served());
    let executions =
        evidence.with.executions.iter().filter(|it| it.process == process && !it.is_write && it.start < at);
    2 * executions.count() >= reads.count()
}

/// Returns whether a process has reason to name a cause at a time.
fn exists(evidence: &Evidence<'_>, cause: Cause, process: usize, at: Ms) -> bool {
    let Evidence { scenario, with, .. } = evidence;
    let lately = evidence.last_awake(process, at).saturating_sub(NOTICE)..at + evidence.round_trips();
    let mut executions = with.executions.iter();
    let mut requests = with.requests.iter();
    match cause {
        Cause::NoRedis => evidence.is_cut_off(process, at..at),
        // A leader learns of it with its next renewal, which is late among many flights. A hedge loses it with its leader.
        Cause::LostLease => {
            let mut running =
                executions.filter(|it| it.process == process && overlap(&(it.start..it.ended_at()), &lately));
            evidence.is_cut_off(process, lately.clone())
                || running.any(|it| {
                    let span = it.start.max(at.saturating_sub(LEASE))..at;
                    let mut beside = evidence.executions(it.page).iter().filter(|other| other.ended_at() >= it.start);
                    beside.any(|other| {
                        span.contains(&evidence.death(other.process))
                            || evidence.is_cut_off(other.process, span.clone())
                    })
                })
        }
        // Another outage can delay the first connection after it.
        Cause::Restart => {
            evidence.has_fault(|fault| fault == RedisRestart, 0..at, CATCH_UP) && evidence.is_cut_off(process, at..at)
        }
        Cause::StandingQueue => {
            let has_queued =
                |it: &Request| overlap(&it.waiting(), &lately) && (2 * it.wait() >= STANDING || it.has_left());
            scenario.has(MaxExecutions) && evidence.busy_time(lately.clone()) > 0 && requests.any(has_queued)
        }
        Cause::BeyondLimit => executions.any(|it| lately.contains(&it.start) && evidence.follows_timeout(it)),
        Cause::FailingWork => executions.filter(|it| !it.is_write).any(|it| {
            let has_recovered = || {
                let mut later = evidence.executions(it.page).iter().filter(|other| it.start < other.start);
                later.any(|other| other.ended_at() + NOTICE < at && evidence.ends_failures(other))
            };
            it.failed_at().is_some_and(|failed| failed <= at && (at < failed + QUIET || !has_recovered()))
        }),
        Cause::SlowWork => {
            executions.any(|it| it.process == process && it.start + MAX_WORK <= at && at <= it.ended_at())
        }
        Cause::Undelivered => evidence.invalidations.iter().filter(|it| it.process == process).any(|it| {
            overlap(&(it.span.start..it.span.end + evidence.round_trips()), &(at..at))
                || evidence.is_cut_off(process, lately.clone())
        }),
        Cause::Stall => {
            executions.any(|it| it.stalled_at.is_some_and(|stalled| overlap(&(stalled..it.ended_at()), &lately)))
        }
        Cause::Cut => requests.any(|it| it.has_ended(End::Cut) && lately.contains(&it.ended_at())),
        Cause::SlowLink => evidence.has_fault(|fault| fault.disturbs_redis() || fault == Freeze, lately, NOTICE),
        Cause::TooFar => (1..4 * 2 * scenario.redis_delay).contains(&scenario.near_cache_lag),
        Cause::NoRoom => {
            evidence.lacks_room(lately) || scenario.has(NoDisk) && scenario.during(SlowReaders, at).is_some()
        }
        Cause::UniqueKeys => {
            requests.any(|it| matches!(it.page, Page::Search(_)) && it.start < at)
                && saves_little(evidence, process, at)
        }
        Cause::Private => scenario.has(PrivatePages) && saves_little(evidence, process, at),
        Cause::LostWriter => evidence.writes.iter().any(|write| {
            let mut outages = evidence.outages(write.process, write.start..at);
            evidence.death(write.process) < at.saturating_sub(SILENCE)
                || outages.any(|it| it.process.is_some() && length(&it.span) + CATCH_UP >= SILENCE)
        }),
        Cause::BroadFailure => {
            let mut writes = evidence.writes.iter().filter(|write| write.process == process);
            scenario.has(TagExtensions) && writes.any(|write| write.start <= at && evidence.doubted_at(write).is_some())
        }
        Cause::DiskFails => scenario.has(NoDisk),
        Cause::LacksRules => {
            scenario.has(DefaultReach)
                && scenario.has(MaxAge)
                && !scenario.has(Everything)
                && !scenario.has(Rules)
                && evidence.writes.iter().any(|it| lately.contains(&it.ended_at()))
        }
        Cause::LimitWillNotHold => scenario.has(MaxExecutions) && scenario.has(WaitTimeout) && !scenario.has(Shedding),
    }
}

/// Each process that runs a miss during a lasting fault of Redis must report that fault.
fn outages(evidence: &Evidence<'_>) -> Vec<Due> {
    let mut due = Vec::new();
    for fault in evidence.with.faults.iter().filter(|it| it.feature.disturbs_redis() && length(&it.span) >= LASTING) {
        let span = fault.span.start..fault.span.start + LASTING;
        for process in fault.process.map_or(0..evidence.scenario.replicas, |process| process..process + 1) {
            let has_missed = evidence.with.executions.iter().any(|it| {
                let is_within = span.start < evidence.caller(it).start && it.ended_at() + NOTICE < span.end;
                it.process == process && is_within && !it.is_write && !it.page.is_personal()
            });
            let has_stopped =
                evidence.faults(Feature::stops_a_replica, span.clone(), 0).any(|it| it.process == Some(process));
            due.extend((has_missed && !has_stopped).then(|| Due {
                cause: Cause::NoRedis,
                span: span.clone(),
                process: Some(process),
            }));
        }
    }
    due
}

/// A limit must report a queue in which it keeps losing or delaying clients, and work that keeps running beyond it.
fn overloads(evidence: &Evidence<'_>) -> Vec<Due> {
    let Evidence { scenario, with, .. } = evidence;
    if !scenario.has(MaxExecutions) {
        return Vec::new();
    }

    // Nobody shares a page that has one client, so only a permit can have delayed it.
    let alone = with.requests.iter().filter(|it| matches!(it.page, Page::Cold(_)) && evidence.is_in_overload(it));
    let mut queued = Vec::new();
    let mut beyond = Vec::new();
    for request in alone.filter(|it| !evidence.is_cut_off(it.process, it.waiting())) {
        match evidence.executions(request.page).first() {
            Some(execution) if evidence.follows_timeout(execution) => beyond.push(execution.start),
            Some(execution) if execution.start <= request.start + STANDING => {}
            _ => queued.push(request.waiting().end.min(request.start + STANDING)),
        }
    }

    // Lasting means at least five times in each of four seconds.
    let due = |(cause, times): (Cause, Vec<Ms>)| {
        let is_frequent = |from: Ms| times.iter().filter(|at| (from..from + 1000).contains(at)).count() >= 5;
        let start = TRAFFIC.step_by(500).find(|start| (*start..=start + LASTING).step_by(1000).all(is_frequent))?;
        Some(Due { cause, span: start..start + LASTING + 2 * NOTICE, process: None })
    };
    [(Cause::StandingQueue, queued), (Cause::BeyondLimit, beyond)].into_iter().filter_map(due).collect()
}

/// A body that is cut, or that stalls for `body_timeout`, must be reported if other clients than its own read it.
fn bodies(evidence: &Evidence<'_>) -> impl Iterator<Item = Due> {
    let followers =
        evidence.answered().filter(|(request, execution)| evidence.caller(execution).visit != request.visit);
    followers.filter_map(|(request, execution)| {
        let end = request.ended_at();
        if request.has_ended(End::Cut) {
            return Some(Due { cause: Cause::Cut, span: end..end + NOTICE, process: None });
        }
        let stalled = execution.stalled_at.filter(|at| at + LEASE < end.min(execution.ended_at()))?;
        let span = stalled..stalled + LEASE + NOTICE;
        let is_frozen = evidence.has_fault(|fault| fault == Freeze, span.clone(), 0);
        (!is_frozen).then_some(Due { cause: Cause::Stall, span, process: None })
    })
}
