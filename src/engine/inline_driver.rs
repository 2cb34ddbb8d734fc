//! The driver of a flight while the request that leads it polls it.
//!
//! Most misses have one caller and end within milliseconds. A task for their driver would wake another thread at each step. The driver
//! moves into a task as soon as anybody else may depend on it, because nothing guarantees that a request is polled.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Wake, Waker},
};

use tokio::{runtime::Handle, sync::mpsc::UnboundedSender};

use crate::sync::lock;

/// A driver without a task of its own. It is also the waker of that driver.
pub(super) struct InlineDriver {
    state: Mutex<State>,
    runtime: Handle,
    /// The way to the [timer](super::driver_timer) of that runtime.
    timer: UnboundedSender<Arc<Self>>,
}

struct State {
    /// `None` while it is polled, and once its host is gone.
    driver: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    host: Host,
    is_woken: bool,
    stage: Stage,
}

/// A request yields once between the start of its flight and its result. Otherwise, with a store and a handler that never wait, no
/// concurrent request could join it, and a test on `Memory` would miss what is shared in production.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    MustYield,
    HasYielded,
}

/// Who polls the driver.
enum Host {
    /// The waker is missing while the request runs, which then needs no wake-up.
    Request(Option<Waker>),
    /// The request has its answer, and only replies of the store are left.
    Timer,
    /// The driver has a task, or has ended.
    Gone,
}

impl InlineDriver {
    pub(super) fn new(
        driver: impl Future<Output = ()> + Send + 'static,
        runtime: Handle,
        timer: UnboundedSender<Arc<Self>>,
    ) -> Arc<Self> {
        let state =
            State { driver: Some(Box::pin(driver)), host: Host::Request(None), is_woken: true, stage: Stage::New };
        Arc::new(Self { state: Mutex::new(state), runtime, timer })
    }

    pub(super) fn is_gone(&self) -> bool {
        matches!(lock(&self.state).host, Host::Gone)
    }

    /// Notes that the request runs. It must call [`wait`](Self::wait) before it returns `Pending`.
    pub(super) fn resume(&self) {
        if let Host::Request(waker) = &mut lock(&self.state).host {
            *waker = None;
        }
    }

    /// Polls the driver if it was woken.
    pub(super) fn poll(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        match state.stage {
            Stage::New => state.stage = Stage::MustYield,
            Stage::MustYield => return,
            Stage::HasYielded => {}
        }
        let is_woken = mem::take(&mut state.is_woken);
        let Some(mut driver) = state.driver.take_if(|_| is_woken) else { return };
        drop(state);

        // The panic of a codec is caught, as a task would.
        let waker = Waker::from(Arc::clone(self));
        let poll = || driver.as_mut().poll(&mut Context::from_waker(&waker));
        let is_pending = catch_unwind(AssertUnwindSafe(poll)).is_ok_and(|polled| polled.is_pending());

        let mut state = lock(&self.state);
        if !is_pending {
            state.host = Host::Gone;
        } else if let Host::Gone = state.host {
            drop(state);
            self.runtime.spawn(driver);
        } else {
            state.driver = Some(driver);
        }
    }

    /// Has the driver wake the request. Returns `false` if the driver no longer depends on it.
    pub(super) fn wait(&self, cx: &Context<'_>) -> bool {
        let mut state = lock(&self.state);
        state.stage = Stage::HasYielded;
        let State { host: Host::Request(waker), is_woken, .. } = &mut *state else { return false };
        if *is_woken {
            drop(state);
            cx.waker().wake_by_ref();
        } else {
            *waker = Some(cx.waker().clone());
        }
        true
    }

    /// Lets the timer poll the driver, whose request has its answer.
    pub(super) fn leave_to_timer(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        if let Host::Request(_) = state.host {
            (state.host, state.stage) = (Host::Timer, Stage::HasYielded);
            if state.is_woken {
                drop(state);
                self.wake_by_ref();
            }
        }
    }

    /// Gives the driver a task, unless it has ended. If it is being polled, that happens afterwards.
    pub(super) fn move_to_task(&self) {
        let mut state = lock(&self.state);
        let host = mem::replace(&mut state.host, Host::Gone);
        let driver = state.driver.take();
        drop(state);

        if let Some(driver) = driver {
            self.runtime.spawn(driver);
        }
        // The request must now wait for its answer instead.
        if let Host::Request(Some(request)) = host {
            request.wake();
        }
    }
}

impl Wake for InlineDriver {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        state.is_woken = true;
        match &mut state.host {
            Host::Request(waker) => {
                let waker = waker.take();
                drop(state);
                waker.into_iter().for_each(Waker::wake);
            }
            // A timer that has ended has moved all its drivers.
            Host::Timer => drop(self.timer.send(Arc::clone(self))),
            Host::Gone => {}
        }
    }
}
