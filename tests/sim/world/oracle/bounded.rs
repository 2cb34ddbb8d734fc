//! Guarantee 2: the database has no more reads than `max_executions` allows, and nothing remains for ever.

use super::{Evidence, RECOVERY, Symptom, Violation, splits_the_fleet};
use crate::{clock::Time, feature::Feature::MaxExecutions, history::FOREVER, scenario::TRAFFIC};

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

    // The start and the end of each read that the database is running or has queued.
    let mut reads = Vec::new();
    for execution in evidence.with.executions.iter().filter(|execution| !execution.is_write) {
        let now = execution.start;
        reads.retain(|(_, end)| *end > now);
        reads.push((now, execution.left_database.unwrap_or(FOREVER)));

        // Each fault lets the limit run once more, until the work from before it has ended.
        let oldest = reads[0].0;
        let limit = evidence.scenario.pool * (1 + evidence.faults(splits_the_fleet, oldest..now, RECOVERY).count());
        if reads.len() > limit {
            let text = format!("at {}, the database had {} reads, and the bound was {limit}", Time(now), reads.len());
            return Some(Violation { symptom: Symptom::LimitExceeded, span: oldest..now, page: None, text });
        }
    }
    None
}
