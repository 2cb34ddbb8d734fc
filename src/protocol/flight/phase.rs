//! The state of a flight: its phases, its callers, its failed rounds and its hedge.

use core::time::Duration;
use std::collections::BTreeSet;

use super::super::{
    events::{Ancestors, Attempt, CallerId, Joins, Timing, Uncoordinated},
    lease::{Fence, Reason},
    time,
};

type Instant = time::Instant<time::Local>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Caller {
    pub(super) joined: Instant,
    /// Its position among all that have joined, from 1. Zero if it arrived before the flight existed.
    pub(super) position: Joins,
    pub(super) strict: bool,
    pub(super) within: Ancestors,
    /// The number of [rounds](super::failures) that have ended while it waited, up to three.
    pub(super) outlasted: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Idle,
    Beginning {
        attempt: Attempt,
        sent: Instant,
        /// The start of the wait. It is later than `sent` if the begin was abandoned in between.
        since: Instant,
        until: Instant,
        /// The flight of another replica that is still followed if there is no answer.
        followed: Option<Followed>,
    },
    Leading(Leading),
    Following {
        flight: Followed,
        /// The time at which the store is asked if the leader still lives.
        until: Instant,
    },
    Finishing(Finishing),
}

/// A flight on another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Followed {
    pub(super) fence: Fence,
    /// Until then, callers wait even if the store does not answer.
    pub(super) trusted_until: Instant,
}

/// The offer of a flight on another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Offer {
    pub(super) fence: Fence,
    /// The callers that had joined when it arrived.
    pub(super) joins: Joins,
}

/// Work that runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leading {
    /// The lease, or the reason why there is none.
    pub(super) lease: Result<Lease, Uncoordinated>,
    /// The callers whose work runs: one, or several after failures in a row.
    pub(super) runners: BTreeSet<CallerId>,
    /// The runners whose work has not started, because it waits for a permit.
    pub(super) queued: BTreeSet<CallerId>,
    /// The runner is a strict caller, even if it has left since.
    pub(super) is_job: bool,
    pub(super) job_callers: JobCallers,
    /// All work that has ended has failed.
    pub(super) only_fails: bool,
    /// The start of their work. Callers that joined later do not receive a failure.
    pub(super) started: Instant,
    /// The callers that had joined when work without a lease started. Nothing can confirm later ones for it.
    pub(super) before_start: Joins,
    pub(super) confirmation: Confirmation,
    pub(super) others: Others,
    /// Another caller then runs its work as well, because this may never end.
    pub(super) overdue_at: Instant,
    /// The callers whose work takes too long. Others do not wait for it alone.
    pub(super) overdue: BTreeSet<CallerId>,
    /// The caller whose work has a hedge on this replica. Others do not wait for it alone either.
    pub(super) hedged: Option<CallerId>,
    /// The number of runners that were added because their `wait_timeout` had ended.
    pub(super) impatient: u8,
    /// The time limit of work without a waiting caller.
    pub(super) detached_until: Option<Instant>,
    pub(super) announced: Announced,
}

impl Leading {
    /// Returns for how long the work may run without a waiting caller.
    pub(super) fn detached_limit(&self, timing: &Timing) -> Duration {
        if matches!(self.others, Others::Stale(_)) { timing.refresh } else { timing.detached }
    }
}

/// Whether the callers of a [job](super::job) still wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum JobCallers {
    /// Its own caller waits, or the work is no job.
    Own,
    /// Its own caller has left after so many had joined, and a strict one of those still waits.
    UpTo(Joins),
    /// The last of them has left at this time.
    Left(Instant),
}

/// How running work confirms callers that joined late.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Confirmation {
    /// They wait for the result anyway, so the next renewal or the completion is soon enough.
    Deferred,
    /// They could have a stale record or an announcement now, and wait for a renewal.
    Urgent,
    /// The store does not answer. All callers count as confirmed, so that the work is still shared within the process.
    Waived,
}

/// The answer to the other callers while work runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Others {
    /// They wait for the result.
    Wait,
    /// They receive the stale record until this time, and then wait.
    Stale(Instant),
    /// They run their own work, because the last results could not be shared.
    Released,
}

