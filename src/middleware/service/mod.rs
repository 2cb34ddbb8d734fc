//! The services that the layers make.

pub(super) mod future;
mod unshared;

use std::{
    fmt,
    sync::Arc,
    task::{Context as TaskContext, Poll},
};

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use tokio::time::{Instant, timeout_at};
use tower::{BoxError, Service};

use self::{future::ResponseFuture, unshared::OffOrShadow};
use super::{
    body::{recorder::InnerBody, request_body::RequestBody, response_body::ResponseBody},
    coalesce::{
        bypass::call_alone,
        coalesce,
        hit::{expects_remote_hit, hit_key, local_hit, remote_hit},
        hit_or_flight,
        pending_request::Call,
        ranges::{coalesce_with_parts, may_use_parts},
        respond::{deadline_exceeded, not_cached},
    },
    context::Context,
    outcome::{BypassReason, Outcome},
    request::{
        body_key::BodyKey,
        classify::header_with_reason,
        conditions::RequestConditions,
        grpc_key::CallKeys,
        nesting::{end_outer_flights, is_inside_grpc_flight, is_inside_http_flight, offer_count},
        target::{head_of, original, original_path},
    },
    route::{self, Route},
    writes::change::change,
};
use crate::{group::Mode, key::Key, monitor::MonitoredRequest, semantics::grpc::timeout::timeout};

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

    fn call(&mut self, mut request: Request<B>) -> ResponseFuture<S, B, R> {
        // Rare cases first: an outer layer is already leading with this request, or this layer is not switched on.
        if is_inside_grpc_flight(&request) {
            return ResponseFuture::passed(self.inner.clone(), request);
        }
        if let Some(ended) = end_outer_flights(&mut request, self.context.address()) {
            return ResponseFuture::after(ended, self.clone(), request);
        }
        if let Some(unshared) = OffOrShadow::of(&self.context) {
            return unshared.call(self.inner.clone(), request, |request| route::by_head(&self.context.config, request));
        }

        dispatch(&self.context, &self.inner, route::by_head(&self.context.config, request))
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

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if is_inside_grpc_flight(&request) {
            return ResponseFuture::passed(self.inner.clone(), request.map(RequestBody::untouched));
        }
        if let Some(ended) = end_outer_flights(&mut request, self.context.address()) {
            return ResponseFuture::after(ended, self.clone(), request);
        }
        if let Some(unshared) = OffOrShadow::of(&self.context) {
            return unshared.call_with_content(self.inner.clone(), request, &self.traffic.0);
        }
        if !self.traffic.0.is_candidate(&request) {
            let route = route::without_content(&self.context.config, &self.traffic.0, request);
            return dispatch(&self.context, &self.inner, route);
        }
        let inner = self.inner.clone();
        let context = Arc::clone(&self.context);
        let body_key = self.traffic.0.clone();
        ResponseFuture::boxed(async move {
            let mut monitored = context.monitor.request(|| original_path(&request));
            let route = route::by_content(&context.config, &context.monitor, &body_key, request).await;
            let response = dispatch_async(&context, inner, route, &mut monitored).await;
            finish_request(&context, monitored, response)
        })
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

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        if is_inside_http_flight(&request) {
            return ResponseFuture::passed(self.inner.clone(), request.map(RequestBody::untouched));
        }
        if let Some(ended) = end_outer_flights(&mut request, self.context.address()) {
            return ResponseFuture::after(ended, self.clone(), request);
        }
        if let Some(unshared) = OffOrShadow::of(&self.context) {
            return unshared.call_grpc(self.inner.clone(), request, &self.traffic.0);
        }
        let (mut head, body) = request.into_parts();
        if let Some(reason) = route::grpc_bypass_reason(&self.context, &self.traffic.0, &mut head) {
            let request = Request::from_parts(head, RequestBody::untouched(body));
            return dispatch(&self.context, &self.inner, Route::Bypass(request, reason));
        }
        // Counted from now rather than from the first poll: a server outside the layer measures the same time.
        let deadline = timeout(&head.headers).and_then(|time| Instant::now().checked_add(time));
        let context = Arc::clone(&self.context);
        let inner = self.inner.clone();
        let calls = Arc::clone(&self.traffic.0);
        ResponseFuture::boxed(async move {
            let mut monitored = context.monitor.request(|| original(&head).path());
            let response = async {
                let route = route::grpc_call(&context.config, &calls, deadline, Request::from_parts(head, body)).await;
                dispatch_async(&context, inner, route, &mut monitored).await
            };
            let response = match deadline {
                None => response.await,
                Some(deadline) => match timeout_at(deadline, response).await {
                    Ok(response) => response.map(|response| response.map(|body| body.with_deadline(deadline))),
                    Err(_) => Ok(deadline_exceeded().map(|body| body.with_deadline(deadline))),
                },
            };
            finish_request(&context, monitored, response)
        })
    }
}

