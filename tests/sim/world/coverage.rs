//! The paths of the layer that the seeds must reach, as proof that a run without violations means something.

use std::collections::BTreeSet;

use tower_singleflight::{BypassReason, Outcome};

use crate::{
    history::{End, Execution, Finish, Head, Request},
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

/// Returns the names of all paths, and of the cases in which the oracle judges `verify`.
pub fn all() -> impl Iterator<Item = String> {
    PATHS.iter().map(|(name, _)| *name).chain(CASES.iter().map(|(name, _)| *name)).map(str::to_owned)
}

pub fn reached(evidence: &Evidence<'_>) -> BTreeSet<String> {
    let history = evidence.with;
    let takes = |path: Path, request: &Request| {
        request.head.is_some_and(|head| path(request, head, head.execution.map(|id| &history.executions[id])))
    };
    let reached = PATHS.iter().filter(|(_, path)| history.requests.iter().any(|request| takes(*path, request)));
    let cases = CASES.iter().filter(|(_, occurs)| occurs(evidence)).map(|(name, _)| *name);
    reached.map(|(name, _)| *name).chain(cases).map(str::to_owned).collect()
}
