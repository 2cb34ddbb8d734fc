//! The five guarantees of `docs/guarantees.md`, as checks of what the clients, the handler and the database saw.
//!
//! The checks depend on the drawn settings and faults, and know nothing of the layer's internals. Each exception that they grant is one
//! that the guarantees list.

mod bounded;
mod goodput;
mod never_silent;
mod never_worse;
mod once;
mod right;

use std::{collections::BTreeMap, ops::Range, ptr};

use serde::{Deserialize, Serialize};

use crate::{
    clock::Ms,
    feature::Feature,
    history::{Execution, Fault, Finish, History, Request},
    ladder,
    log::Level,
    page::Page,
    scenario::Scenario,
    traffic::{Action, Commit, Visit},
};

/// The time after the end of a cause by which its effect has ended too.
const RECOVERY: Ms = 5000;

/// The way in which a run has broken a guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Symptom {
    /// The crate or the simulation has panicked, or the run did not end.
    Panic,

    // 1. Right.
    /// Other bytes than the handler has produced, another page, or the page of another client.
    WrongResponse,
    /// A page from before a write that has invalidated it.
    OldPage,
    /// A page that was read after a write, but before the database showed it, and is served for much longer than that lag.
    OldAfterLag,
    /// A page from before a write that committed and then failed.
    OldAfterFailedWrite,
    /// A finished response beyond its lifetime and its stale windows.
    Expired,
    /// The same for a body that was still streaming.
    ExpiredStream,

    // 2. Bounded.
    /// The database had more reads than `max_executions` allows.
    LimitExceeded,
    /// A task or a key remains for ever.
    Leak,

    // 3. Never much worse than no layer.
    /// A head took more than three execution times plus a second.
    LongWait,
    /// A body ended in an error that arrives whole without the layer.
    CutBody,
    /// Clients were given a body long after it had stalled.
    JoinedStalledBody,
    /// Fewer clients were served in time than without the layer.
    FewerServed,
    /// With a limit that matches the database, fewer clients were served than it has capacity for.
    LowGoodput,
    /// Either of those, five seconds after all episodes had ended.
    NoRecovery,

    // 4. Once.
    /// Requests that could have shared a response ran the handler again.
    RanTwice,

    // 5. Never silent.
    /// A lasting degradation without a warning.
    Silent,
    /// A warning although nothing was wrong.
    FalseAlarm,
    /// The same warning again and again.
    LogFlood,
}

#[derive(Debug)]
pub struct Violation {
    pub symptom: Symptom,
    /// The time in which it came about.
    pub span: Range<Ms>,
    /// The page, if it concerns one.
    pub page: Option<Page>,
    pub text: String,
}

/// The two runs of a scenario.
pub struct Evidence<'a> {
    pub scenario: &'a Scenario,
    pub visits: &'a [Visit],
    pub with: &'a History,
    pub without: &'a History,
}

impl Evidence<'_> {
    /// Returns the first violation with each symptom.
    pub fn violations(&self) -> Vec<Violation> {
        let checks = [panics, right::check, bounded::check, never_worse::check, goodput::check, once::check];
        let mut all: Vec<_> = checks.into_iter().flat_map(|check| check(self)).collect();
        all.extend(never_silent::check(self, &all));

        all.sort_by_key(|violation| (violation.symptom, violation.span.end));
        all.dedup_by_key(|violation| violation.symptom);
        all
    }

    /// Returns the reads with the layer that have received the response of an execution, each with that execution.
    fn answered(&self) -> impl Iterator<Item = (&Request, &Execution)> {
        let reads = self.with.requests.iter().filter(|request| !request.is_write);
        reads.filter_map(|request| {
            let head = request.head.filter(|head| head.status == 200)?;
            Some((request, &self.with.executions[head.execution?]))
        })
    }

    /// Returns the executions for reads with the layer, in the order of their start.
    fn reads_by_page(&self) -> BTreeMap<Page, Vec<&Execution>> {
        let mut pages = BTreeMap::<_, Vec<_>>::new();
        for execution in self.with.executions.iter().filter(|execution| !execution.is_write) {
            pages.entry(execution.page).or_default().push(execution);
        }
        pages
    }

    /// Returns the window that the execution of a write has opened for a page, or `None` if it does not concern that page.
    fn window(&self, write: &Execution, page: Page) -> Option<Ms> {
        let Action::Write(planned) = self.visits[self.with.requests[write.request].visit].action else { return None };
        // A write whose query has failed names no tags either.
        let is_committed =
            || self.with.changes.iter().any(|change| ptr::eq(&self.with.executions[change.execution], write));
        let commit = if write.finish() == Some(Finish::Whole) || is_committed() { planned } else { Commit::ThenError };
        ladder::window(self.scenario, write.page, commit, page)
    }

    /// Returns the faults of a kind that were under way during a span, or had ended less than `after` before it.
    fn faults(&self, kind: impl Fn(Feature) -> bool, span: Range<Ms>, after: Ms) -> impl Iterator<Item = &Fault> {
        let overlaps = move |fault: &Fault| fault.span.start <= span.end && span.start <= fault.span.end + after;
        self.with.faults.iter().filter(move |fault| kind(fault.feature) && overlaps(fault))
    }

    fn has_fault(&self, kind: impl Fn(Feature) -> bool, span: Range<Ms>, after: Ms) -> bool {
        self.faults(kind, span, after).next().is_some()
    }

    /// Returns the time for a few round trips to Redis.
    fn round_trips(&self) -> Ms {
        10 + 8 * self.scenario.redis_delay
    }
}

/// Returns whether a fault keeps replicas from coordinating.
fn splits_the_fleet(feature: Feature) -> bool {
    feature.disturbs_redis() || feature.stops_a_replica()
}

fn panics(evidence: &Evidence<'_>) -> Vec<Violation> {
    let panics = evidence.with.log.iter().chain(&evidence.without.log).filter(|line| line.level == Level::Panic);
    panics
        .map(|line| Violation { symptom: Symptom::Panic, span: line.at..line.at, page: None, text: line.text.clone() })
        .collect()
}
