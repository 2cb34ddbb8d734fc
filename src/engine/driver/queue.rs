//! Work that the flight has chosen and that cannot start yet: it may be spared by the cache for outages, or needs a permit.
//!
//! The protocol knows such work as [queued](Input::Queued), and asks for it a second time after [`Input::Permitted`].

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

use super::action::{Action, Answered, WorkStep};
use crate::{
    engine::{
        admission::{Admission, Queueing, Wanted},
        limiter::ExecutionPermit,
        local_flight::{FlightState, LocalFlight},
        waiter::Waiter,
    },
    protocol::{
        flight::{CallerAnswer, CallerId, Flight, Input},
        time::{self, Local},
    },
};

/// The queued work of one flight.
pub(super) struct Queue<T> {
    step: Step,
    admission: Admission,
    /// A client has just given up on the key.
    is_retry: bool,
    /// The caller whose work refreshes a value. It has its answer, and is no longer among the waiters.
    refresher: Option<(CallerId, Box<Waiter<T>>)>,
    /// The end of its `wait_timeout`. Callers that come and go must not extend it, because other replicas may wait for the refresh.
    refresh_deadline: Option<Instant>,
}

/// What queued work waits for.
enum Step {
    /// A look at the cache for outages.
    Recall,
    /// The end of a refresh of the copy there, which may spare the work.
    Refresh(AwaitedRefresh),
    /// A permit, if it needs one.
    Permit,
    /// The next [`Output::Work`](crate::protocol::flight::Output::Work), at which it starts with this permit if it needs one.
    Admitted(Option<ExecutionPermit>),
}

struct AwaitedRefresh {
    ended: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The number of callers at the last look.
    waiting: usize,
    /// The refresh may hang, so nobody waits for it once a caller has given up.
    _gives_up: DropGuard,
}

impl<T> Queue<T> {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            step: Step::Permit,
            admission: Admission::default(),
            is_retry: false,
            refresher: None,
            refresh_deadline: None,
        })
    }

    /// Lets work wait for a permit, and with `recalls` for a look at the cache for outages before that.
    pub(super) fn enter(&mut self, recalls: bool, is_retry: bool) {
        self.is_retry = is_retry;
        if !(recalls && matches!(self.step, Step::Refresh(_))) {
            self.step = if recalls { Step::Recall } else { Step::Permit };
        }
    }

    /// Lets the work wait until this token is cancelled, and then look at the cache for outages again.
    pub(super) fn await_refresh(&mut self, token: CancellationToken) {
        let ended = Box::pin(token.clone().cancelled_owned());
        self.step = Step::Refresh(AwaitedRefresh { ended, waiting: 0, _gives_up: token.drop_guard() });
    }

    /// Returns the permit of work that may start, which is `None` if it needs none. Returns `Pending` if no work is admitted.
    pub(super) fn take_admitted(&mut self) -> Poll<Option<ExecutionPermit>> {
        match mem::replace(&mut self.step, Step::Permit) {
            Step::Admitted(permit) => Poll::Ready(permit),
            waiting => {
                self.step = waiting;
                Poll::Pending
            }
        }
    }

    /// Keeps the work of the queued caller if that caller is answered, because it still has to refresh their value.
    pub(super) fn keep_refresher(&mut self, queued: CallerId, answered: &mut Answered<T>) {
        if let Some((_, waiter)) = answered.waiters.iter_mut().find(|(caller, _)| *caller == queued) {
            let refresher = waiter.for_refresh();
            self.refresh_deadline = refresher.terms.queueing.as_ref().and_then(|queueing| queueing.deadline);
            self.refresher = Some((queued, Box::new(refresher)));
        }
    }

    pub(super) fn take_refresher(&mut self, caller: CallerId) -> Option<Waiter<T>> {
        self.refresher.take_if(|(id, _)| *id == caller).map(|(_, waiter)| *waiter)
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
        let Some(caller) = state.flight.next_queued() else {
            self.admission.due = None;
            return false;
        };
        let (waiting, joined) = state.flight.callers();
        if let Step::Refresh(refresh) = &mut self.step {
            let has_lost_caller = waiting < mem::replace(&mut refresh.waiting, waiting);
            if !has_lost_caller && refresh.ended.as_mut().poll(cx).is_pending() {
                return false;
            }
            self.step = Step::Recall;
        }
        if let Step::Recall = self.step {
            // The codec of the application decodes the copy, so this must wait until the lock is released.
            self.step = Step::Permit;
            actions.push(Action::Start(WorkStep::Recall));
            return false;
        }

        // The caller of a refresh has its answer, so only the timeout of a waiting caller justifies exceeding the limit.
        if let Some(refresh) = self.refresher.as_mut().and_then(|(_, waiter)| waiter.terms.queueing.as_mut()) {
            let first = state.waiters.values().next();
            refresh.deadline = first.map_or(self.refresh_deadline, |first| first.terms.queueing.as_ref()?.deadline);
        }

        let refreshes_until = state.flight.serves_stale_until().and_then(|until| flight.instant_of(until));
        let wanted = Wanted { waiting: waiting as u64, joined, refreshes_until, is_retry: self.is_retry };
        let earliest = state.earliest_arrival();
        let refresher = self.refresher.as_mut().filter(|(id, _)| *id == caller).map(|(_, waiter)| &mut **waiter);
        let waiter = refresher.or_else(|| state.waiters.get_mut(caller));
        let queueing = waiter.and_then(|waiter| waiter.terms.queueing.as_deref());

        let permit = queueing.map_or(Poll::Ready(Ok(None)), |work| self.admission.poll(cx, work, wanted).map_ok(Some));
        state.ticket = self.admission.ticket;
        match permit {
            Poll::Pending => {
                if let Some(arrival) = earliest {
                    self.admission.backdate(arrival);
                }
                let Some(input) = queueing.and_then(|work| yields(&mut self.admission, work, &state.flight)) else {
                    return false;
                };
                state.flight.handle(now, input);
            }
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
}

/// Returns the input with which a flight that is still queued gives up its lease.
fn yields(admission: &mut Admission, work: &Queueing, flight: &Flight) -> Option<Input> {
    if flight.is_early_refresh() {
        return (flight.is_detached() && admission.ends_early_refresh()).then_some(Input::Evict);
    }
    (flight.can_park() && admission.should_park(work)).then_some(Input::Park)
}
