//! The permit of running work, and its nested calls.
//!
//! Work never holds a permit while it waits for a call with the same limit: it returns the permit, and takes one again before it continues.
//! So nested work cannot deadlock, wherever the work that it waits for is queued.

use std::{
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::{
    runtime::Handle,
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    limiter::{ExecutionPermit, Limiter},
    usual_times::WorkName,
};
use crate::{
    monitor::Holder,
    protocol::permits::{Lane, Priority},
    sync::lock,
};

/// Where running work keeps its permit, so that its nested calls can return it and take another one.
pub(crate) struct PermitSlot {
    limiter: Arc<Limiter>,
    /// The work has started beyond the limit.
    is_overdrawn: bool,
    state: Mutex<SlotState>,
    /// The slot of the outer work, if this work runs for a nested call.
    outer: Option<Arc<PermitSlot>>,
}

struct SlotState {
    permit: Option<ExecutionPermit>,
    holder: Option<Holder>,
    name: WorkName,
    /// When the work was first polled.
    started: Option<Instant>,
    /// The number of nested calls that the work waits for.
    waits: usize,
    /// The work needs no permit any more.
    is_over: bool,
}

/// Ends the use of a slot's permit when it is dropped.
pub(super) struct PermitGuard {
    slot: Arc<PermitSlot>,
}

/// A nested call, for which the outer work returns its permit as soon as it has to wait.
pub(crate) struct NestedCall {
    outer: Arc<PermitSlot>,
    is_waiting: AtomicBool,
}

impl PermitSlot {
    /// Returns the permit for good, if it is one of this limit.
    pub(super) fn release(&self, limiter: &Arc<Limiter>) {
        if Arc::ptr_eq(&self.limiter, limiter) {
            drop(self.end());
        }
    }

    /// Names the work in the warning about a standing queue, if its permit is one of this limit.
    pub(super) fn name(&self, limiter: &Arc<Limiter>, name: &str) {
        if Arc::ptr_eq(&self.limiter, limiter) {
            let mut state = lock(&self.state);
            state.holder = Some(limiter.holder(name));
            state.name = WorkName::new(name);
        }
    }

    /// Notes that the work was dropped, and returns the permit once its query has probably ended.
    ///
    /// A database rarely notices that a query was cancelled. If that returned the permit, clients that time out would multiply the limit.
    pub(super) fn abandon(&self) {
        let mut state = lock(&self.state);
        state.is_over = true;
        let holder = state.holder.take();
        let Some(permit) = state.permit.take() else { return };
        let (name, started) = (state.name, state.started);
        drop(state);

        if let (Some(started), Ok(runtime)) = (started, Handle::try_current())
            && !permit.is_overdrawn
        {
            let now = Instant::now();
            runtime.spawn(async move {
                permit.limiter().usual_times().until_query_ends(name, started, now).await;
                drop((permit, holder));
            });
        }
    }

    /// Returns whether the limit still bounds such work, so that it can outlast its clients without piling up.
    pub(super) fn is_bounded(&self) -> bool {
        !self.is_overdrawn && !lock(&self.state).is_over
    }

    /// Ends the work's need for a permit, and returns the one that it has.
    pub(super) fn end(&self) -> Option<ExecutionPermit> {
        let mut state = lock(&self.state);
        state.holder = None;
        state.is_over = true;
        state.permit.take()
    }

    /// Keeps a permit, if the work continues and has none.
    fn resume(&self, permit: ExecutionPermit) {
        let mut state = lock(&self.state);
        if state.needs_permit() {
            state.permit = Some(permit);
        }
    }
}

impl SlotState {
    fn needs_permit(&self) -> bool {
        self.waits == 0 && !self.is_over && self.permit.is_none()
    }
}

impl PermitGuard {
    /// Puts the permit into a new slot, which becomes the innermost one of the work. `name` is that of its layer or group.
    pub(super) fn new(permit: ExecutionPermit, name: Option<&str>, innermost: &mut Option<Arc<PermitSlot>>) -> Self {
        let limiter = Arc::clone(permit.limiter());
        let is_overdrawn = permit.is_overdrawn;
        let holder = name.map(|name| limiter.holder(name));
        let state = Mutex::new(SlotState {
            permit: Some(permit),
            holder,
            name: name.map(WorkName::new).unwrap_or_default(),
            started: None,
            waits: 0,
            is_over: false,
        });
        let slot = Arc::new(PermitSlot { limiter, is_overdrawn, state, outer: innermost.take() });
        *innermost = Some(Arc::clone(&slot));
        Self { slot }
    }

    /// Runs the work. After `max_work` it counts as hanging, and others may use its permit.
    pub(super) async fn run<F: Future>(self, max_work: Duration, work: F) -> F::Output {
        let started = Instant::now();
        lock(&self.slot.state).started = Some(started);

        let mut work = pin!(work);
        if let Ok(output) = timeout(max_work, &mut work).await {
            let mut state = lock(&self.slot.state);
            state.is_over = true;
            if let Some(_permit) = state.permit.take() {
                self.slot.limiter.usual_times().finished(state.name, started, Instant::now());
            }
            return output;
        }

        drop(self.slot.end());
        work.await
    }
}

impl Drop for PermitGuard {
    fn drop(&mut self) {
        if thread::panicking() { drop(self.slot.end()) } else { self.slot.abandon() }
    }
}

impl NestedCall {
    /// Returns `None` unless the innermost work with a permit, or work around it, has one of this limit.
    pub(super) fn new(limiter: &Arc<Limiter>, innermost: Option<Arc<PermitSlot>>) -> Option<Self> {
        let mut slots = std::iter::successors(innermost, |slot| slot.outer.clone());
        let outer = slots.find(|slot| Arc::ptr_eq(&slot.limiter, limiter))?;
        let is_over = lock(&outer.state).is_over;
        (!is_over).then(|| Self { outer, is_waiting: AtomicBool::new(false) })
    }

    /// The call waits for other work, or for a permit.
    pub(super) fn wait(&self) {
        let mut state = lock(&self.outer.state);
        if !self.is_waiting.swap(true, Ordering::Relaxed) {
            state.waits += 1;
            state.permit = None;
        }
    }

    /// The call has its answer. Waits until the outer work may continue.
    pub(super) async fn end(&self) {
        if self.stop_waiting()
            && let Some(turn) = self.outer.limiter.enqueue(Priority::Nested, Lane::Miss, Instant::now(), usize::MAX)
        {
            // In a task, because the permit would stay in this future if the outer work is no longer polled.
            let outer = Arc::clone(&self.outer);
            let _ = AbortOnDropHandle::new(tokio::spawn(async move { outer.resume(turn.await) })).await;
        }
    }

    /// Returns whether the outer work needs a permit now.
    fn stop_waiting(&self) -> bool {
        let mut state = lock(&self.outer.state);
        state.waits -= usize::from(self.is_waiting.swap(false, Ordering::Relaxed));
        state.needs_permit()
    }
}

/// The outer work continues immediately if it has cancelled the call.
impl Drop for NestedCall {
    fn drop(&mut self) {
        if self.stop_waiting() {
            self.outer.resume(self.outer.limiter.overdraw());
        }
    }
}
