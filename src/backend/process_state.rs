use std::{
    any::{Any, TypeId},
    collections::HashMap,
    fmt,
    future::Future,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};

use crate::sync::lock;

/// The state that all callers of one process share through a backend handle, such as the table of running flights.
///
/// Every clone of a handle returns the same `ProcessState`. Handles that were created separately have separate states, and
/// behave like two replicas.
#[derive(Clone, Default)]
pub struct ProcessState(Arc<Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>>);

impl ProcessState {
    /// Returns the shared value of type `S`, and creates it on first use.
    pub(crate) fn get<S: Any + Send + Sync + Default>(&self) -> Arc<S> {
        let mut shared = lock(&self.0);
        let any = shared.entry(TypeId::of::<S>()).or_insert_with(|| Arc::<S>::default());
        Arc::clone(any).downcast().expect("the value of a type id has that type")
    }

    /// Waits until no task is unfinished, for `limit` at most.
    pub(super) async fn drain(&self, limit: Duration) {
        let unfinished: Arc<Unfinished> = self.get();
        let _ = timeout(limit, unfinished.ended()).await;
    }

    /// Returns whether both belong to clones of one handle.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for ProcessState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProcessState").finish_non_exhaustive()
    }
}

/// The tasks whose end other replicas wait for.
#[derive(Debug, Default)]
pub(crate) struct Unfinished {
    tasks: AtomicUsize,
    all_ended: Notify,
}

/// Counts as a task until it is dropped.
#[derive(Debug)]
pub(crate) struct UnfinishedTask(Arc<Unfinished>);

impl Unfinished {
    pub(crate) fn start(self: &Arc<Self>) -> UnfinishedTask {
        self.tasks.fetch_add(1, Ordering::Relaxed);
        UnfinishedTask(Arc::clone(self))
    }

    async fn ended(&self) {
        loop {
            let mut all_ended = pin!(self.all_ended.notified());
            // Before the look at the count, so that no notification is lost.
            all_ended.as_mut().enable();
            if self.tasks.load(Ordering::Acquire) == 0 {
                return;
            }
            all_ended.await;
        }
    }
}

impl UnfinishedTask {
    /// Returns the count of another task.
    pub(crate) fn another(&self) -> Self {
        self.0.start()
    }

    /// Counts this task until its end.
    pub(crate) async fn run<F: Future>(self, task: F) -> F::Output {
        let output = task.await;
        drop(self);
        output
    }
}

impl Drop for UnfinishedTask {
    fn drop(&mut self) {
        if self.0.tasks.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.all_ended.notify_waiters();
        }
    }
}
