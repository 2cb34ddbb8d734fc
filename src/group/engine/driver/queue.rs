//! Work that the flight has chosen and that cannot start yet: it may be spared by the cache for outages, or needs a permit.
//!
//! The protocol knows such work as [queued](Input::Queued), and asks for it a second time after [`Input::Permitted`].

use std::{
    mem,
    task::{Context, Poll},
};

use tokio::time::Instant;

use super::action::{Action, Answered, WorkStep};
use crate::{
    group::{
        answer::Uncoordinated,
        engine::{
            admission::Admission,
            limiter::ExecutionPermit,
            local_flight::{FlightState, LocalFlight},
            waiter::Waiter,
        },
    },
    protocol::{
        flight::{CallerAnswer, CallerId, Input},
        time::{self, Local},
    },
};

/// The queued work of one flight.
pub(super) struct Queue<T> {
    step: Step,
    admission: Admission,
    /// The caller whose work refreshes a value. It has its answer, and is no longer among the waiters.
    refresher: Option<(CallerId, Waiter<T>)>,
}

/// What queued work waits for.
enum Step {
    /// A look at the cache for outages.
    Recall,
    /// A permit, if it needs one.
    Permit,
    /// The next [`Output::Work`](crate::protocol::flight::Output::Work), at which it starts with this permit if it needs one.
    Admitted(Option<ExecutionPermit>),
}

impl<T> Queue<T> {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self { step: Step::Permit, admission: Admission::default(), refresher: None })
    }

    /// Lets work wait for a permit, and with `recalls` for a look at the cache for outages before that.
    pub(super) fn enter(&mut self, recalls: bool) {
        self.step = if recalls { Step::Recall } else { Step::Permit };
    }

    /// Returns the permit of work that may start, which is `None` if it needs none. Returns `Pending` if no work is admitted.
    pub(super) fn take_admitted(&mut self) -> Poll<Option<ExecutionPermit>> {
        match mem::replace(&mut self.step, Step::Permit) {
            Step::Admitted(permit) => Poll::Ready(permit),
            Step::Recall | Step::Permit => Poll::Pending,
        }
    }

    /// Keeps the work of the queued caller if it is among those that are answered, because it still has to refresh their value.
    pub(super) fn keep_refresher(&mut self, queued: CallerId, answered: &mut Answered<T>) {
        if let Some((_, waiter)) = answered.waiters.iter_mut().find(|(caller, _)| *caller == queued) {
            self.refresher = Some((queued, waiter.for_refresh()));
        }
    }

    pub(super) fn take_refresher(&mut self, caller: CallerId) -> Option<Waiter<T>> {
        self.refresher.take_if(|(id, _)| *id == caller).map(|(_, waiter)| waiter)
    }

    /// Returns when to poll again even if no permit arrives.
    pub(super) fn due(&self) -> Option<Instant> {
        self.admission.due
    }

    /// Takes the next step for the queued work. Returns whether the flight may have new commands.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        flight: &LocalFlight<T>,
        state: &mut FlightState<T>,
        now: time::Instant<Local>,
        actions: &mut Vec<Action<T>>,
    ) -> bool {
        let Some(caller) = state.flight.next_queued() else { return false };
        if let Step::Recall = self.step {
            // The codec of the application decodes the copy, so this must wait until the lock is released.
            self.step = Step::Permit;
            actions.push(Action::Start(WorkStep::Recall));
            return false;
        }

        match self.poll_permit(cx, flight, state, caller) {
            Poll::Pending => return false,
            Poll::Ready(Ok(permit)) => {
                self.step = Step::Admitted(permit);
                state.flight.handle(now, Input::Permitted);
            }
            Poll::Ready(Err(reason)) => {
                actions.push(Action::Answer(Answered::take(state, [caller], CallerAnswer::Refused(reason))));
                state.flight.handle(now, Input::Leave { caller });
            }
        }
        true
    }

    fn poll_permit(
        &mut self,
        cx: &mut Context<'_>,
        flight: &LocalFlight<T>,
        state: &mut FlightState<T>,
        caller: CallerId,
    ) -> Poll<Result<Option<ExecutionPermit>, Uncoordinated>> {
        let refreshes_until = state.flight.serves_stale_until().and_then(|until| flight.instant_of(until));
        let refresher = self.refresher.as_mut().filter(|(id, _)| *id == caller).map(|(_, waiter)| waiter);
        let waiter = refresher.or_else(|| state.waiters.get_mut(caller));

        match waiter.and_then(|waiter| waiter.terms.queueing.as_deref()) {
            Some(queueing) => self.admission.poll(cx, queueing, refreshes_until).map_ok(Some),
            None => Poll::Ready(Ok(None)),
        }
    }
}
