//! The hook around a write that `IdempotencyLayer` may finish in a task.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Mutex},
    task::Poll,
    thread,
};

use tokio::sync::oneshot;

use super::{Call, InnerCall, Scope};
use crate::sync::lock;

impl Scope {
    /// Like [`run`](Self::run), for a write. It continues without the hook if that panics, or does not await it.
    ///
    /// A hook may rely on a value that only the routes for reads have, and cancelling a write for that could lose its commit.
    pub(crate) fn try_run<T: Send + 'static>(&self, call: Call<T>) -> Call<T> {
        if cfg!(panic = "abort") {
            return call;
        }

        let (send_result, result) = oneshot::channel();
        let call: Call = Box::pin(async move { drop(send_result.send(catch_panic(call).await)) });
        // The hook owns only a reference to the call, so its panic does not drop the call.
        let shared = Arc::new(Mutex::new(Some(call)));
        let resumed = InnerCall(Box::pin(resume(Arc::clone(&shared))));
        let scoped = catch_unwind(AssertUnwindSafe(|| self.0(resumed))).ok();

        Box::pin(async move {
            if let Some(scoped) = scoped {
                drop(catch_panic(scoped).await);
            }
            resume(shared).await;
            result.await.expect("the call sends its result").unwrap_or_else(|panic| resume_unwind(panic))
        })
    }
}

fn catch_panic<T>(mut call: Call<T>) -> impl Future<Output = thread::Result<T>> {
    poll_fn(move |cx| match catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(cx))) {
        Ok(poll) => poll.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
}

/// Polls a call to its end, unless it has ended before.
fn resume(shared: Arc<Mutex<Option<Call>>>) -> impl Future<Output = ()> {
    poll_fn(move |cx| {
        let Some(mut call) = lock(&shared).take() else { return Poll::Ready(()) };
        let poll = call.as_mut().poll(cx);
        if poll.is_pending() {
            *lock(&shared) = Some(call);
        }
        poll
    })
}
