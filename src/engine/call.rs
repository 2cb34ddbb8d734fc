//! One call to the engine: its kind, its settings, and how long it has waited already.

use std::{sync::Arc, time::Duration};

use tokio::{sync::Notify, time::Instant};

use super::{
    limiter::Limiter,
    options::{DETACHED, Options},
    own_refresh::OwnRefresh,
};
use crate::{
    backend::Fence,
    protocol::flight::{Ancestors, Timing},
};

/// A leader that has not confirmed its lease by then may never have learned of it. Its first renewal is due after a third.
const FIRST_LEASE: Duration = Duration::from_millis(750);

/// If a leader or the store fails, followers wait for less than a second longer than for the work.
const MAX_LEADER_SILENCE: Duration = Duration::from_millis(800);

/// What a caller wants from its flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// A value. If its own work fails, only this caller receives the error.
    #[default]
    Plain,
    /// Like `Plain`, and the work ends when its caller leaves.
    Borrowed,
    /// A value, or the first error of any work in this process.
    SharingErrors,
    /// The value of one id of a batch. The query takes one permit for all its ids, so this call takes none.
    Batch,
    /// A value that is stored. The caller is refused if its work could be a second execution.
    Strict,
    /// Like `Strict`, and the result survives a purge of everything, because the work must not run again. It also keeps its lease
    /// when its callers leave.
    Job,
    /// The response to a request. The work runs within its caller, who can also follow the stream of another replica.
    Request,
    /// Like `Request`, and strict.
    WarmUp,
    /// A request that shares nothing, and only needs a permit.
    Bypass,
}

impl CallKind {
    pub(crate) fn is_strict(self) -> bool {
        matches!(self, Self::Strict | Self::Job | Self::WarmUp)
    }

    pub(super) fn is_request(self) -> bool {
        matches!(self, Self::Request | Self::WarmUp)
    }
}

/// Everything that the engine knows about a caller, except for its key and its work.
#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    pub(crate) kind: CallKind,
    pub(crate) options: Options,
    /// Enforces `max_executions`.
    pub(crate) limiter: Option<Arc<Limiter>>,
    /// The time for which the caller has waited before this call.
    pub(crate) waited: Duration,
    /// A flight whose leader has not sent its stream within the wait timeout. The store keeps repeating its offer.
    pub(crate) silent_leader: Fence,
    /// The flights on other replicas whose work makes this call.
    pub(crate) ancestors: Ancestors,
    /// The caller is a [retry](crate::protocol::flight::Input::Retry).
    pub(crate) is_retry: bool,
    /// Notified when work on another replica that the caller waits for has ended with an error.
    pub(crate) failed_elsewhere: Option<Arc<Notify>>,
    /// Set if a refresh runs within this caller, and not in a task.
    pub(crate) own_refresh: Option<OwnRefresh>,
    /// Only requests poll its work before the head of the response. The work is dropped if none of them waits for it.
    pub(crate) stays_in_requests: bool,
}

impl Call {
    /// Returns a call without a limit that has not waited yet.
    pub(crate) fn new(kind: CallKind, options: Options) -> Self {
        Self { kind, options, ..Self::default() }
    }

    /// Returns the same call, after it has waited for this much longer.
    pub(crate) fn after(&self, waited: Duration) -> Self {
        Self { waited: self.waited + waited, ..self.clone() }
    }

    /// Returns whether a caller that cannot wait is refused, instead of running its own work.
    pub(super) fn refuses(&self) -> bool {
        self.kind.is_strict() || self.options.refuses_late
    }

    /// Returns the limiter from which the work needs a permit.
    pub(super) fn own_limiter(&self) -> Option<&Arc<Limiter>> {
        if self.kind == CallKind::Batch { None } else { self.limiter.as_ref() }
    }

    /// Returns the rest of the wait timeout.
    pub(super) fn time_left(&self) -> Option<Duration> {
        self.options.wait_timeout.map(|limit| limit.saturating_sub(self.waited))
    }

    /// Returns for how much longer the caller waits for a leader.
    ///
    /// With `max_executions`, the timeout starts no second execution. It only ends the wait for a permit, or refuses the caller.
    pub(crate) fn patience(&self) -> Option<Duration> {
        if self.refuses() || self.limiter.is_none() { self.time_left() } else { None }
    }

    /// Returns when the caller began to wait.
    pub(super) fn arrival(&self) -> Instant {
        let now = Instant::now();
        now.checked_sub(self.waited).unwrap_or(now)
    }

    /// Returns the time limits of its flight. `budget` is how long a caller waits for the backend.
    pub(super) fn timing(&self, budget: Duration) -> Timing {
        let lease = self.options.lease_ttl;
        let is_job = self.kind == CallKind::Job;
        let detached = if is_job { self.options.job_limit() } else { DETACHED };
        Timing {
            lease,
            // A job must not run twice, even if its process is paused for a moment.
            first_lease: if self.kind.is_strict() { lease } else { lease.min(FIRST_LEASE) },
            trust: MAX_LEADER_SILENCE,
            budget,
            max_work: self.options.max_work,
            detached,
            refresh: detached.max(self.options.max_work),
            is_job,
            shares_failures: self.kind == CallKind::SharingErrors,
            hedges: self.kind == CallKind::Request || self.options.hedges && !self.kind.is_strict(),
            is_borrowed: self.kind == CallKind::Borrowed,
        }
    }
}
