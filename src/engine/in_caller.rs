//! Work that a caller polls, so that it sees the caller's task-local values.
//!
//! The *leader* is the caller whose work it is. If the leader leaves, or stalls because nothing polls it, a task takes over. Work that
//! [stays in requests](InCaller::staying) has no such task until it has produced a response's head. Its flight offers it to an *heir*
//! instead, which is another request that waits for the same key (`relay.rs`).

use std::{
    future::poll_fn,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use tokio::{runtime::Handle, sync::Notify};

use super::answer::Panic;
use crate::{protocol::flight::CallerId, sync::lock};

/// The time between two checks whether a caller still polls the work.
pub(crate) const LOOK: Duration = Duration::from_millis(250);

/// The number of looks in a row at work that is ready to continue, after which its caller counts as stalled. Each takes a turn of the
/// runtime, so a busy runtime does not cause this.
pub(crate) const STALLED: u32 = 3;

/// Why work has ended without a result.
pub(crate) enum Stopped {
    Panicked(Panic),
    /// Its task was aborted, or its runtime was shut down.
    Cancelled,
    /// No request polls it for its flight any longer.
    Unpolled,
}

/// Tells that work has produced the head of its response, and continues with the body.
#[derive(Default)]
pub(super) struct HeadSignal {
    is_set: AtomicBool,
    pub(super) notify: Notify,
}

/// The side that waits for the result. Dropping it lets the work continue.
pub(crate) struct InCaller<R>(Arc<Slot<R>>);

/// The side that polls the work.
pub(crate) struct Poller<R> {
    slot: Arc<Slot<R>>,
    role: Role,
}

/// What the flight must do for work that stays in requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    /// The request that polled it has left. Only stalled requests still have a poller, if any.
    Heir {
        has_pollers: bool,
    },
    /// It has been ready to continue for this many looks, at least [`STALLED`].
    Stalled(u32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    Heir(CallerId),
    Task,
}

struct Slot<R> {
    state: Mutex<State<R>>,
    /// Set if the work stays in requests until this signal.
    head: Option<Arc<HeadSignal>>,
    runtime: Handle,
    /// A function, so that dropping a poller needs no bounds on `R`.
    spawn: fn(&Handle, Poller<R>),
}

struct State<R> {
    stage: Stage<R>,
    /// Who polls the work. If nobody does, the first heir that tries takes over.
    turn: Option<Role>,
    /// The number of pollers that requests have.
    pollers: usize,
    has_leader: bool,
    wants_heir: bool,
    /// Its flight no longer waits for it, so it continues only for its leader.
    is_released: bool,
    has_started: bool,
    /// The number of looks since the work was woken, or `None` while it waits for something.
    ready_for: Option<u32>,
    poller: Option<Waker>,
    flight: Option<Waker>,
}

enum Stage<R> {
    Waiting(Pin<Box<dyn Future<Output = R> + Send>>),
    Polled,
    Ended(Result<R, Stopped>),
    /// The result was taken, or the work was aborted.
    Over,
}

impl HeadSignal {
    pub(super) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.notify.notify_one();
    }
}

impl<R: Send + 'static> InCaller<R> {
    /// Returns work that moves into a task if its leader leaves or stalls.
    #[cfg(feature = "idempotency")]
    pub(crate) fn new(work: impl Future<Output = R> + Send + 'static) -> (Self, Poller<R>) {
        Self::staying(work, None)
    }

    /// Returns work that only requests poll until `head` is set.
    pub(super) fn staying(
        work: impl Future<Output = R> + Send + 'static,
        head: Option<Arc<HeadSignal>>,
    ) -> (Self, Poller<R>) {
        let state = Mutex::new(State {
            stage: Stage::Waiting(Box::pin(work)),
            turn: Some(Role::Leader),
            pollers: 1,
            has_leader: true,
            wants_heir: false,
            is_released: false,
            has_started: false,
            ready_for: Some(0),
            poller: None,
            flight: None,
        });
        let spawn = |runtime: &Handle, poller: Poller<R>| drop(runtime.spawn(poller.into_future()));
        let slot = Arc::new(Slot { state, head, runtime: Handle::current(), spawn });
        (Self(Arc::clone(&slot)), Poller { slot, role: Role::Leader })
    }

    /// Completes once work that no request has is ready to continue. Drop it before the work is offered to an heir.
    pub(super) fn woken(&self) -> impl Future<Output = ()> + Send + use<R> {
        let slot = Arc::clone(&self.0);
        poll_fn(move |cx| {
            let mut state = lock(&slot.state);
            register(&mut state.poller, cx);
            if state.ready_for.is_some() { Poll::Ready(()) } else { Poll::Pending }
        })
    }
}

