//! The services that the layers make.

mod dispatch;
pub(super) mod future;
mod hidden_end;
mod unshared;

use std::{
    fmt,
    sync::Arc,
    task::{Context as TaskContext, Poll},
};

use bytes::Bytes;
use http::{Request, Response, request::Parts};
use http_body::Body;
use tokio::time::{Instant, timeout_at};
use tower::{BoxError, Service};

use self::{
    dispatch::{dispatch, dispatch_after_body, finish_request},
    future::ResponseFuture,
    hidden_end::{has_hidden_end, reveal_end},
    unshared::OffOrShadow,
};
use super::{
    body::{request_body::RequestBody, response_body::ResponseBody},
    coalesce::respond::deadline_exceeded,
    context::Context,
    diagnostics::Obstacle,
    inner::InnerRequest,
    request::{
        body_key::BodyKey,
        grpc_key::CallKeys,
        nesting::{Arrival, arrive},
        target::original,
    },
    route::{self, Route},
};
use crate::semantics::grpc::timeout::timeout;

/// Marks a layer for HTTP requests whose body is not part of the key. The inner service receives request bodies unchanged.
#[derive(Clone, Debug, Default)]
pub struct Http(());

/// Marks a layer for HTTP requests whose body is part of the key. The inner service receives a [`RequestBody`].
#[derive(Clone, Debug)]
pub struct HttpWithBody(pub(super) BodyKey);

/// Marks a layer for gRPC calls. The inner service receives a [`RequestBody`].
#[derive(Clone, Debug)]
pub struct Grpc(pub(super) Arc<CallKeys>);

/// A service that coalesces identical requests into one execution.
///
/// Created by [`SingleflightLayer`](super::SingleflightLayer) and [`GrpcSingleflightLayer`](super::GrpcSingleflightLayer). It is
/// always ready, and waits for the inner service to become ready only when it needs to call it. The type parameter `M` marks the
/// kind of traffic and is inferred.
///
/// Dropping the future of a request does not affect other requests.
#[derive(Clone)]
pub struct Singleflight<S, M = Http> {
    pub(super) inner: S,
    pub(super) context: Arc<Context>,
    pub(super) traffic: M,
}

impl<S, M> Singleflight<S, M> {
    /// Returns a reference to the inner service.
    pub fn get_ref(&self) -> &S {
        &self.inner
    }

    /// Returns a mutable reference to the inner service.
    pub fn get_mut(&mut self) -> &mut S {
        &mut self.inner
    }

    /// Returns the inner service.
    pub fn into_inner(self) -> S {
        self.inner
    }
}

impl<S: fmt::Debug, M> fmt::Debug for Singleflight<S, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Singleflight").field("inner", &self.inner).field("config", &self.context.config).finish()
    }
}

/// Receives a request with a body of type `B`, perhaps from an outer layer.
#[inline]
fn enter<B: 'static>(context: &Context, head: &mut Parts, applies: &dyn Fn(&Parts) -> bool) -> Arrival {
    if let Some(obstacle) = Obstacle::of_body::<B>() {
        context.diagnostics().on_obstacle(head, obstacle);
    }
    arrive(head, context.position(), applies)
}

