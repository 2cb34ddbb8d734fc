//! The events that are counted: the ends of requests, executions and leases.

/// True if the metrics or the live page count each request. The log alone, which is on by default, must add next to nothing to one.
pub(crate) const IS_COUNTING: bool = cfg!(any(feature = "__metrics", feature = "admin"));

/// The way in which a request was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    /// It led an execution.
    Led,
    /// It received the result of another request on this replica.
    Joined,
    /// It received the result of another replica.
    Followed,
    /// It received a fresh stored result.
    Hit,
    /// It received a stale stored result.
    Stale,
    /// It received a copy from the cache for outages.
    OutageHit { stale: bool },
    /// The client left before the response.
    Cancelled,
    /// It was not coordinated, for this reason.
    Bypassed(&'static str),
    /// It was refused for this reason, without an execution.
    Refused(&'static str),
}

impl RequestOutcome {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Led => "led",
            Self::Joined => "joined",
            Self::Followed => "followed",
            Self::Hit | Self::OutageHit { stale: false } => "hit",
            Self::Stale | Self::OutageHit { stale: true } => "stale",
            Self::Cancelled => "cancelled",
            Self::Bypassed(_) => "bypassed",
            Self::Refused(_) => "refused",
        }
    }

    pub(super) fn reason(self) -> Option<&'static str> {
        match self {
            Self::Bypassed(reason) | Self::Refused(reason) => Some(reason),
            Self::OutageHit { .. } => Some("outage"),
            _ => None,
        }
    }
}

/// The end of an execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExecutionResult {
    /// Other requests could receive its result.
    Shared,
    /// Its result was for one client only.
    Uncacheable,
    /// It returned an error.
    Failed,
    Panicked,
    /// It was cancelled.
    Abandoned,
    /// It ran for a request that was not coordinated.
    Bypassed,
}

impl ExecutionResult {
    /// Returns the result of an execution that ran for one request.
    pub(crate) fn of_bypass<T, E>(result: &Result<T, E>) -> Self {
        if result.is_ok() { Self::Bypassed } else { Self::Failed }
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Shared => "shared",
            Self::Uncacheable => "uncacheable",
            Self::Failed => "failed",
            Self::Panicked => "panicked",
            Self::Abandoned => "abandoned",
            Self::Bypassed => "bypassed",
        }
    }
}

/// A lease that did not end with its work.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseEvent {
    /// It ended while the work ran.
    Lost,
    /// Its replica has died, and another one leads now.
    TakenOver,
    /// The key was invalidated before the result was stored.
    Superseded,
    /// Several leaders in a row failed or died.
    Poisoned,
    /// Clients have given up on its work, and another execution runs beside it.
    Hedged,
}

/// Something that has gone wrong with a body that is shared while it is produced.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StreamEvent<'a> {
    /// Memory and disk are used up, so its fast clients wait for its slow ones.
    NoRoom,
    DiskFailed(&'a std::io::Error),
    /// Clients below the minimum rate were given up.
    Detached,
    /// The leader's client was below that rate, so all others were given up.
    SlowLeader,
    /// The store carries it to another replica too slowly.
    SlowPath,
    /// Its handler has fallen silent, so later requests do not join it.
    Stalled,
    /// A client has continued with another execution.
    Resumed,
    /// The body of a client has ended with an error.
    Cut,
}

/// The state of a limit of executions on this replica.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LimitUsage {
    /// The permits of the fleet.
    pub(crate) limit: u64,
    pub(crate) held: u64,
    pub(crate) queued: u64,
    /// The permits that the replica gives itself, while the store is unavailable.
    pub(crate) alone: Option<u64>,
    /// A layer or group of this process still has the limit.
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "only the live page lists limits"))]
    pub(crate) is_set: bool,
}

/// A result that differs from the one that its request would have received.
pub(crate) struct Mismatch<'a> {
    /// Executions that ran at the same time have differed, so the data has hardly changed between them.
    pub(crate) is_concurrent: bool,
    /// The names of the parts that differ, such as `body`.
    pub(crate) result: Vec<&'a str>,
    /// The names of the request headers and cookies that differ.
    pub(crate) request: Vec<&'a str>,
}
