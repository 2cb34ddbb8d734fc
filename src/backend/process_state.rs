use std::{
    any::{Any, TypeId},
    collections::HashMap,
    fmt,
    future::Future,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::timeout;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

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
        let _ = timeout(limit, unfinished.0.wait()).await;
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
#[derive(Debug)]
pub(crate) struct Unfinished(TaskTracker);

impl Default for Unfinished {
    fn default() -> Self {
        // Only a closed tracker reports that it is empty. It still accepts tasks.
        let tracker = TaskTracker::new();
        tracker.close();
        Self(tracker)
    }
}

impl Unfinished {
    pub(crate) fn start(&self) -> UnfinishedTask {
        UnfinishedTask(self.0.token())
    }
}

/// Counts as a task until it is dropped.
#[derive(Debug)]
pub(crate) struct UnfinishedTask(TaskTrackerToken);

impl UnfinishedTask {
    /// Returns the count of another task.
    pub(crate) fn another(&self) -> Self {
        Self(self.0.clone())
    }

    /// Counts this task until its end.
    pub(crate) async fn run<F: Future>(self, task: F) -> F::Output {
        let output = task.await;
        drop(self);
        output
    }
}
