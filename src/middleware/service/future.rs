//! The future of a layer's response.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context as TaskContext, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, request, response};
use http_body::Body;
use pin_project::pin_project;
use tower::{Service, util::Oneshot};

use crate::{
    engine::Reporter,
    middleware::{
        body::{
            reply_body::{Reply, ReplyBody},
            response_body::ResponseBody,
            tap::Tap,
        },
        coalesce::{
            bypass::count_alone,
            respond::add_outcome,
            shadowed::{PredictedBypass, Shadowed},
        },
        context::Context,
        diagnostics::{CallResult, Observation},
        extensions::note_body_type,
        inner::{AnyError, InnerBody, InnerRequest, PendingReply},
        outcome::{BypassReason, Outcome},
        request::target::original,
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
#[allow(clippy::large_enum_variant, reason = "a box would cost each bypassed request an allocation")]
enum Kind<S, B, R>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body,
{
    /// A local hit.
    Answered(Option<(Reply, MonitoredRequest)>),
    Bypassed(#[pin] Oneshot<S, Request<B>>, Bypass),
    /// With the function that gives an error its type back. `poll` lacks the bounds for that.
    Erased(PendingReply<'static>, fn(AnyError) -> S::Error),
    Boxed(Boxed<R, S::Error>),
}

/// What happens to the response of a request that bypasses.
pub(super) struct Bypass {
    pub(super) reason: BypassReason,
    pub(super) context: Arc<Context>,
    pub(super) changes_headers: bool,
    /// `None` after the response has arrived.
    pub(super) monitored: Option<(MonitoredRequest, MonitoredExecution)>,
    /// Receives the response in shadow mode.
    pub(super) reporter: Option<Reporter<Shadowed>>,
    pub(super) predicted: Option<Box<PredictedBypass>>,
    pub(super) seen: Observation,
}

impl Bypass {
    /// Counts a request that bypasses in the mode "on".
    pub(super) fn new(
        context: &Arc<Context>,
        head: &mut request::Parts,
        reason: BypassReason,
        seen: Observation,
    ) -> Self {
        let mut monitored = context.monitor.request(|| original(head).path());
        let (execution, call) = count_alone(context, head, reason, &mut monitored);
        Self {
            reason,
            context: Arc::clone(context),
            changes_headers: context.config.changes_headers(),
            monitored: Some((monitored, execution)),
            reporter: None,
            predicted: None,
            seen: seen.with_call(call),
        }
    }

    fn count(&mut self, result: ExecutionResult) {
        self.predicted = None;
        if let Some((monitored, mut execution)) = self.monitored.take() {
            monitored.record();
            execution.set(result);
        }
    }

    /// Adds the reason to the head of the response. Returns the tap for its body, if that is compared.
    fn finish(&mut self, head: &mut response::Parts, is_body_empty: &dyn Fn() -> bool) -> Option<Box<Tap>> {
        let diagnostics = self.context.diagnostics();
        diagnostics.on_execution(&self.seen, CallResult::Answered(&head.extensions));
        diagnostics.on_response(&self.seen, head, self.reporter.is_none());
        // Only then, because the response to a write takes that question for the server's.
        let tap = self.reporter.take().and_then(|reporter| Shadowed::tap(reporter, head, is_body_empty()));

        let config = self.changes_headers.then_some(&self.context.config);
        if let Some(config) = config {
            config.tags.remove_headers(&mut head.headers);
        }
        add_outcome(
            head,
            Outcome::Bypassed(self.reason),
            Duration::ZERO,
            config.and_then(|config| config.cache_status.as_ref()),
        );
        tap
    }

    fn fail(&mut self) {
        if let Some(reporter) = self.reporter.take() {
            reporter.report(None);
        }
    }
}

impl<S, B, R> ResponseFuture<S, B, R>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body,
{
    pub(super) fn answered(response: Reply, monitored: MonitoredRequest) -> Self {
        Self(Kind::Answered(Some((response, monitored))))
    }

    pub(super) fn bypassed(inner: S, head: request::Parts, body: B, bypass: Bypass) -> Self {
        Self(Kind::Bypassed(Oneshot::new(inner, Request::from_parts(head, body)), bypass))
    }

    pub(super) fn erased(reply: PendingReply<'static>) -> Self
    where
        S::Error: 'static,
    {
        Self(Kind::Erased(reply, |error| *error.downcast().expect("an error goes to the request that has caused it")))
    }

    /// Returns the response of the inner service as it is.
    pub(super) fn passed(inner: S, head: request::Parts, body: B) -> Self
    where
        S: Service<Request<B>, Future: Send, Error: Send> + Clone + Send + 'static,
        B: Send + 'static,
        R: InnerBody,
    {
        Self::erased(pass(InnerRequest::new(inner, head, body)))
    }

    /// Calls `layer` when the flights of all outer layers have ended.
    pub(super) fn after<C, L>(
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

    pub(super) fn boxed(
        response: impl Future<Output = Result<Response<ResponseBody<R>>, S::Error>> + Send + 'static,
    ) -> Self {
        Self(Kind::Boxed(Box::pin(response)))
    }
}

fn pass(request: Box<InnerRequest>) -> PendingReply<'static> {
    Box::pin(async move { Ok(request.send().await?.map(ReplyBody::untouched)) })
}

impl<S, B, R> Future for ResponseFuture<S, B, R>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body<Data = Bytes>,
{
    type Output = Result<Response<ResponseBody<R>>, S::Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Self::Output> {
        let reply = match self.project().0.project() {
            KindProjection::Answered(answered) => {
                let (reply, monitored) = answered.take().expect("a future is not polled after its end");
                monitored.record();
                reply
            }
            KindProjection::Bypassed(response, bypass) => {
                let result = ready!(response.poll(cx));
                bypass.count(ExecutionResult::of_bypass(&result));
                let (mut head, body) = result.inspect_err(|_| bypass.fail())?.into_parts();
                note_body_type::<R>(&mut head.extensions);
                let body = match bypass.finish(&mut head, &|| body.is_end_stream()) {
                    Some(tap) => ResponseBody::tapped(body, tap),
                    None => ResponseBody::untouched(body),
                };
                return Poll::Ready(Ok(Response::from_parts(head, body)));
            }
            KindProjection::Erased(reply, restore) => ready!(reply.as_mut().poll(cx)).map_err(*restore)?,
            KindProjection::Boxed(response) => return response.as_mut().poll(cx),
        };
        Poll::Ready(Ok(reply.map(ResponseBody::reply)))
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
