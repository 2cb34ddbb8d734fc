//! An early refresh whose work the caller that triggers it polls, so that the work sees that caller's task-local values.
//!
//! The refresh is a flight like any other early one. Its caller has a value already, and may stop waiting at any time.

use std::{
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use tokio::{sync::oneshot, time::timeout};

use super::in_caller::Poller;
use crate::sync::lock;

/// The offer of a caller to poll the early refresh that it may trigger.
#[derive(Clone, Default)]
pub(crate) struct OwnRefresh(Arc<Mutex<Option<TriggeredRefresh>>>);

/// A refresh that waits for its lease and its permit.
pub(crate) struct TriggeredRefresh(oneshot::Receiver<RefreshWork>);

/// The channel to the caller that has triggered a refresh.
pub(super) struct Trigger(oneshot::Sender<RefreshWork>);

/// The work of a refresh. Dropping it ends the work without a result, because a task would lack the task-local values.
pub(crate) struct RefreshWork(Option<Box<dyn AnyPoller>>);

trait AnyPoller: Send + Sync {
    fn poll(&self, cx: &Context<'_>) -> Poll<()>;
    fn decline(&self);
}

impl OwnRefresh {
    pub(super) fn trigger(&self) -> Trigger {
        let (sender, receiver) = oneshot::channel();
        *lock(&self.0) = Some(TriggeredRefresh(receiver));
        Trigger(sender)
    }

    /// Returns the refresh, if the caller has triggered one with its answer.
    pub(crate) fn take(&self) -> Option<TriggeredRefresh> {
        lock(&self.0).take()
    }
}

impl TriggeredRefresh {
    /// Returns the work, unless another replica refreshes the value, or the lease and the permit take longer than `patience`.
    pub(crate) async fn start(self, patience: Duration) -> Option<RefreshWork> {
        timeout(patience, self.0).await.ok()?.ok()
    }
}

impl Trigger {
    pub(super) fn send<T: Send + 'static>(self, poller: Poller<T>) {
        drop(self.0.send(RefreshWork(Some(Box::new(poller)))));
    }
}

impl RefreshWork {
    /// Polls the work until it has sent its `answer` or has ended. A task does the rest, such as reading a slow body.
    pub(crate) async fn until<A>(mut self, answer: &mut oneshot::Receiver<A>) -> Option<A> {
        let work = self.0.as_ref().expect("only this method takes the work");
        let answer = poll_fn(|cx| {
            // Work that ends drops its sender, so the channel tells that too.
            let _ = work.poll(cx);
            Pin::new(&mut *answer).poll(cx)
        });
        let answer = answer.await.ok();
        self.0 = None;
        answer
    }
}

impl Drop for RefreshWork {
    fn drop(&mut self) {
        self.0.as_deref().inspect(|work| work.decline());
    }
}

impl<T: Send + 'static> AnyPoller for Poller<T> {
    fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        Self::poll(self, cx)
    }

    fn decline(&self) {
        Self::decline(self);
    }
}

impl fmt::Debug for OwnRefresh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnRefresh")
    }
}
