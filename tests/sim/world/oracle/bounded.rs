//! Guarantee 2: the database has no more reads than `max_executions` allows, and nothing remains for ever.

use super::{CATCH_UP, Evidence, Excuse::*, Symptom, Violation};
use crate::{
    clock::Time,
    feature::{Feature, Feature::MaxExecutions},
    history::Execution,
    scenario::TRAFFIC,
};

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let leak = |leftover| Violation {
        symptom: Symptom::Leak,
        span: TRAFFIC.end..TRAFFIC.end,
        page: None,
        text: format!("{leftover} remained after the last request"),
    };
    evidence.with.leftovers.iter().map(leak).chain(limit_exceeded(evidence)).collect()
}

fn limit_exceeded(evidence: &Evidence<'_>) -> Option<Violation> {
    if !evidence.scenario.has(MaxExecutions) {
        return None;
    }

    // The misses that the database is running or has queued.
    let mut misses: Vec<&Execution> = Vec::new();
    let limit = evidence.scenario.pool as u64;
    for execution in evidence.with.executions.iter().filter(|it| evidence.needs_permit(evidence.caller(it))) {
        let now = execution.start;
        misses.retain(|miss| miss.left_database.unwrap_or(miss.ended_at()) > now);
        misses.push(execution);

        let span = misses[0].start..now;
        let once_more =
            |kind: fn(Feature) -> bool| limit * evidence.faults(kind, span.clone(), CATCH_UP).count() as u64;
        let is_overdue = |miss: &&&Execution| miss.ended_at() <= now && miss.start + evidence.scenario.query <= now;
        let allowances = [
            (DroppedQuery, misses.iter().filter(is_overdue).count() as u64),
            (Timeout, misses.iter().filter(|miss| evidence.follows_timeout(miss)).count() as u64),
            (Outage, once_more(Feature::disturbs_redis)),
            (LostLeader, once_more(Feature::stops_a_replica)),
        ];
        if !evidence.excuses.cover((misses.len() as u64).saturating_sub(limit), &allowances) {
            let text = format!("at {}, the database had {} misses, and the limit was {limit}", Time(now), misses.len());
            return Some(Violation { symptom: Symptom::LimitExceeded, span, page: None, text });
        }
    }
    None
}
