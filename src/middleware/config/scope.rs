//! The application's hook around each call of the inner service that may outlive its request.

use std::{
    fmt,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    thread,
};

use tokio::sync::oneshot;

use crate::{engine::Work, sync::lock};

pub(crate) type Call<T = ()> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A call of the inner service that may outlive its request. See [`SingleflightLayer::scope`](crate::middleware::SingleflightLayer::scope).
#[must_use = "the inner service is called when this is polled"]
pub struct InnerCall(Call);

impl Future for InnerCall {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(cx)
    }
}

impl fmt::Debug for InnerCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InnerCall").finish_non_exhaustive()
    }
}

#[derive(Clone)]
pub(crate) struct Scope(Arc<dyn Fn(InnerCall) -> Call + Send + Sync>);

impl Scope {
    pub(crate) fn new<F: Future<Output = ()> + Send + 'static>(
        hook: impl Fn(InnerCall) -> F + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move |call| Box::pin(hook(call))))
    }

    /// Calls the hook now, while the task-local values of the request can be read. Its future runs only if the work does.
    pub(crate) fn around<T: Send + 'static>(&self, work: Work<T>) -> Work<T> {
        let (send_start, start) = oneshot::channel();
        let scoped = self.run(async move { Some(work(start.await.ok()?).await) });
        Box::new(move |start| {
            drop(send_start.send(start));
            Box::pin(async move { scoped.await.expect("the work has its input before it is polled") })
        })
    }

    /// The same for a call that needs no input.
    pub(crate) fn run<F: Future<Output: Send> + Send + 'static>(
        &self,
        call: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let (send_result, mut result) = oneshot::channel();
        let scoped = self.0(InnerCall(Box::pin(async move { drop(send_result.send(call.await)) })));
        async move {
            scoped.await;
            result.try_recv().expect("the future of `scope` must await the call that it receives")
        }
    }

    /// The same for a write. It continues without the hook if that panics, or does not await it.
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

impl PartialEq for Scope {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scope")
    }
}
