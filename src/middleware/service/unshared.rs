//! The way of a request in the modes "off" and "shadow": to the inner service as it came, and back as it was answered.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, request::Parts};
use http_body::Body;
use tower::Service;

use super::future::ResponseFuture;
use crate::{
    group::{Mode, Shadow},
    middleware::{
        body::{recorder::InnerBody, request_body::RequestBody},
        coalesce::shadowed::Shadowed,
        context::Context,
        outcome::BypassReason,
        request::{
            body_key::BodyKey,
            classify::is_unsafe,
            grpc_key::CallKeys,
            nesting::offer_count,
            route_name::route_name,
            target::{original, original_path},
        },
        route::{self, Route},
        writes::change::change,
    },
    monitor::ShadowRoute,
};

/// A layer that shares nothing.
#[derive(Clone, Copy)]
pub(crate) struct OffOrShadow<'a> {
    context: &'a Arc<Context>,
    mode: Mode,
}

impl<'a> OffOrShadow<'a> {
    /// Returns `None` in the mode "on".
    pub(crate) fn of(context: &'a Arc<Context>) -> Option<Self> {
        let mode = context.config.rollout.mode();
        (mode != Mode::On).then_some(Self { context, mode })
    }

    fn shadow(self) -> Option<&'a Arc<Shadow>> {
        self.context.config.rollout.shadow(self.mode, &self.context.engine)
    }

    /// Returns whether a request needs its route: for shadow mode, or because it may be a write.
    fn needs_route<B>(self, request: &Request<B>) -> bool {
        self.shadow().is_some() || self.context.config.invalidation.is_enabled && is_unsafe(request.method())
    }

    /// Sends a request whose head decides its `route`.
    pub(crate) fn call<S, B, R>(
        self,
        inner: S,
        request: Request<B>,
        route: impl FnOnce(Request<B>) -> Route<B>,
    ) -> ResponseFuture<S, B, R>
    where
        S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
        B: Send + 'static,
        R: InnerBody,
    {
        if !self.needs_route(&request) {
            return self.pass(inner, request);
        }
        let (sent, copy) = with_copied_head(request);
        self.serve(inner, sent, route(copy))
    }

    /// Sends a request to a layer with a key for content. Only the content tells a write from a read, so it is read in every mode.
    pub(crate) fn call_with_content<S, B, R>(
        self,
        inner: S,
        request: Request<B>,
        body_key: &BodyKey,
    ) -> ResponseFuture<S, RequestBody<B>, R>
    where
        S: Service<Request<RequestBody<B>>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static>
            + Send
            + 'static,
        B: Body<Data = Bytes, Error: Send + 'static> + Send + 'static,
        R: InnerBody,
    {
        if !self.needs_route(&request) {
            return self.pass(inner, request.map(RequestBody::untouched));
        }
        let (sent, copy) = with_copied_head(request);
        if !body_key.is_candidate(&copy) {
            return self.serve(inner, sent, route::without_content(&self.context.config, body_key, copy));
        }

        let context = Arc::clone(self.context);
        let mode = self.mode;
        let body_key = body_key.clone();
        ResponseFuture::boxed(async move {
            let route = route::by_content(&context.config, &context.monitor, &body_key, copy).await;
            OffOrShadow { context: &context, mode }.serve(inner, sent, route).await
        })
    }

    /// Sends a gRPC call, which keeps its `grpc-timeout`.
    pub(crate) fn call_grpc<S, B, R>(
        self,
        inner: S,
        request: Request<B>,
        calls: &Arc<CallKeys>,
    ) -> ResponseFuture<S, RequestBody<B>, R>
    where
        S: Service<Request<RequestBody<B>>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static>
            + Send
            + 'static,
        B: Body<Data = Bytes, Error: Send + 'static> + Send + 'static,
        R: InnerBody,
    {
        if self.shadow().is_none() {
            return self.pass(inner, request.map(RequestBody::untouched));
        }
        let (sent, body) = request.into_parts();
        let mut head = sent.clone();
        if let Some(reason) = route::grpc_bypass_reason(self.context, calls, &mut head) {
            return self.bypass(inner, sent, RequestBody::untouched(body), reason);
        }

        let context = Arc::clone(self.context);
        let mode = self.mode;
        let calls = Arc::clone(calls);
        ResponseFuture::boxed(async move {
            let route = route::grpc_call(&context.config, &calls, None, Request::from_parts(head, body)).await;
            OffOrShadow { context: &context, mode }.serve(inner, sent, route).await
        })
    }

    /// Sends a request that needs no route.
    fn pass<S, B, R>(self, inner: S, mut request: Request<B>) -> ResponseFuture<S, B, R>
    where
        S: Service<Request<B>, Response = Response<R>>,
        R: Body,
    {
        let reason = BypassReason::of_mode(self.mode);
        let mut monitored = self.context.monitor.request(|| original_path(&request));
        let execution = monitored.call_alone(reason.text());
        offer_count(&mut request, &execution);
        ResponseFuture::bypassed(inner, request, reason, None, (monitored, execution))
    }

    /// Sends a request with the head `sent`. `route` was made from a copy of that head, which it may have changed.
    fn serve<S, B, R>(self, inner: S, sent: Parts, route: Route<B>) -> ResponseFuture<S, B, R>
    where
        S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
        B: Send + 'static,
        R: InnerBody,
    {
        let context = self.context;
        let (request, key, conditions) = match route {
            Route::Coalesce(request, key, conditions) => (request, key, conditions),
            Route::Bypass(request, reason) => return self.bypass(inner, sent, request.into_body(), reason),
            Route::NotCached(request) => {
                return self.bypass(inner, sent, request.into_body(), BypassReason::OnlyIfCached);
            }
            Route::Write(request, is_rejection) => {
                self.count_bypass(&sent, BypassReason::Method);
                let request = Request::from_parts(sent, request.into_body());
                let context = Arc::clone(context);
                let mode = self.mode;
                return ResponseFuture::boxed(async move {
                    let mut monitored = context.monitor.request(|| original_path(&request));
                    let execution = monitored.call_alone(BypassReason::Method.text());
                    let response = change(context, mode, inner, request, is_rejection, execution).await;
                    monitored.record();
                    response
                });
            }
        };

        let (head, body) = request.into_parts();
        let mut request = Request::from_parts(sent, body);
        let is_sampled = |_: &_| context.config.rollout.sample.contains(|| key.primary().canonical());
        let Some(shadow) = self.shadow().filter(is_sampled) else { return self.pass(inner, request) };
        context.causes.inspect_key(&context.config, &head.headers, || head.clone());

        let reason = BypassReason::of_mode(self.mode);
        let mut monitored = context.monitor.request(|| original_path(&request));
        let execution = monitored.call_alone(reason.text());
        offer_count(&mut request, &execution);
        let route = self.route(shadow, &head);
        let shadowed = Shadowed::new(Arc::clone(context), &key, head, conditions, execution.target());
        let reporter = shadow.observe(shadowed, route, &context.config.limits.options);
        ResponseFuture::bypassed(inner, request, reason, None, (monitored, execution)).observed_by(reporter)
    }

    /// Sends a request that would bypass in the mode "on" as well.
    fn bypass<S, B, R>(self, inner: S, head: Parts, body: B, reason: BypassReason) -> ResponseFuture<S, B, R>
    where
        S: Service<Request<B>, Response = Response<R>>,
        R: Body,
    {
        self.count_bypass(&head, reason);
        self.pass(inner, Request::from_parts(head, body))
    }

    fn count_bypass(self, head: &Parts, reason: BypassReason) {
        let Some(shadow) = self.shadow() else { return };
        let Context { config, causes, .. } = &**self.context;
        causes.inspect_bypass(config, reason, || head.clone());

        // By the key of its URI, so that the sample has the same mix of requests as the whole.
        let key = || match config.keys.primary_of(head) {
            Some(key) => key.canonical().to_vec(),
            None => original(head).path().into(),
        };
        if config.rollout.sample.contains(key) {
            self.route(shadow, head).bypass(reason.text());
        }
    }

    fn route(self, shadow: &Shadow, head: &Parts) -> ShadowRoute {
        let (name, is_declared) = route_name(head, self.context.config.semantics);
        shadow.monitor.route(&name, is_declared)
    }
}

/// Returns the head of a request, and the request with a copy of it.
fn with_copied_head<B>(request: Request<B>) -> (Parts, Request<B>) {
    let (head, body) = request.into_parts();
    let copy = Request::from_parts(head.clone(), body);
    (head, copy)
}
