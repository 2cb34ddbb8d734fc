//! One execution of the work within a flight.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use pin_project::pin_project;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    answer::{Answer, Panic, SharedError, Source, WorkResult},
    budget::Budget,
    in_caller::{HeadSignal, Stopped},
    local_flight::LocalFlight,
    permit_slot::PermitSlot,
    relay::Relay,
    waiter::Waiter,
    window::Window,
};
use crate::{
    backend::{Lifetimes, Provenance, Tags, outage::Mark},
    monitor::WorkTrace,
    protocol::flight::{CallerId, Uncoordinated, WorkOutcome},
};

pub(super) type TaskResult<T> = Result<WorkResult<T>, Stopped>;

/// Work that runs.
pub(super) struct Execution<T> {
    pub(super) caller: CallerId,
    pub(super) task: Running<T>,
    pub(super) trace: WorkTrace,
    pub(super) started: Instant,
    /// The tags that its result has whatever the value, and the last purge before it started.
    pub(super) tags: Tags,
    pub(super) window: Window,
    /// Callers receive a stored value meanwhile.
    pub(super) refreshes: bool,
    /// The reason why it runs without coordination.
    pub(super) uncoordinated: Option<Uncoordinated>,
    /// How current its result is for the cache for outages, if there is one.
    pub(super) marks: Option<Box<Marks>>,
    /// Set when the work has answered its caller, which may still use it.
    pub(super) head: Arc<HeadSignal>,
    pub(super) permit: Option<Arc<PermitSlot>>,
    /// Its caller has received another result, and falls back to this execution if it cannot use that result.
    pub(super) may_be_awaited: bool,
}

/// How current the result of work is, for the cache for outages.
pub(super) struct Marks {
    pub(super) start: Mark,
    /// The mark of the copy from which the work starts, in case it fails and returns that copy.
    pub(super) previous: Option<Mark>,
}

/// Work that has ended.
pub(super) struct Ended<T> {
    pub(super) caller: CallerId,
    pub(super) at: Instant,
    /// The duration of the work.
    pub(super) cost: Duration,
    pub(super) value: Option<(T, Lifetimes)>,
    pub(super) error: Option<SharedError>,
    pub(super) panic: Option<Panic>,
    pub(super) tags: Tags,
    pub(super) provenance: Provenance,
    pub(super) trace: WorkTrace,
}

impl<T: Send + 'static> Execution<T> {
    /// Returns whether `max_executions` bounds this work. Cancelling it would then free no permit, because its query runs on.
    pub(super) fn has_permit(&self) -> bool {
        self.permit.as_ref().is_some_and(|slot| slot.is_bounded())
    }

    /// Lets the work end for its own caller only, because the flight has a result. Without the caller, it needs a place in
    /// `detached`, and is cancelled after `limit`.
    pub(super) fn continue_alone(
        mut self,
        waiter: Option<Waiter<T>>,
        detached: Arc<Budget>,
        max_detached: usize,
        limit: Duration,
    ) {
        if let Running::InCaller(relay) = &self.task {
            relay.work.release();
        }
        tokio::spawn(async move {
            if let Some(mut waiter) = waiter {
                let uncoordinated = self.uncoordinated;
                tokio::select! {
                    result = &mut self.task => {
                        let answer = match self.end(result) {
                            (Ended { value: Some((value, _)), .. }, WorkOutcome::Value | WorkOutcome::ForWaiters) => {
                                Answer::Value(value, uncoordinated.map_or(Source::Led, Source::Uncoordinated))
                            }
                            (Ended { panic, .. }, _) => panic.map_or(Answer::NotShared, Answer::Panicked),
                        };
                        return waiter.answer.send(answer);
                    }
                    () = self.head.notify.notified() => return waiter.answer.send(Answer::Running(uncoordinated)),
                    () = waiter.answer.closed() => {}
                }
            }
            let reservation =
                detached.take(if self.may_be_awaited || self.has_permit() { usize::MAX } else { max_detached });
            tokio::select! {
                biased;
                () = self.head.notify.notified() => {}
                _ = &mut self.task => {}
                () = sleep(reservation.as_ref().map_or(Duration::ZERO, |_| limit)) => self.task.abort(),
            }
        });
    }

    /// Returns the result and the outcome of the task.
    pub(super) fn end(self, result: TaskResult<T>) -> (Ended<T>, WorkOutcome) {
        let caller = self.caller;
        let at = Instant::now();
        let mut ended = Ended {
            caller,
            at,
            cost: at - self.started,
            value: None,
            error: None,
            panic: None,
            tags: self.tags,
            provenance: self.window.provenance(),
            trace: self.trace,
        };
        let outcome = match result {
            Ok(WorkResult::Value { value, fresh, stale, keep, earlier_cost }) => {
                ended.cost = ended.cost.max(earlier_cost);
                let keep = fresh.saturating_add(stale).saturating_add(keep);
                ended.value = Some((value, Lifetimes { fresh, stale, keep }));
                WorkOutcome::Value
            }
            Ok(WorkResult::ForWaiters(value)) => {
                ended.value = Some((value, Lifetimes::default()));
                WorkOutcome::ForWaiters
            }
            Ok(WorkResult::Failed(value)) => {
                let shareable = value.is_some();
                ended.value = value.map(|value| (value, Lifetimes::default()));
                WorkOutcome::Failed { shareable }
            }
            // It is confirmed and delivered like a value that the store cannot hold.
            Ok(WorkResult::Error(error)) => {
                ended.error = Some(error);
                WorkOutcome::ForWaiters
            }
            Ok(WorkResult::Uncacheable { ttl, evicts }) => WorkOutcome::Uncacheable { ttl, evicts },
            Ok(WorkResult::Streamed | WorkResult::Declined) | Err(Stopped::Unpolled) => WorkOutcome::Declined,
            Ok(WorkResult::Delegated) => WorkOutcome::Delegated,
            Err(Stopped::Cancelled) => WorkOutcome::Failed { shareable: false },
            Err(Stopped::Panicked(panic)) => {
                ended.panic = Some(panic);
                WorkOutcome::Failed { shareable: false }
            }
        };
        (ended, outcome)
    }
}