impl<S, B, R> Service<Request<B>> for Singleflight<S>
where
    S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
    B: Body + Send + 'static,
    R: Body<Data = Bytes, Error: Into<BoxError> + Send + 'static> + Send + 'static,
{
    type Response = Response<ResponseBody<R>>;
    type Error = S::Error;
    type Future = ResponseFuture<S, B, R>;

    fn poll_ready(&mut self, _: &mut TaskContext<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> ResponseFuture<S, B, R> {
        let Self { inner, context, .. } = &*self;
        let (mut head, mut body) = request.into_parts();
        let context = match enter::<B>(context, &mut head, &|_| true) {
            Arrival::Handle { depth } => context.at_depth(depth),
            Arrival::Pass => return ResponseFuture::passed(inner.clone(), head, body),
            Arrival::Wait(ended) => return ResponseFuture::after(ended, self.clone(), Request::from_parts(head, body)),
        };
        let is_body_empty = body.is_end_stream() || has_hidden_end(context, &head, &mut body);
        let route = |head: &mut _| route::by_head(&context.config, head, is_body_empty);
        if let Some(unshared) = OffOrShadow::of(context) {
            return unshared.call(inner.clone(), head, body, &route);
        }

        let route = route(&mut head);
        dispatch(context, inner, head, body, route)
    }
}

impl<S, B, R> Service<Request<B>> for Singleflight<S, HttpWithBody>
where
    S: Service<Request<RequestBody<B>>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
    B: Body<Data = Bytes, Error: Send + 'static> + Send + 'static,
    R: Body<Data = Bytes, Error: Into<BoxError> + Send + 'static> + Send + 'static,
{
    type Response = Response<ResponseBody<R>>;
    type Error = S::Error;
    type Future = ResponseFuture<S, RequestBody<B>, R>;

    fn poll_ready(&mut self, _: &mut TaskContext<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Self { inner, context, traffic: HttpWithBody(body_key) } = &*self;
        let (mut head, body) = request.into_parts();
        let context = match enter::<B>(context, &mut head, &|_| true) {
            Arrival::Handle { depth } => context.at_depth(depth),
            Arrival::Pass => return ResponseFuture::passed(inner.clone(), head, RequestBody::untouched(body)),
            Arrival::Wait(ended) => return ResponseFuture::after(ended, self.clone(), Request::from_parts(head, body)),
        };
        if let Some(unshared) = OffOrShadow::of(context) {
            return unshared.call_with_content(inner.clone(), head, body, body_key);
        }
        if !body_key.is_candidate(&head, &body.size_hint()) {
            let body = reveal_end(context, &head, body);
            let route = route::without_content(context, body_key, &mut head, body.is_end_stream());
            return dispatch(context, inner, head, body, route);
        }

        let context = Arc::clone(context);
        let inner = inner.clone();
        let body_key = body_key.clone();
        ResponseFuture::erased(Box::pin(async move {
            let mut monitored = context.monitor.request(|| original(&head).path());
            let (route, body) = route::by_content(&context, &body_key, &mut head, body).await;
            let seen = context.diagnostics().on_request(&mut head, route.is_read());
            let result = dispatch_after_body(&context, inner, head, body, route, &mut monitored).await;
            finish_request(&context, monitored, seen, result)
        }))
    }
}

impl<S, B, R> Service<Request<B>> for Singleflight<S, Grpc>
where
    S: Service<Request<RequestBody<B>>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
    B: Body<Data = Bytes, Error: Send + 'static> + Send + 'static,
    R: Body<Data = Bytes, Error: Into<BoxError> + Send + 'static> + Send + 'static,
{
    type Response = Response<ResponseBody<R>>;
    type Error = S::Error;
    type Future = ResponseFuture<S, RequestBody<B>, R>;

    fn poll_ready(&mut self, _: &mut TaskContext<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Self { inner, context, traffic: Grpc(calls) } = &*self;
        let (mut head, body) = request.into_parts();
        let is_named = |head: &_| route::is_named_call(&context.config, calls, head);
        let context = match enter::<B>(context, &mut head, &is_named) {
            Arrival::Handle { depth } => context.at_depth(depth),
            Arrival::Pass => return ResponseFuture::passed(inner.clone(), head, RequestBody::untouched(body)),
            Arrival::Wait(ended) => return ResponseFuture::after(ended, self.clone(), Request::from_parts(head, body)),
        };
        if route::is_grpc_write(&context.config, calls, &head) {
            if context.config.is_default_write(&head) {
                context.diagnostics().on_obstacle(&head, Obstacle::UnlistedWrite(calls));
            }
            let body = RequestBody::untouched(body);
            return match OffOrShadow::of(context) {
                Some(unshared) => {
                    ResponseFuture::erased(unshared.write(InnerRequest::new(inner.clone(), head, body), None))
                }
                None => dispatch(context, inner, head, body, Route::Write(None)),
            };
        }
        if let Some(unshared) = OffOrShadow::of(context) {
            return unshared.call_grpc(inner.clone(), head, body, calls);
        }
        let bypass = route::grpc_bypass_reason(context, calls, &mut head);
        if let Some(reason) = bypass.filter(|reason| !route::is_limited_call(&context.config, *reason)) {
            return dispatch(context, inner, head, RequestBody::untouched(body), Route::Bypass(reason));
        }

        // Counted from now rather than from the first poll: a server outside the layer measures the same time.
        let deadline = timeout(&head.headers).and_then(|time| Instant::now().checked_add(time));
        let context = Arc::clone(context);
        let inner = inner.clone();
        let calls = Arc::clone(calls);
        ResponseFuture::erased(Box::pin(async move {
            let mut monitored = context.monitor.request(|| original(&head).path());
            let seen = context.diagnostics().on_request(&mut head, true);
            let result = async {
                let (route, body) = route::grpc_call(&context, &calls, bypass, deadline, &mut head, body).await;
                dispatch_after_body(&context, inner, head, body, route, &mut monitored).await
            };
            let result = match deadline {
                None => result.await,
                Some(deadline) => {
                    let result = timeout_at(deadline, result).await.unwrap_or_else(|_| Ok(deadline_exceeded()));
                    result.map(|response| response.map(|body| body.with_deadline(deadline)))
                }
            };
            finish_request(&context, monitored, seen, result)
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, time::Duration};

    use http::{Method, header::VARY};
    use http_body_util::Full;
    use tower::{Layer, ServiceExt, service_fn};

    use super::*;
    use crate::{
        backend::Memory,
        middleware::{Outcome, SingleflightLayer},
    };

    /// Fails if a request waits for the flight that it leads itself, for example one for `HEAD` or for a variant.
    #[tokio::test(start_paused = true)]
    async fn inner_layer_with_the_same_key_does_not_wait() {
        async fn handle<B>(_: Request<B>) -> Result<Response<Full<Bytes>>, Infallible> {
            Ok(Response::builder().header(VARY, "accept-language").body(Full::from("hello")).unwrap())
        }
        let layer = SingleflightLayer::new(Memory::new(), "test").ttl(Duration::from_secs(60));
        let by_content = layer.clone().body_key(BodyKey::digest());
        let service = layer.layer(layer.layer(service_fn(handle)));
        let service_by_content = by_content.layer(by_content.layer(service_fn(handle)));
        for (method, uri, language) in [
            (Method::GET, "/a", "de"),
            (Method::GET, "/a", "da"),
            (Method::HEAD, "/b", "de"),
            (Method::POST, "/c", "de"),
        ] {
            let request = Request::builder().method(&method).uri(uri).header("accept-language", language);
            let request = request.body(Full::<Bytes>::default()).unwrap();
            let start = Instant::now();
            let outcome = if method == Method::POST {
                service_by_content.clone().oneshot(request).await.unwrap().extensions().get().copied()
            } else {
                service.clone().oneshot(request).await.unwrap().extensions().get().copied()
            };
            assert_eq!((outcome, start.elapsed()), (Some(Outcome::Led), Duration::ZERO), "{method} {uri} {language}");
        }
    }
}
