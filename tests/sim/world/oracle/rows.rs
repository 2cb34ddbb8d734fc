//! Guarantee 1 for writes: the layer does not change what a write does, so the database has the same rows as without it.
//!
//! The runs differ in how long a query queues, so a client can leave its write at another stage. Everything else must be equal.

use super::{Evidence, Symptom, Violation};
use crate::{
    clock::{Ms, Time},
    feature::Feature::DatabaseErrors,
    history::{End, Execution, Finish, History, Request},
    page::Page,
};

/// How far a write had come when its request ended.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// Its replica was frozen.
    Unread,
    Queued,
    Running,
    Answered,
}

/// One write in one run. Clients do not retry writes.
struct Attempt<'a> {
    request: &'a Request,
    executions: Vec<&'a Execution>,
    /// The time at which its replica could see that the request had ended.
    closed: Ms,
    rows: Vec<Page>,
}

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let pairs = attempts(evidence, evidence.with).zip(attempts(evidence, evidence.without));
    let violation = |(with, without): (Attempt<'_>, Attempt<'_>)| {
        let Request { page, start, .. } = *with.request;
        let text = other_rows(evidence, &with, &without).or_else(|| other_life(&with, &without))?;
        let text = format!("PUT {page} at {} {text}", Time(start));
        Some(Violation { symptom: Symptom::ChangedWrite, span: start..with.closed, page: Some(page), text })
    };
    pairs.filter_map(violation).collect()
}

fn attempts<'a>(evidence: &Evidence<'_>, history: &'a History) -> impl Iterator<Item = Attempt<'a>> {
    let writes = history.requests.iter().enumerate().filter(|(_, request)| request.is_write);
    writes.map(move |(id, request)| {
        let changes = history.changes.iter().filter(|change| history.executions[change.execution].request == id);
        Attempt {
            request,
            executions: history.executions.iter().filter(|execution| execution.request == id).collect(),
            closed: evidence.next_awake(request.process, request.ended_at()),
            rows: changes.map(|change| change.page).collect(),
        }
    })
}

/// Compares the rows and the answers of a write that has reached the same stage in both runs.
fn other_rows(evidence: &Evidence<'_>, with: &Attempt<'_>, without: &Attempt<'_>) -> Option<String> {
    let mut ends = with.executions.iter().chain(&without.executions).filter_map(|execution| execution.left_database);
    let stage = with.stage();
    if stage != without.stage() || ends.any(|at| evidence.scenario.during(DatabaseErrors, at).is_some()) {
        return None;
    }

    if with.rows != without.rows {
        let (rows, others) = (&with.rows, &without.rows);
        return Some(format!(
            "ended as {stage:?} in both runs, and changed {rows:?}, but {others:?} without the layer"
        ));
    }
    let answer = |it: &Attempt<'_>| (it.request.head.map(|head| head.status), it.request.end.map(|(_, end)| end));
    (stage == Stage::Answered && answer(with) != answer(without))
        .then(|| format!("received {:?}, but {:?} without the layer", answer(with), answer(without)))
}

/// Requires that the handler starts as often and as early as without the layer, and is cancelled exactly when its client leaves.
fn other_life(with: &Attempt<'_>, without: &Attempt<'_>) -> Option<String> {
    let starts = |it: &Attempt<'_>| it.executions.iter().map(|execution| execution.start).collect::<Vec<_>>();
    if starts(with) != starts(without) {
        return Some(format!("started at {:?} ms, but at {:?} ms without the layer", starts(with), starts(without)));
    }

    let execution = with.executions.first()?;
    let ended = execution.ended_at();
    if ended > with.closed {
        Some(format!("still ran after its client had left at {}", Time(with.request.ended_at())))
    } else if execution.finish() == Some(Finish::Cancelled) && ended < with.request.ended_at() {
        Some(format!("was cancelled at {}, while its client was waiting", Time(ended)))
    } else {
        None
    }
}

impl Attempt<'_> {
    fn stage(&self) -> Stage {
        let has_left = self.request.has_ended(End::GaveUp) || self.request.has_ended(End::ReplicaGone);
        match self.executions.first() {
            _ if !has_left => Stage::Answered,
            None => Stage::Unread,
            Some(execution) if execution.read_at.is_none_or(|at| at > self.closed) => Stage::Queued,
            Some(_) => Stage::Running,
        }
    }
}