/// The announcement of work that continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Announced {
    /// The callers whose work has announced something.
    pub(super) by: BTreeSet<CallerId>,
    /// The caller whose announcement all callers may receive. Of several, the first one counts.
    pub(super) open: Option<CallerId>,
    /// The callers that received it and have not left. They keep the work from being detached.
    pub(super) audience: BTreeSet<CallerId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lease {
    pub(super) attempt: Attempt,
    pub(super) fence: Fence,
    pub(super) failures: u32,
    pub(super) until: Instant,
    pub(super) renewal: Renewal,
    /// It is shared with the leader on another replica.
    pub(super) is_hedge: bool,
}

/// Superseded work whose result other replicas may wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct SupersededWork {
    pub(super) attempt: Attempt,
    pub(super) fence: Fence,
    /// When the store is told again that the work runs, or `None` while its answer is pending.
    pub(super) due: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Renewal {
    Due(Instant),
    Sent(Instant),
    /// The work takes too long. Another replica may lead.
    Ended,
}

/// The work has ended, and the store has not confirmed the end of its lease yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Finishing {
    pub(super) attempt: Attempt,
    pub(super) with: Finish,
    /// The time limit for retries.
    pub(super) until: Instant,
    /// The next retry, or `None` while an answer is pending.
    pub(super) retry_at: Option<Instant>,
    pub(super) tries: u32,
    /// Strict callers that receive their value when it is stored.
    pub(super) landing: Vec<CallerId>,
    pub(super) unconfirmed: Option<Unconfirmed>,
    /// The time limit for callers that wait for the next round.
    pub(super) patience: Option<Instant>,
    /// Callers that join run their own work.
    pub(super) releases: bool,
}

/// Callers that receive a result as soon as its completion confirms them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Unconfirmed {
    pub(super) callers: Vec<CallerId>,
    /// The caller whose work returned the result.
    pub(super) runner: CallerId,
    /// They receive it at this time, if the store has not answered.
    pub(super) until: Instant,
}

/// The command that ends a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Finish {
    Complete { fence: Fence, for_waiters: bool },
    Abort(Reason),
}

/// A second round that fails this fast earns its callers a fourth, because it costs them no noticeable time. Failures that a client
/// provokes are usually that fast.
pub(super) const BRIEF: Duration = Duration::from_millis(250);

/// What the callers of a flight know about the rounds that have failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Failures {
    /// The number of failures in a row on this replica.
    pub(super) in_a_row: u32,
    /// The last result without a lease could not be shared.
    pub(super) is_suspect: bool,
    /// Callers have received a failure. Until a success, one caller at a time tries if many wait.
    pub(super) were_shared: bool,
    /// The reason why the next round is unlikely to answer anyone but its runners, unless it succeeds.
    pub(super) unshareable: Option<Uncoordinated>,
    /// The last round took less than [`BRIEF`].
    pub(super) was_brief: bool,
    /// The last work of this replica has succeeded. Without a lease, the store has not learned of that.
    pub(super) has_succeeded: bool,
    /// The number of callers that the last round here has begun with.
    pub(super) runners: usize,
    /// The store's count of failures, for the begin whose answer comes next.
    pub(super) reported: Option<(Attempt, u32)>,
    /// The store's count before the followed flight.
    pub(super) before_followed: u32,
    /// A followed flight that seems to have ended in the queue for a permit, until the next answer of the store.
    pub(super) uncounted: Option<(Fence, Instant)>,
    /// The last successor of borrowed work was the eldest caller.
    pub(super) chose_eldest: bool,
}

impl Failures {
    pub(super) fn after_success() -> Self {
        Self { has_succeeded: true, ..Self::default() }
    }

    /// Ends a series of failures, because a leader has left. Otherwise one error and one departure would release all callers.
    pub(super) fn interrupt(&mut self) {
        self.in_a_row = 0;
        self.unshareable = None;
    }
}

/// How far the hedge of one flight has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Hedge {
    GivenUp,
    Wanted,
    Asked {
        attempt: Attempt,
        sent: Instant,
        joins: Joins,
        /// The leader may have left its lease to this hedge, which must then renew it immediately.
        may_inherit: bool,
    },
    Spent,
}
