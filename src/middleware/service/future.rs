//! The future of a layer's response.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context as TaskContext, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use pin_project::pin_project;
use tower::{Service, util::Oneshot};

use crate::{
    group::Reporter,
    middleware::{
        body::response_body::ResponseBody,
        coalesce::{respond::with_outcome, shadowed::Shadowed},
        context::Context,
        outcome::{BypassReason, Outcome},
    },
    monitor::{ExecutionResult, MonitoredExecution, MonitoredRequest},
};

/// The response future of [`Singleflight`](crate::middleware::Singleflight).
#[pin_project]
pub struct ResponseFuture<S, B, R>(#[pin] Kind<S, B, R>)
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body;

type Boxed<R, E> = Pin<Box<dyn Future<Output = Result<Response<ResponseBody<R>>, E>> + Send>>;

#[pin_project(project = KindProjection)]
enum Kind<S, B, R>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body,
{
    Bypassed {
        #[pin]
        response: Oneshot<S, Request<B>>,
        reason: BypassReason,
        /// `None` if the headers of the response stay as they are.
        context: Option<Arc<Context>>,
        monitored: Option<(MonitoredRequest, MonitoredExecution)>,
        /// Receives the response in shadow mode.
        reporter: Option<Reporter<Shadowed>>,
    },
    Boxed(Boxed<R, S::Error>),
    Answered(Option<(Response<ResponseBody<R>>, MonitoredRequest)>),
}

impl<S, B, R> ResponseFuture<S, B, R>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body,
{
    /// Sends the request to the inner service, and adds the reason to the response.
    pub(crate) fn bypassed(
        inner: S,
        request: Request<B>,
        reason: BypassReason,
        context: Option<Arc<Context>>,
        monitored: (MonitoredRequest, MonitoredExecution),
    ) -> Self {
        let response = Oneshot::new(inner, request);
        Self(Kind::Bypassed { response, reason, context, monitored: Some(monitored), reporter: None })
    }

    /// Lets shadow mode see the response to a request that bypasses.
    pub(crate) fn observed_by(mut self, observer: Option<Reporter<Shadowed>>) -> Self {
        if let Kind::Bypassed { reporter, .. } = &mut self.0 {
            *reporter = observer;
        }
        self
    }

    /// Returns the response of the inner service as it is.
    pub(crate) fn passed(inner: S, request: Request<B>) -> Self
    where
        S: Service<Request<B>, Future: Send, Error: Send> + Send + 'static,
        B: Send + 'static,
        R: Body<Data = Bytes> + Send + 'static,
    {
        Self::boxed(async move { Ok(Oneshot::new(inner, request).await?.map(ResponseBody::untouched)) })
    }

    /// Calls `layer` when the flights of all outer layers have ended.
    pub(crate) fn after<C, L>(
        ended: impl Future<Output = ()> + Send + 'static,
        mut layer: L,
        request: Request<C>,
    ) -> Self
    where
        L: Service<Request<C>, Response = Response<ResponseBody<R>>, Error = S::Error, Future: Send> + Send + 'static,
        C: Send + 'static,
    {
        Self::boxed(async move {
            ended.await;
            layer.call(request).await
        })
    }

    /// Returns a response that is there already.
    pub(crate) fn answered(response: Response<ResponseBody<R>>, monitored: MonitoredRequest) -> Self {
        Self(Kind::Answered(Some((response, monitored))))
    }

    pub(crate) fn boxed(
        response: impl Future<Output = Result<Response<ResponseBody<R>>, S::Error>> + Send + 'static,
    ) -> Self {
        Self(Kind::Boxed(Box::pin(response)))
    }
}

impl<S, B, R> Future for ResponseFuture<S, B, R>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body<Data = Bytes>,
{
    type Output = Result<Response<ResponseBody<R>>, S::Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Self::Output> {
        match self.project().0.project() {
            KindProjection::Bypassed { response, reason, context, monitored, reporter } => {
                let response = ready!(response.poll(cx));
                if let Some((monitored, mut execution)) = monitored.take() {
                    monitored.record();
                    execution.set(ExecutionResult::of_bypass(&response));
                }
                let mut response = match reporter.take() {
                    Some(reporter) => Shadowed::tap(reporter, response)?,
                    None => response?.map(ResponseBody::untouched),
                };
                if let Some(context) = context {
                    context.config.tags.remove_headers(response.headers_mut());
                }
                let cache_status = context.as_ref().and_then(|context| context.config.cache_status.as_ref());
                Poll::Ready(Ok(with_outcome(response, Outcome::Bypassed(*reason), Duration::ZERO, cache_status)))
            }
            KindProjection::Boxed(response) => response.as_mut().poll(cx),
            KindProjection::Answered(answered) => {
                let (response, monitored) = answered.take().expect("a future is not polled after its end");
                monitored.record();
                Poll::Ready(Ok(response))
            }
        }
    }
}

impl<S, B, R> fmt::Debug for ResponseFuture<S, B, R>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseFuture").finish_non_exhaustive()
    }
}