impl<R> InCaller<R> {
    pub(crate) fn poll(&self, cx: &Context<'_>) -> Poll<Result<R, Stopped>> {
        let mut state = lock(&self.0.state);
        match mem::replace(&mut state.stage, Stage::Over) {
            Stage::Ended(output) => return Poll::Ready(output),
            stage => state.stage = stage,
        }
        register(&mut state.flight, cx);
        Poll::Pending
    }

    /// Checks that somebody polls the work. If it may move into a task, it does so once it has been ready for `patience` looks.
    pub(crate) fn look(&self, patience: u32) {
        let mut state = lock(&self.0.state);
        let State { stage: Stage::Waiting(_), ready_for: Some(looks), .. } = &mut *state else { return };
        *looks += 1;
        if *looks >= patience && !self.0.stays() {
            self.0.move_to_task(state);
        }
    }

    /// Returns what the work needs. The flight is woken when its poller leaves.
    pub(super) fn need(&self, cx: &Context<'_>) -> Need {
        if !self.0.stays() {
            return Need::Nothing;
        }
        let mut state = lock(&self.0.state);
        register(&mut state.flight, cx);
        match (&state.stage, state.ready_for) {
            (Stage::Ended(_) | Stage::Over, _) => Need::Nothing,
            (_, Some(looks @ STALLED..)) if state.pollers > 0 => {
                state.turn = None;
                Need::Stalled(looks)
            }
            _ if state.wants_heir => Need::Heir { has_pollers: state.pollers > 0 },
            _ => Need::Nothing,
        }
    }

    /// Returns a poller for another request.
    pub(super) fn offer(&self, heir: CallerId) -> Poller<R> {
        let mut state = lock(&self.0.state);
        // The looks at parked work say nothing about this request.
        if state.pollers == 0 {
            state.ready_for = state.ready_for.map(|_| 0);
        }
        state.pollers += 1;
        state.wants_heir = false;
        Poller { slot: Arc::clone(&self.0), role: Role::Heir(heir) }
    }

    /// Returns whether the work was woken, and has not been polled since.
    pub(super) fn is_ready(&self) -> bool {
        lock(&self.0.state).ready_for.is_some()
    }

    pub(super) fn has_started(&self) -> bool {
        lock(&self.0.state).has_started
    }

    /// Leaves work that stays in requests to its leader, or drops it if that has left.
    pub(super) fn release(&self) {
        let mut state = lock(&self.0.state);
        if !self.0.stays() {
            return;
        }
        state.is_released = true;
        state.turn.take_if(|turn| *turn != Role::Leader);
        if !state.has_leader {
            self.0.end(state, Stopped::Unpolled);
        }
    }

    pub(super) fn abort(&self) {
        let mut state = lock(&self.0.state);
        let stage = mem::replace(&mut state.stage, Stage::Over);
        let poller = state.poller.take();
        // The work is code of the caller, and must be dropped outside the lock.
        drop(state);
        drop(stage);
        poller.into_iter().for_each(Waker::wake);
    }
}