/// Answers a request in the cheapest way: as a local hit, with one read, or in a flight. Other routes lead to the inner service.
fn dispatch<S, B, R>(context: &Arc<Context>, inner: &S, route: Route<B>) -> ResponseFuture<S, B, R>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static>
        + Clone
        + Send
        + 'static,
    B: Body + Send + 'static,
    R: InnerBody,
{
    let mut remote_key = None;
    if let Route::Coalesce(request, base, conditions) = &route
        && let Some(key) = hit_key(context, base, conditions, request)
    {
        if let Some(mut response) = local_hit(context, &key, conditions, request.headers()) {
            let mut monitored = context.monitor.request(|| original_path(request));
            finish_response(context, &mut monitored, &mut response);
            return ResponseFuture::answered(response, monitored);
        }
        // With full buffers, `coalesce` decides whether a miss may still start a flight.
        remote_key =
            (expects_remote_hit(context, &key, request.headers()) && !context.buffers_are_full()).then_some(key);
    }

    // A clone, because `poll_ready` was not called on this one.
    let inner = inner.clone();
    match (route, remote_key) {
        (Route::Coalesce(request, base, conditions), Some(key)) => {
            ResponseFuture::boxed(read_first(Arc::clone(context), inner, request, base, key, conditions))
        }
        (Route::Bypass(mut request, reason), _) => {
            let mut monitored = context.monitor.request(|| original_path(&request));
            monitored.set_header(|| header_with_reason(request.headers(), &context.config.identity, reason));
            context.causes.inspect_bypass(&context.config, reason, || head_of(&request));
            let execution = monitored.call_alone(reason.text());
            offer_count(&mut request, &execution);
            let context = context.config.changes_headers().then(|| Arc::clone(context));
            ResponseFuture::bypassed(inner, request, reason, context, (monitored, execution))
        }
        (Route::Coalesce(request, key, conditions), None) if !may_use_parts(context, &key, &conditions, &request) => {
            let context = Arc::clone(context);
            let call = Call::new(inner, request);
            ResponseFuture::boxed(async move {
                let mut monitored = context.monitor.request(|| original_path(&call.request));
                let start = monitored.started();
                let response = coalesce(&context, key, conditions, call, start, &mut monitored).await;
                finish_request(&context, monitored, response)
            })
        }
        (route, _) => {
            let context = Arc::clone(context);
            ResponseFuture::boxed(async move {
                let mut monitored = context.monitor.request(|| match &route {
                    Route::Bypass(request, _) | Route::Write(request, _) | Route::Coalesce(request, ..) => {
                        original_path(request)
                    }
                    Route::NotCached(_) => "",
                });
                let response = dispatch_async(&context, inner, route, &mut monitored).await;
                finish_request(&context, monitored, response)
            })
        }
    }
}

/// Answers a request with one read of `key`, a variant of `base`. If that misses after all, the request continues in a flight.
#[expect(clippy::manual_async_fn, reason = "the future of an `async fn` would contain the request twice")]
fn read_first<S, B, R>(
    context: Arc<Context>,
    inner: S,
    request: Request<B>,
    base: Key,
    key: Key,
    conditions: RequestConditions,
) -> impl Future<Output = Result<Response<ResponseBody<R>>, S::Error>>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
    B: Send + 'static,
    R: InnerBody,
{
    async move {
        let mut monitored = context.monitor.request(|| original_path(&request));
        let start = monitored.started();

        let read = match remote_hit(&context, &base, &key, &conditions, request.headers()).await {
            Ok(response) => return finish_request(&context, monitored, Ok(response)),
            Err(read) => Box::new((key, read)),
        };

        // Boxed, because a flight would triple the size of the future of every hit.
        let call = Call::new(inner, request);
        let flight = Box::pin(hit_or_flight(&context, base, Some(read), conditions, call, start, &mut monitored));
        let response = flight.await;
        finish_request(&context, monitored, response)
    }
}

/// Answers a request whose route is known only after its body was read, or that takes a rare route.
///
/// This handles every route. The other branches of [`dispatch`] exist to give the common ones a small future, or none.
async fn dispatch_async<S, B, R>(
    context: &Arc<Context>,
    inner: S,
    route: Route<B>,
    monitored: &mut MonitoredRequest,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
    B: Send + 'static,
    R: InnerBody,
{
    match route {
        Route::Bypass(request, reason) => call_alone(context, inner, request, reason, monitored).await,
        Route::Write(request, is_rejection) => {
            let execution = monitored.call_alone(BypassReason::Method.text());
            change(Arc::clone(context), Mode::On, inner, request, is_rejection, execution).await
        }
        Route::Coalesce(request, base, conditions) => {
            let key = hit_key(context, &base, &conditions, &request);
            if let Some(response) = key.and_then(|key| local_hit(context, &key, &conditions, request.headers())) {
                return Ok(response);
            }

            let uses_parts = may_use_parts(context, &base, &conditions, &request);
            let call = Call::new(inner, request);
            if uses_parts {
                Box::pin(coalesce_with_parts(context, base, conditions, call, monitored)).await
            } else {
                coalesce(context, base, conditions, call, Instant::now(), monitored).await
            }
        }
        Route::NotCached(_) => Ok(not_cached()),
    }
}

/// Counts a request by the outcome of its response, and removes the headers that are not for its client.
fn finish_request<R, E>(
    context: &Context,
    mut monitored: MonitoredRequest,
    mut response: Result<Response<R>, E>,
) -> Result<Response<R>, E> {
    match &mut response {
        Ok(response) => finish_response(context, &mut monitored, response),
        Err(_) => monitored.set(|| Outcome::Led.into()),
    }
    monitored.record();
    response
}

/// Removes the headers that are not for the client, and notes the outcome of the request.
fn finish_response<R>(context: &Context, monitored: &mut MonitoredRequest, response: &mut Response<R>) {
    context.config.tags.remove_headers(response.headers_mut());
    monitored.set(|| response.extensions().get().copied().unwrap_or(Outcome::Led).into());
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, time::Duration};

    use http::{Method, header::VARY};
    use http_body_util::Full;
    use tower::{Layer, ServiceExt, service_fn};

    use super::*;
    use crate::{backend::Memory, middleware::SingleflightLayer};

    /// Fails if a request waits for the flight that it leads itself, for example one for `HEAD` or for a variant.
    #[tokio::test(start_paused = true)]
    async fn inner_layer_with_the_same_key_bypasses() {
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
