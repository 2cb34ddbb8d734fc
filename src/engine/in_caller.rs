//! Work that its own caller polls, so that it sees the caller's task-local values.
//!
//! The caller is its *poller*. A task takes over when the caller leaves or has its answer, and when others wait for a caller that is no
//! longer polled.

use std::{
    future::poll_fn,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use tokio::{runtime::Handle, time::Instant};

use super::answer::{Panic, WorkResult};
use crate::sync::lock;

/// The time between two checks whether the caller still polls its work.
pub(crate) const LOOK: Duration = Duration::from_millis(250);

/// The number of looks in a row at work that is ready to continue, after which a task takes over. Each takes a turn of the runtime, so
/// a busy one does not cause this.
pub(crate) const STALLED: u32 = 3;

/// Replaces [`STALLED`] if no other caller of this process waits. Callers on other replicas may still be waiting.
const STALLED_ALONE: u32 = 20;

/// The result of work, or its panic. Work that was cancelled has neither.
pub(super) type TaskResult<T> = Result<WorkResult<T>, Option<Panic>>;

/// The flight's side of the work. Dropping it lets the work continue.
pub(super) struct InCaller<T> {
    slot: Arc<Slot<T>>,
    pub(super) next_look: Instant,
}

/// The side that polls the work.
pub(crate) struct Poller<T> {
    slot: Arc<Slot<T>>,
    is_task: bool,
}

struct Slot<T> {
    state: Mutex<State<T>>,
    runtime: Handle,
    /// A function, so that dropping a poller needs no bounds on `T`.
    spawn: fn(&Handle, Poller<T>),
}

struct State<T> {
    stage: Stage<T>,
    /// A task is the poller, and no longer the caller.
    has_task: bool,
    /// The number of looks since the work was woken, or `None` while it waits for something.
    ready_for: Option<u32>,
    poller: Option<Waker>,
    flight: Option<Waker>,
}

enum Stage<T> {
    Waiting(Pin<Box<dyn Future<Output = WorkResult<T>> + Send>>),
    Polled,
    Ended(TaskResult<T>),
    /// The result was taken, or the work was cancelled.
    Over,
}

impl<T: Send + 'static> InCaller<T> {
    pub(super) fn new(work: impl Future<Output = WorkResult<T>> + Send + 'static, now: Instant) -> (Self, Poller<T>) {
        let stage = Stage::Waiting(Box::pin(work));
        let spawn = |runtime: &Handle, poller: Poller<T>| drop(runtime.spawn(poll_fn(move |cx| poller.poll(cx))));
        let state = Mutex::new(State { stage, has_task: false, ready_for: Some(0), poller: None, flight: None });
        let slot = Arc::new(Slot { state, runtime: Handle::current(), spawn });
        (Self { slot: Arc::clone(&slot), next_look: now + LOOK }, Poller { slot, is_task: false })
    }

    /// Lets a task take over if the poller has stalled.
    pub(super) fn look(&mut self, now: Instant, others_wait: bool) {
        if now < self.next_look {
            return;
        }
        self.next_look = now + LOOK;

        let mut state = lock(&self.slot.state);
        let Some(looks) = &mut state.ready_for else { return };
        *looks += 1;
        if *looks >= if others_wait { STALLED } else { STALLED_ALONE } {
            self.slot.move_to_task(state);
        }
    }
}

impl<T> InCaller<T> {
    pub(super) fn poll(&mut self, cx: &Context<'_>) -> Poll<TaskResult<T>> {
        let mut state = lock(&self.slot.state);
        match mem::replace(&mut state.stage, Stage::Over) {
            Stage::Ended(output) => return Poll::Ready(output),
            stage => state.stage = stage,
        }
        register(&mut state.flight, cx);
        Poll::Pending
    }

    pub(super) fn abort(&self) {
        let mut state = lock(&self.slot.state);
        let stage = mem::replace(&mut state.stage, Stage::Over);
        let poller = state.poller.take();
        // The work is code of the caller, and must be dropped outside the lock.
        drop(state);
        drop(stage);
        poller.into_iter().for_each(Waker::wake);
    }
}

impl<T: Send + 'static> Poller<T> {
    /// Polls the work. Ready when there is nothing more to do for this poller.
    pub(super) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = lock(&self.slot.state);
        if state.has_task != self.is_task || !matches!(state.stage, Stage::Waiting(_)) {
            return Poll::Ready(());
        }
        register(&mut state.poller, cx);
        if state.ready_for.take().is_none() {
            return Poll::Pending;
        }
        let Stage::Waiting(mut work) = mem::replace(&mut state.stage, Stage::Polled) else { unreachable!() };
        drop(state);

        let waker = Waker::from(Arc::clone(&self.slot));
        let polled = catch_unwind(AssertUnwindSafe(|| match work.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => Stage::Ended(Ok(result)),
            Poll::Pending => Stage::Waiting(work),
        }));
        let stage = polled.unwrap_or_else(|panic| Stage::Ended(Err(Some(panic))));
        self.slot.advance(stage)
    }

    /// Ends the work without a result.
    pub(super) fn decline(&self) {
        self.slot.end(lock(&self.slot.state), Ok(WorkResult::Declined));
    }
}

impl<T> Drop for Poller<T> {
    fn drop(&mut self) {
        let state = lock(&self.slot.state);
        if !self.is_task {
            return self.slot.move_to_task(state);
        }
        // If the work has not ended, the runtime was shut down.
        self.slot.end(state, Err(None));
    }
}

impl<T> Slot<T> {
    /// Drops work that has not ended, and gives the flight this result instead.
    fn end(&self, mut state: MutexGuard<'_, State<T>>, result: TaskResult<T>) {
        if let Stage::Waiting(_) = state.stage {
            let work = mem::replace(&mut state.stage, Stage::Polled);
            drop(state);
            drop(work);
            let _ = self.advance(Stage::Ended(result));
        }
    }

    /// Sets the stage after a poll, unless the work was cancelled meanwhile. Ready if there will be no further poll.
    fn advance(&self, stage: Stage<T>) -> Poll<()> {
        let mut state = lock(&self.state);
        if !matches!(state.stage, Stage::Polled) {
            drop(state);
            return Poll::Ready(());
        }
        state.stage = stage;
        if let Stage::Waiting(_) = state.stage {
            return Poll::Pending;
        }

        let flight = state.flight.take();
        drop(state);
        flight.into_iter().for_each(Waker::wake);
        Poll::Ready(())
    }

    fn move_to_task(self: &Arc<Self>, mut state: MutexGuard<'_, State<T>>) {
        if state.has_task || !matches!(state.stage, Stage::Waiting(_)) {
            return;
        }
        state.has_task = true;
        drop(state);

        (self.spawn)(&self.runtime, Poller { slot: Arc::clone(self), is_task: true });
    }
}

impl<T> Wake for Slot<T> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        state.ready_for.get_or_insert(0);
        let poller = state.poller.take();
        drop(state);
        poller.into_iter().for_each(Waker::wake);
    }
}

fn register(waker: &mut Option<Waker>, cx: &Context<'_>) {
    if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
        *waker = Some(cx.waker().clone());
    }
}
