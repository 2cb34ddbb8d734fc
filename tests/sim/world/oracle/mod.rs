//! The five guarantees of `docs/guarantees.md`, as checks of what the clients, the handler and the database saw.
//!
//! The checks depend on the drawn settings and faults, and know nothing of the layer's internals. Each one states the ideal first. What
//! falls short of it is a violation, unless it is within the bound of an [`Excuse`].

mod bounded;
mod evidence;
mod excuse;
mod findings;
mod goodput;
mod in_requests;
mod invalidations;
mod lost_clients;
mod never_silent;
mod never_worse;
mod once;
mod right;
mod rows;

use std::{ops::Range, str::FromStr};

use serde::{Deserialize, Serialize};

pub use self::{evidence::Evidence, excuse::Excuse, findings::CASES};
use crate::{clock::Ms, log::Line, page::Page};

/// The default of `lease_ttl`, and of `body_timeout`.
const LEASE: Ms = 5000;

/// The time after a fault of Redis within which the replicas reconnect, and retry their invalidations.
const CATCH_UP: Ms = 2000;

/// The time within which a replica notices that Redis or another replica is gone.
const NOTICE: Ms = 1000;

/// The time for which a leader offers a stream to a replica that has followed its flight, and does not read it.
const GATHER: Ms = 750;

/// The longest time for which the response to a write waits for its invalidation.
const BUDGET: Ms = 250;

/// The wait for a permit after which `stale_if_error` applies.
const QUEUED: Ms = 200;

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
    /// A page from before a write that has failed, or whose client has left.
    OldAfterFailedWrite,
    /// A page that was read after such a write, but before its commit, and outlasts the repeated invalidations.
    OldAfterLateCommit,
    /// A finished response beyond its lifetime and its stale windows.
    Expired,
    /// The same for a body that was still streaming.
    ExpiredStream,
    /// A write has left other rows than without the layer, has started at another time, or has not ended with its client.
    ChangedWrite,
    /// A handler has run without the task-local value that the requests for its page have.
    WrongTenant,

    // 2. Bounded.
    /// The database had more reads than `max_executions` allows.
    LimitExceeded,
    /// A task or a key remains for ever.
    Leak,
    /// More reads have outlived their clients than without the layer.
    HeldConnections,

    // 3. Never much worse than no layer.
    /// A head took more than three execution times plus a second.
    LongWait,
    /// A body ended in an error that arrives whole without the layer.
    CutBody,
    /// Clients were given a body long after it had stalled.
    JoinedStalledBody,
    /// A client was not served who is served without the layer.
    LostClient,
    /// Each lost client has an excuse, but the delays of the layer have cost more than a tenth of all.
    FewerServed,
    /// With a limit that matches the database, fewer clients were served than it has capacity for.
    LowGoodput,

    // 4. Once.
    /// Requests that could have shared a response ran the handler again.
    RanTwice,

    // 5. Never silent.
    /// A lasting degradation without a warning that names its cause.
    Silent,
    /// A warning whose cause did not exist at that time.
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

impl FromStr for Symptom {
    type Err = serde_json::Error;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        serde_json::from_value(name.into())
    }
}

/// Returns the first violation with each symptom. The check for "never silent" reads the log.
pub fn violations(evidence: &Evidence<'_>, log: &[Line]) -> Vec<Violation> {
    let checks = [
        panics,
        right::check,
        rows::check,
        bounded::check,
        in_requests::check,
        never_worse::check,
        lost_clients::check,
        goodput::check,
        once::check,
    ];
    let mut all: Vec<_> = checks.into_iter().flat_map(|check| check(evidence)).collect();
    all.extend(never_silent::check(evidence, log));

    all.sort_by_key(|violation| (violation.symptom, violation.span.end));
    all.dedup_by_key(|violation| violation.symptom);
    all
}

fn panics(evidence: &Evidence<'_>) -> Vec<Violation> {
    let panics = evidence.with.panics.iter().chain(&evidence.without.panics);
    panics.map(|text| Violation { symptom: Symptom::Panic, span: 0..0, page: None, text: text.clone() }).collect()
}

/// Returns whether two spans have a moment in common. Their ends count.
fn overlap(one: &Range<Ms>, other: &Range<Ms>) -> bool {
    one.start <= other.end && other.start <= one.end
}

fn length(span: &Range<Ms>) -> Ms {
    span.end.saturating_sub(span.start)
}
