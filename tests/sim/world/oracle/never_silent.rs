//! Guarantee 5: each lasting degradation has a warning, and no warning is false or floods the log.

use std::collections::HashMap;

use super::{Evidence, Symptom, Violation};
use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*},
    history::{Fault, Request},
    log::{Level, Line},
};

/// A fault of Redis that takes this long is lasting.
const LASTING: Ms = 3000;

/// A warning may be repeated after its cause has been absent for this time.
const QUIET: Ms = 10_000;

/// A queue for permits stands if a request has been in it for this long.
const STANDING: Ms = 1000;

/// `others` are the violations of the other guarantees.
pub fn check(evidence: &Evidence<'_>, others: &[Violation]) -> Vec<Violation> {
    let warnings: Vec<_> = evidence.with.log.iter().filter(|line| line.level == Level::Warning).collect();
    // A layer without rules rightly recommends them at its first write. That is neither false, nor a warning of any fault.
    let lacks_rules = !evidence.scenario.has(Everything) && !evidence.scenario.has(Rules);
    let is_advice = |line: &Line| lacks_rules && line.text.contains("everything()");
    let alarms: Vec<_> = warnings.iter().copied().filter(|line| !is_advice(line)).collect();

    let mut violations = silences(evidence, others, &alarms);
    violations.extend(false_alarm(evidence, &alarms));
    violations.extend(flood(evidence, &warnings));
    violations
}

fn silences(evidence: &Evidence<'_>, others: &[Violation], warnings: &[&Line]) -> Vec<Violation> {
    use Symptom::{FewerServed, JoinedStalledBody, LowGoodput, NoRecovery};
    let harm = others
        .iter()
        .filter(|other| matches!(other.symptom, FewerServed | LowGoodput | NoRecovery | JoinedStalledBody));
    let harm = harm.map(|other| (other.span.clone(), other.text.clone()));
    // A full Redis still serves hits, so it degrades nothing until there is a miss.
    let outages =
        evidence.with.faults.iter().filter(|fault| fault.feature.disturbs_redis() && fault.feature != RedisFull);
    // A partition ends with its process.
    let is_cut_short = |outage: &Fault| {
        let start = outage.span.start..outage.span.start + LASTING;
        let mut stops = evidence.faults(Feature::stops_a_replica, start, 0);
        outage.process.is_some() && stops.any(|stop| stop.process == outage.process)
    };
    let outages = outages.filter(|fault| fault.span.end - fault.span.start >= LASTING && !is_cut_short(fault));
    let outages =
        outages.map(|fault| (fault.span.clone(), format!("{:?} began at {}", fault.feature, Time(fault.span.start))));

    // A run is shorter than the minute after which a lasting cause is logged again, so any earlier warning counts.
    let silent = harm.chain(outages).filter(|(span, _)| warnings.iter().all(|line| line.at > span.end + LASTING));
    silent
        .map(|(span, text)| Violation {
            symptom: Symptom::Silent,
            span,
            page: None,
            text: format!("no warning, although {text}"),
        })
        .collect()
}

fn false_alarm(evidence: &Evidence<'_>, warnings: &[&Line]) -> Option<Violation> {
    let scenario = evidence.scenario;
    // Close to the capacity, a queue can stand by chance.
    let is_true = |line: &Line| {
        let has_waited = |request: &Request| {
            request.start + STANDING <= line.at && request.head.is_none_or(|head| request.start + STANDING <= head.at)
        };
        line.text.contains("misses queue") && evidence.with.requests.iter().any(has_waited)
    };
    let line = warnings.iter().find(|line| !is_true(line))?;
    let has_cause = evidence.has_fault(|fault| fault != Import, 0..line.at, 0)
        || scenario.has(SmallBudgets)
        || scenario.has(NoDisk);
    let text = format!("a healthy fleet logged at {}: {}", Time(line.at), line.text);
    (!has_cause).then_some(Violation { symptom: Symptom::FalseAlarm, span: line.at..line.at, page: None, text })
}

/// Another fault deserves another warning, however soon it follows.
fn flood(evidence: &Evidence<'_>, warnings: &[&Line]) -> Option<Violation> {
    // The replicas write into one log, and each process may write its own line.
    let mut last = HashMap::new();
    warnings.iter().find_map(|line| {
        let before = last.insert((line.process, &line.text), line.at).filter(|before| line.at - before < QUIET)?;
        if evidence.with.faults.iter().any(|fault| (before..=line.at).contains(&fault.span.start)) {
            return None;
        }
        let text = format!("a replica logged at {} and again at {}: {}", Time(before), Time(line.at), line.text);
        Some(Violation { symptom: Symptom::LogFlood, span: before..line.at, page: None, text })
    })
}
