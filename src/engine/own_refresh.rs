//! A refresh whose work the caller that triggers it polls, so that the work sees that caller's task-local values.
//!
//! The refresh is a flight like any other. Its caller has a value already, and may stop waiting at any time.

use std::{
    fmt,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{select, sync::oneshot, time::timeout};

use crate::sync::lock;

/// The offer of a caller to poll the refresh that it may trigger.
#[derive(Clone)]
pub(crate) struct OwnRefresh {
    triggered: Arc<Mutex<Option<TriggeredRefresh>>>,
    /// The offer also holds for a stale value, and not only for one that expires soon.
    includes_stale: bool,
}

/// A refresh that waits for its lease and its permit.
pub(crate) struct TriggeredRefresh(oneshot::Receiver<RefreshWork>);

/// The channel to the caller that has triggered a refresh.
pub(super) struct Trigger(oneshot::Sender<RefreshWork>);

/// The work of a refresh. No task takes over if it is dropped, because a task would lack the task-local values.
pub(crate) struct RefreshWork(Pin<Box<dyn Future<Output = ()> + Send>>);

impl OwnRefresh {
    pub(crate) fn new(includes_stale: bool) -> Self {
        Self { triggered: Arc::default(), includes_stale }
    }

    pub(super) fn trigger(&self) -> Trigger {
        let (sender, receiver) = oneshot::channel();
        *lock(&self.triggered) = Some(TriggeredRefresh(receiver));
        Trigger(sender)
    }

    /// Returns `None` if a stale value is refreshed in the background.
    pub(super) fn trigger_for_stale(&self) -> Option<Trigger> {
        self.includes_stale.then(|| self.trigger())
    }

    /// Returns the refresh, if the caller has triggered one with its answer.
    pub(crate) fn take(&self) -> Option<TriggeredRefresh> {
        lock(&self.triggered).take()
    }
}

impl TriggeredRefresh {
    /// Returns the work, unless another replica refreshes the value, or the lease and the permit take longer than `patience`.
    pub(crate) async fn start(self, patience: Duration) -> Option<RefreshWork> {
        timeout(patience, self.0).await.ok()?.ok()
    }
}

impl Trigger {
    pub(super) fn send(self, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.0.send(RefreshWork(Box::pin(work))));
    }
}

impl RefreshWork {
    /// Polls the work until it has sent its `answer` or has ended. A task does the rest, such as reading a slow body.
    pub(crate) async fn until<A>(mut self, answer: &mut oneshot::Receiver<A>) -> Option<A> {
        select! {
            biased;
            // Work that ends drops its sender.
            () = &mut self.0 => answer.await.ok(),
            answer = &mut *answer => {
                tokio::spawn(self.0);
                answer.ok()
            }
        }
    }
}

impl fmt::Debug for OwnRefresh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnRefresh")
    }
}