impl<R: Send + 'static> Poller<R> {
    /// Polls the work. Ready when there is nothing more to do for this poller.
    pub(crate) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = lock(&self.slot.state);
        let has_turn = match (state.turn, self.role) {
            (Some(Role::Task), role) => role == Role::Task,
            // A leader that resumes takes its work back.
            (_, Role::Leader) => true,
            (Some(turn), role) => turn == role,
            (None, _) => !state.is_released,
        };
        if !has_turn || matches!(state.stage, Stage::Ended(_) | Stage::Over) {
            return Poll::Ready(());
        }

        state.turn = Some(self.role);
        state.wants_heir = false;
        register(&mut state.poller, cx);
        if matches!(state.stage, Stage::Polled) || state.ready_for.take().is_none() {
            return Poll::Pending;
        }
        state.has_started = true;
        let Stage::Waiting(mut work) = mem::replace(&mut state.stage, Stage::Polled) else { unreachable!() };
        drop(state);

        let waker = Waker::from(Arc::clone(&self.slot));
        let polled = catch_unwind(AssertUnwindSafe(|| match work.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => Stage::Ended(Ok(result)),
            Poll::Pending => Stage::Waiting(work),
        }));
        let stage = polled.unwrap_or_else(|panic| Stage::Ended(Err(Stopped::Panicked(panic))));
        if self.slot.advance(stage).is_ready() {
            return Poll::Ready(());
        }

        // A server polls a body outside all middleware too, so the rest needs no request.
        if self.role != Role::Task && self.slot.head.is_some() && !self.slot.stays() {
            self.slot.move_to_task(lock(&self.slot.state));
            return Poll::Ready(());
        }
        Poll::Pending
    }

    pub(super) fn into_future(self) -> impl Future<Output = ()> + Send {
        poll_fn(move |cx| self.poll(cx))
    }
}

impl<R> Poller<R> {
    pub(super) fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns whether no task would take over.
    pub(super) fn stays(&self) -> bool {
        self.slot.stays()
    }
}

impl<R> Drop for Poller<R> {
    fn drop(&mut self) {
        let mut state = lock(&self.slot.state);
        if matches!(state.stage, Stage::Ended(_) | Stage::Over) {
            return;
        }
        if self.role == Role::Task {
            return self.slot.end(state, Stopped::Cancelled);
        }

        state.pollers -= 1;
        state.has_leader &= !self.is_leader();
        if state.turn.is_some_and(|turn| turn != self.role) {
            return;
        }
        state.turn = None;

        if !self.slot.stays() {
            self.slot.move_to_task(state);
        } else if !state.is_released {
            state.wants_heir = true;
            let flight = state.flight.take();
            drop(state);
            flight.into_iter().for_each(Waker::wake);
        } else if !state.has_leader {
            self.slot.end(state, Stopped::Unpolled);
        }
    }
}

impl<R> Slot<R> {
    fn stays(&self) -> bool {
        self.head.as_ref().is_some_and(|head| !head.is_set.load(Ordering::Acquire))
    }

    /// Drops work that has not ended.
    fn end(&self, mut state: MutexGuard<'_, State<R>>, reason: Stopped) {
        if let Stage::Waiting(_) = state.stage {
            let work = mem::replace(&mut state.stage, Stage::Polled);
            drop(state);
            drop(work);
            let _ = self.advance(Stage::Ended(Err(reason)));
        }
    }

    /// Sets the stage after a poll, unless the work was aborted meanwhile. Ready if there will be no further poll.
    fn advance(&self, stage: Stage<R>) -> Poll<()> {
        let mut state = lock(&self.state);
        if !matches!(state.stage, Stage::Polled) {
            drop(state);
            return Poll::Ready(());
        }
        state.stage = stage;

        let (waker, polled) = match (&state.stage, state.ready_for) {
            (Stage::Waiting(_), None) => return Poll::Pending,
            // Another request may have taken the turn during this poll, and have found the work busy.
            (Stage::Waiting(_), Some(_)) => (state.poller.take(), Poll::Pending),
            _ => (state.flight.take(), Poll::Ready(())),
        };
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        polled
    }

    fn move_to_task(self: &Arc<Self>, mut state: MutexGuard<'_, State<R>>) {
        if state.turn == Some(Role::Task) || !matches!(state.stage, Stage::Waiting(_)) {
            return;
        }
        state.turn = Some(Role::Task);
        drop(state);

        (self.spawn)(&self.runtime, Poller { slot: Arc::clone(self), role: Role::Task });
    }
}

impl<R: Send + 'static> Wake for Slot<R> {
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
