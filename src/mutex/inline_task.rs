//! Work that runs inside its caller's future, and continues as a task when that future is dropped.

use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
};

use tokio::sync::oneshot;

use super::context::LockContext;

/// Resolves to the result of the work, or to `None` if the runtime has shut down.
///
/// A spawned task would cost every caller a switch to another thread and back.
pub(super) struct InlineTask<T> {
    work: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    result: oneshot::Receiver<T>,
    context: LockContext,
}

impl<T> InlineTask<T> {
    /// Polls `work` once, so that its requests are sent before this returns. `work` may send its result before it ends.
    pub(super) fn start(
        context: &LockContext,
        work: impl Future<Output = ()> + Send + 'static,
        result: oneshot::Receiver<T>,
    ) -> Self {
        let mut task = Self { work: Some(Box::pin(work)), result, context: context.clone() };
        task.poll_work(&mut Context::from_waker(Waker::noop()));
        task
    }

    fn poll_work(&mut self, cx: &mut Context<'_>) {
        if let Some(work) = &mut self.work
            && work.as_mut().poll(cx).is_ready()
        {
            self.work = None;
        }
    }
}

impl<T> Future for InlineTask<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.poll_work(cx);
        Pin::new(&mut self.result).poll(cx).map(Result::ok)
    }
}

impl<T> Drop for InlineTask<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.context.spawn_cleanup(work);
        }
    }
}
