//! The application's hook around each call of the inner service that may outlive its request.

#[cfg(feature = "idempotency")]
mod write;

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::sync::oneshot;

use crate::engine::Work;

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