/// The longest work that a driver runs itself. Longer work could delay the renewal of a lease, and other callers.
const BRIEF: Duration = Duration::from_micros(100);

/// Remembers if the last work of a group ended immediately. The next work then needs no task.
///
/// The first work always has a task. Otherwise work could use task-local values of its caller in a test with `Memory`, and panic with Redis.
#[derive(Debug, Default)]
pub(crate) struct WorkHistory(AtomicBool);

impl WorkHistory {
    pub(super) fn is_brief(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Records work that took `time`. `is_ready` means that its first poll returned a value.
    pub(super) fn record(&self, time: Duration, is_ready: bool) {
        let is_brief = is_ready && time < BRIEF;
        if is_brief != self.is_brief() {
            self.0.store(is_brief, Ordering::Relaxed);
        }
    }
}

/// Where work runs, unless it has ended in its first poll.
pub(super) enum Running<T> {
    Task(JoinHandle<WorkResult<T>>),
    InCaller(Relay<T>),
    Ended(Option<Result<WorkResult<T>, Panic>>),
}

impl<T: Send + 'static> Running<T> {
    /// Runs the work in its own task, so that it cannot block the driver. Brief work is polled with the waker of the
    /// driver first, and needs a task only if it waits.
    pub(super) fn start<F>(work: F, flight: &Arc<LocalFlight<T>>, brief: Option<&Waker>) -> Self
    where
        F: Future<Output = WorkResult<T>> + Send + 'static,
    {
        let Some(waker) = brief else { return Self::spawn(work, flight) };
        let polled = catch_unwind(AssertUnwindSafe(|| {
            let mut work = Box::pin(work);
            match work.as_mut().poll(&mut Context::from_waker(waker)) {
                Poll::Ready(result) => Ok(result),
                Poll::Pending => Err(work),
            }
        }));
        match polled {
            Ok(Ok(result)) => Self::Ended(Some(Ok(result))),
            Ok(Err(work)) => {
                flight.state().work_waits = true;
                Self::spawn(work, flight)
            }
            Err(panic) => Self::Ended(Some(Err(panic))),
        }
    }

    fn spawn(work: impl Future<Output = WorkResult<T>> + Send + 'static, flight: &Arc<LocalFlight<T>>) -> Self {
        Self::Task(tokio::spawn(WorkTask { work, flight: Some(Arc::clone(flight)) }))
    }
}

impl<T> Running<T> {
    pub(super) fn abort(&self) {
        match self {
            Self::Task(task) => task.abort(),
            Self::InCaller(relay) => relay.work.abort(),
            Self::Ended(_) => {}
        }
    }
}

impl<T> Unpin for Running<T> {}

impl<T> Future for Running<T> {
    type Output = TaskResult<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match self.get_mut() {
            Self::Task(task) => ready!(Pin::new(task).poll(cx))
                .map_err(|error| error.try_into_panic().map_or(Stopped::Cancelled, Stopped::Panicked)),
            Self::InCaller(relay) => ready!(relay.work.poll(cx)),
            Self::Ended(result) => result.take().expect("work is not polled after its end").map_err(Stopped::Panicked),
        })
    }
}

/// The task of some work. It records if the work waits for something.
#[pin_project]
struct WorkTask<T, F> {
    #[pin]
    work: F,
    flight: Option<Arc<LocalFlight<T>>>,
}

impl<T, F: Future> Future for WorkTask<T, F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let polled = this.work.poll(cx);
        if let Some(flight) = this.flight.take()
            && polled.is_pending()
        {
            flight.state().work_waits = true;
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if work that blocks its thread can run within a driver again.
    #[test]
    fn only_short_work_without_pauses_is_brief() {
        let history = WorkHistory::default();
        let is_brief_after = |micros, is_ready| {
            history.record(Duration::from_micros(micros), is_ready);
            history.is_brief()
        };
        assert_eq!([is_brief_after(10, true), is_brief_after(200, true)], [true, false]);
        assert_eq!([is_brief_after(10, true), is_brief_after(10, false)], [true, false]);
    }
}
