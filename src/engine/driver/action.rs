//! The commands of a flight, after they were taken out under its lock together with the callers that they concern.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use crate::{
    backend::Fence,
    engine::{
        answer::{Announcement, Work},
        call::CallKind,
        limiter::ExecutionPermit,
        local_flight::FlightState,
        nesting::LedKeys,
        waiter::{PollerSender, Waiter},
    },
    monitor::CallerSpan,
    protocol::flight::{CallerAnswer, CallerId, Output, Uncoordinated},
};

/// What the driver executes once it has released the lock.
pub(super) enum Action<T> {
    Send(StoreCommand),
    Start(WorkStep<T>),
    Answer(Answered<T>),
    /// The store has answered, and the callers with these spans wait for work from now on.
    Wait(Vec<CallerSpan>),
    /// A job has not started, because too many run without a caller.
    RefuseJob(Answered<T>),
    Cancel,
    /// Stop waiting for work that another result has outrun.
    DetachOutrun,
    LeaveTable,
}

/// A command for the store.
pub(super) struct StoreCommand {
    pub(super) output: Output,
    /// Set if the command must also ask for the purges. Its reply then holds for all callers up to this id.
    pub(super) asks_for: Option<CallerId>,
}

/// A step towards running the work.
#[allow(clippy::large_enum_variant, reason = "a box would cost each miss an allocation")]
pub(super) enum WorkStep<T> {
    /// Look for a copy in the cache for outages, which may spare the work.
    Recall,
    Run(ChosenWork<T>),
}

/// The work of the caller that the flight has chosen, ready to start.
pub(super) struct ChosenWork<T> {
    pub(super) caller: CallerId,
    pub(super) work: Work<T>,
    pub(super) kind: CallKind,
    pub(super) settle: Duration,
    pub(super) led: LedKeys,
    pub(super) span: CallerSpan,
    pub(super) lease: Option<Result<Fence, Uncoordinated>>,
    /// Set if the caller polls the work itself.
    pub(super) poller: Option<PollerSender<T>>,
    pub(super) stays_in_requests: bool,
    /// The permit, and the `max_work` after which it is returned.
    pub(super) permit: Option<(ExecutionPermit, Duration)>,
    /// Set for a hedge: the next hedge of this process starts when this work has ended.
    pub(super) hedge_turn: Option<OwnedSemaphorePermit>,
}

/// Callers that have left the flight with the same answer.
pub(super) struct Answered<T> {
    pub(super) waiters: Vec<(CallerId, Waiter<T>)>,
    pub(super) answer: CallerAnswer,
    /// The announcement at the time of the answer. The work may replace it before the answer is sent.
    pub(super) announced: Option<Announcement>,
}

impl<T> Answered<T> {
    /// Takes these callers out of the flight, unless they have left.
    pub(super) fn take(
        state: &mut FlightState<T>,
        callers: impl IntoIterator<Item = CallerId>,
        answer: CallerAnswer,
    ) -> Self {
        let waiters = callers.into_iter().filter_map(|caller| Some((caller, state.waiters.remove(caller)?))).collect();
        Self { waiters, answer, announced: state.announced.clone() }
    }
}
