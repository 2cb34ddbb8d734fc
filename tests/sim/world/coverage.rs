//! The paths of the layer that the seeds must reach, as proof that a run without violations means something.

use std::{collections::BTreeSet, ops::Range};

use tower_singleflight::{BypassReason, Outcome};

use crate::{
    clock::Ms,
    feature::Feature::*,
    history::{Change, End, Execution, FOREVER, Finish, Head, Request},
    oracle::{CASES, Evidence},
};

type Path = fn(&Request, Head, Option<&Execution>) -> bool;

const PATHS: &[(&str, Path)] = &[
    ("hit", |request, head, _| matches!(head.outcome, Some(Outcome::Hit { .. })) && head.at > request.start),
    ("near hit", |request, _, _| request.is_near_hit()),
    ("outage hit", |_, head, _| matches!(head.outcome, Some(Outcome::OutageHit { .. }))),
    ("stale", |_, head, _| matches!(head.outcome, Some(Outcome::Stale { .. }))),
    ("joined", |_, head, _| head.outcome == Some(Outcome::Joined { elsewhere: false })),
    ("followed", |_, head, _| head.outcome == Some(Outcome::Joined { elsewhere: true })),
    ("failed open", |_, head, _| head.outcome == Some(Outcome::Bypassed(BypassReason::BackendUnavailable))),
    ("bypassed", |_, head, _| head.outcome == Some(Outcome::Bypassed(BypassReason::Identity))),
    ("shed", |_, head, _| head.status == 503),
    ("queued", |request, head, execution| {
        head.outcome == Some(Outcome::Led) && execution.is_some_and(|execution| execution.start > request.start + 500)
    }),
    ("streamed between replicas", |request, _, execution| {
        let is_elsewhere = execution.is_some_and(|execution| execution.process != request.process);
        request.page.is_streamed() && request.is_served() && is_elsewhere
    }),
    ("resumed after an error", |request, _, execution| {
        let has_broken = execution.is_some_and(|execution| execution.finish() == Some(Finish::BodyBroke));
        has_broken && request.is_served()
    }),
    ("cut", |request, _, _| request.end.is_some_and(|(_, end)| end == End::Cut)),
];

type WritePath = fn(&Evidence<'_>, &Execution) -> bool;

const WRITE_PATHS: &[(&str, WritePath)] = &[
    ("write left in the queue in both runs", |evidence, write| {
        let visit = evidence.caller(write).visit;
        let without = evidence.without;
        let is_left = |it: &Execution| it.read_at.is_none() && without.requests[it.request].visit == visit;
        is_abandoned(evidence, write) && write.read_at.is_none() && without.executions.iter().any(is_left)
    }),
    ("write that begins after its client has left", |evidence, write| {
        is_abandoned(evidence, write) && write.read_at > Some(write.ended_at())
    }),
    ("late commit within the window", |evidence, write| hides_commit(evidence, write, 0..5000)),
    ("late commit after the window", |evidence, write| hides_commit(evidence, write, 5000..FOREVER)),
    ("write with an unknown extension", |evidence, write| {
        evidence.scenario.has(WriteExtensions) && evidence.caller(write).has_status(204)
    }),
    ("write with the default reach", |evidence, write| {
        let scenario = evidence.scenario;
        let is_default =
            scenario.has(DefaultReach) && [Everything, MaxAge, Rules, Tags].iter().all(|it| !scenario.has(*it));
        is_default && scenario.has(Ttl) && scenario.has(Lists) && evidence.caller(write).has_status(204)
    }),
];

fn is_abandoned(evidence: &Evidence<'_>, write: &Execution) -> bool {
    write.finish() == Some(Finish::Cancelled) && evidence.caller(write).has_ended(End::GaveUp)
}

/// Returns whether a write has committed with such a delay after its drop, and a page that was read in between was a hit afterwards.
fn hides_commit(evidence: &Evidence<'_>, write: &Execution, delay: Range<Ms>) -> bool {
    let history = evidence.with;
    let dropped = write.ended_at();
    let is_hidden = |change: &Change| {
        let later = history.requests.iter().filter(|it| it.page == change.page && it.start > change.visible);
        let mut reads = later.filter_map(|it| history.executions[it.head?.execution?].read_at);
        reads.any(|at| (dropped..change.committed).contains(&at))
    };
    let changes = history.changes.iter().filter(|change| history.executions[change.execution].request == write.request);
    let mut late = changes.filter(|change| delay.contains(&change.committed.saturating_sub(dropped)));
    is_abandoned(evidence, write) && late.any(is_hidden)
}

/// Returns the names of all paths, and of the cases in which the oracle judges `verify`.
pub fn all() -> impl Iterator<Item = String> {
    let paths = PATHS.iter().map(|(name, _)| *name).chain(WRITE_PATHS.iter().map(|(name, _)| *name));
    paths.chain(CASES.iter().map(|(name, _)| *name)).map(str::to_owned)
}

pub fn reached(evidence: &Evidence<'_>) -> BTreeSet<String> {
    let history = evidence.with;
    let takes = |path: Path, request: &Request| {
        request.head.is_some_and(|head| path(request, head, head.execution.map(|id| &history.executions[id])))
    };
    let reached = PATHS.iter().filter(|(_, path)| history.requests.iter().any(|request| takes(*path, request)));
    let cases = CASES.iter().filter(|(_, occurs)| occurs(evidence)).map(|(name, _)| *name);
    let writes = history.executions.iter().filter(|execution| execution.is_write);
    let of_writes = WRITE_PATHS.iter().filter(|(_, path)| writes.clone().any(|write| path(evidence, write)));
    reached.map(|(name, _)| *name).chain(of_writes.map(|(name, _)| *name)).chain(cases).map(str::to_owned).collect()
}
