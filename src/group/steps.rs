//! The events and commands that a driver handles.

use tokio::time::Instant;

use super::{
    answer::{Announcement, Panic, StoredValue, Uncoordinated, Work, WorkResult},
    execution::Execution,
    limiter::ExecutionPermit,
    local_flight::{HostReply, Waiter},
    nesting::LedKeys,
    store_client::StoreReply,
};
use crate::{
    backend::{Fence, Found, Notice},
    monitor::CallerSpan,
    protocol::flight::{CallerAnswer, CallerId, Output},
};

/// An event that the driver waits for.
pub(super) enum Event<T> {
    /// With the last caller that had joined when the request was sent, if it asked for the purges.
    Replied(StoreReply<T>, Option<CallerId>),
    Worked(Execution<T>, Result<WorkResult<T>, Option<Panic>>),
    Notified(Notice),
    /// The head of a stream on another replica.
    Offered(Box<Found>),
    TimedOut,
}

/// The state of a flight without further commands.
pub(super) struct Next {
    pub(super) due: Option<Instant>,
    /// `due` is the time limit for an answer of the store.
    pub(super) awaits_store: bool,
    pub(super) is_detached: bool,
    pub(super) is_refreshing: bool,
    pub(super) is_over: bool,
}

/// A command with the callers that it concerns. They are taken out of the flight under its lock.
pub(super) enum Action<T> {
    Answer(Vec<(CallerId, Waiter<T>)>, CallerAnswer, Option<Announcement>),
    Work {
        caller: CallerId,
        work: Work<T>,
        led: LedKeys,
        span: CallerSpan,
        lease: Option<Result<Fence, Uncoordinated>>,
        is_job: bool,
        host: Option<HostReply<T>>,
        permit: Option<ExecutionPermit>,
    },
    /// Look for a copy in the cache for outages, which may spare the queued work.
    Recall,
    /// A command that can confirm callers. It also asks for the purges, if they are unknown for the callers up to this one.
    Confirm(Output, Option<CallerId>),
    /// Callers wait from now on.
    Wait(Vec<CallerSpan>),
    Other(Output),
}

/// The next step of queued work.
pub(super) enum Queued {
    /// The cache for outages has not been read for it.
    Unchecked,
    /// It waits for a permit, if it needs one.
    Waiting,
    /// It starts with the next command.
    Admitted(Option<ExecutionPermit>),
}

/// A stored value from which the work may start.
#[derive(Clone)]
pub(super) struct Previous<T> {
    pub(super) value: StoredValue<T>,
    /// Callers receive it while the work runs.
    pub(super) is_served: bool,
}
