//! The way of a request in the modes "off" and "shadow": to the inner service as it came, and back as it was answered.

use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http_body::Body;

use super::{
    future::{Bypass, ResponseFuture},
    hidden_end::reveal_end,
};
use crate::{
    engine::{Mode, Reporter, Shadow},
    key::Key,
    middleware::{
        body::request_body::RequestBody,
        coalesce::shadowed::{PredictedBypass, Shadowed},
        context::Context,
        diagnostics::{Observation, Purpose},
        inner::{InnerBody, InnerRequest, InnerService, PendingReply},
        outcome::BypassReason,
        request::{
            body_key::{BodyKey, ResponseCheck},
            classify::is_unsafe,
            conditions::RequestConditions,
            effect::Effect,
            grpc_key::CallKeys,
            nesting::{OuterFlight, mark_bypass},
            route_name::route_name,
            target::original,
        },
        route::{self, Route},
        writes::change::change,
    },
    monitor::{MonitoredExecution, ShadowTally},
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
    fn needs_route(self, head: &Parts) -> bool {
        let invalidates = || self.context.config.invalidation.is_enabled || Effect::is_awaited(&head.extensions);
        self.shadow().is_some() || is_unsafe(&head.method) && invalidates()
    }

    /// Sends a request whose head decides its `route`.
    pub(super) fn call<S: InnerService<B, R>, B: Send + 'static, R: InnerBody>(
        self,
        inner: S,
        head: Parts,
        body: B,
        route: &dyn Fn(&mut Parts) -> Route,
    ) -> ResponseFuture<S, B, R> {
        let routed = self.needs_route(&head).then(|| {
            let mut copy = head.clone();
            (route(&mut copy), copy)
        });
        self.serve(inner, head, body, routed)
    }

    /// Sends a request to a layer with a key for content. Only the content tells a write from a read, so it is read in every mode.
    pub(super) fn call_with_content<S: InnerService<RequestBody<B>, R>, B, R: InnerBody>(
        self,
        inner: S,
        head: Parts,
        body: B,
        body_key: &BodyKey,
    ) -> ResponseFuture<S, RequestBody<B>, R>
    where
        B: Body<Data = Bytes, Error: Send + 'static> + Send + 'static,
    {
        if !self.needs_route(&head) || !body_key.is_candidate(&head, &body.size_hint()) {
            let body = reveal_end(self.context, &head, body);
            let is_body_empty = body.is_end_stream();
            let route = |head: &mut _| route::without_content(self.context, body_key, head, is_body_empty);
            return self.call(inner, head, body, &route);
        }

        let context = Arc::clone(self.context);
        let mode = self.mode;
        let body_key = body_key.clone();
        ResponseFuture::boxed(async move {
            let mut copy = head.clone();
            let (route, body) = route::by_content(&context, &body_key, &mut copy, body).await;
            OffOrShadow { context: &context, mode }.serve(inner, head, body, Some((route, copy))).await
        })
    }

    /// Sends a gRPC call that is no write. It keeps its `grpc-timeout`.
    pub(super) fn call_grpc<S: InnerService<RequestBody<B>, R>, B, R: InnerBody>(
        self,
        inner: S,
        head: Parts,
        body: B,
        calls: &Arc<CallKeys>,
    ) -> ResponseFuture<S, RequestBody<B>, R>
    where
        B: Body<Data = Bytes, Error: Send + 'static> + Send + 'static,
    {
        if self.shadow().is_none() {
            return self.serve(inner, head, RequestBody::untouched(body), None);
        }
        let mut copy = head.clone();
        if let Some(reason) = route::grpc_bypass_reason(self.context, calls, &mut copy) {
            return self.serve(inner, head, RequestBody::untouched(body), Some((Route::Bypass(reason), copy)));
        }

        let context = Arc::clone(self.context);
        let mode = self.mode;
        let calls = Arc::clone(calls);
        ResponseFuture::boxed(async move {
            let (route, body) = route::grpc_call(&context, &calls, None, None, &mut copy, body).await;
            OffOrShadow { context: &context, mode }.serve(inner, head, body, Some((route, copy))).await
        })
    }

    /// Sends a request with its own `head`. `routed` has its route in the mode "on", and the copy of the head that the route has changed.
    fn serve<S: InnerService<B, R>, B: Send + 'static, R: InnerBody>(
        self,
        inner: S,
        mut head: Parts,
        body: B,
        routed: Option<(Route, Parts)>,
    ) -> ResponseFuture<S, B, R> {
        if let Some((Route::Write(is_rejection), _)) = routed {
            return ResponseFuture::erased(self.write(InnerRequest::new(inner, head, body), is_rejection));
        }
        let bypass = self.observe(&mut head, routed);
        ResponseFuture::bypassed(inner, head, body, bypass)
    }

    /// A write invalidates in every mode, because other replicas may be on.
    pub(super) fn write(
        self,
        mut request: Box<InnerRequest>,
        is_rejection: Option<ResponseCheck>,
    ) -> PendingReply<'static> {
        let context = Arc::clone(self.context);
        let mode = self.mode;
        Box::pin(async move {
            let mut monitored = context.monitor.request(|| original(&request.head).path());
            let execution = monitored.call_alone(BypassReason::Method.text());
            let layer = OffOrShadow { context: &context, mode };
            let _predicted = layer.predict_bypass(&mut request.head, BypassReason::Method, &execution);
            let result = change(context, mode, request, is_rejection, execution).await;
            monitored.record();
            result
        })
    }

    /// Counts a request that is no write, and lets shadow mode observe it if it would be coalesced.
    fn observe(self, head: &mut Parts, routed: Option<(Route, Parts)>) -> Bypass {
        let reason = BypassReason::of_mode(self.mode);
        let mut monitored = self.context.monitor.request(|| original(head).path());
        let execution = monitored.call_alone(reason.text());

        let mut seen = Observation::default();
        let mut predicted = None;
        if let Some((route, _)) = &routed {
            let reason_when_on = match route {
                Route::Bypass(reason) | Route::LimitedBypass(reason) => self.shadow().map(|_| *reason),
                Route::NotCached => Some(BypassReason::OnlyIfCached),
                Route::Coalesce(..) | Route::Write(_) => None,
            };
            predicted = reason_when_on.and_then(|reason| self.predict_bypass(head, reason, &execution));
            self.context.survey_read(head);

            // The sample of keys must not shift the mix of requests towards bypasses.
            let is_counted = predicted.is_some() && route.is_read() && !matches!(route, Route::NotCached);
            let diagnostics = self.context.diagnostics();
            let arrival = diagnostics.on_request(head, is_counted);
            seen = arrival.with_call(diagnostics.on_call(head, Purpose::Bypass(reason_when_on.unwrap_or(reason))));
        }
        mark_bypass(&mut head.extensions, self.context.position(), &execution);

        let reporter = match (routed, self.shadow()) {
            (Some((Route::Coalesce(key, conditions), copy)), Some(shadow)) => {
                let flight = OuterFlight::predicted(head, self.context.position());
                self.shadow_flight(shadow, &key, copy, conditions, flight)
            }
            _ => None,
        };
        let context = Arc::clone(self.context);
        let monitored = Some((monitored, execution));
        Bypass { reason, context, changes_headers: false, monitored, reporter, predicted, seen }
    }

    fn shadow_flight(
        self,
        shadow: &Arc<Shadow>,
        key: &Key,
        mut head: Parts,
        conditions: RequestConditions,
        flight: OuterFlight,
    ) -> Option<Reporter<Shadowed>> {
        let config = &self.context.config;
        if !config.rollout.sample.contains(|| key.primary().canonical()) {
            return None;
        }

        let seen = self.context.diagnostics().on_call(&mut head, Purpose::Shadow);
        let route = self.route(shadow, &head);
        let request = Shadowed::new(Arc::clone(self.context), key, head, conditions, seen, flight);
        shadow.observe(request, route, &config.limits.options)
    }

    /// Returns `None` unless shadow mode observes the request.
    fn predict_bypass(
        self,
        head: &mut Parts,
        reason: BypassReason,
        execution: &MonitoredExecution,
    ) -> Option<Box<PredictedBypass>> {
        let shadow = self.shadow()?;
        let config = &self.context.config;

        // By the key of its URI, so that the sample has the same mix of requests as the whole.
        let key = || match config.keys.primary_of(head) {
            Some(key) => key.canonical().to_vec(),
            None => original(head).path().into(),
        };
        config.rollout.sample.contains(key).then(|| {
            // In a build that only logs, `mark_bypass` attaches no claim.
            let claim = execution.claim();
            head.extensions.insert(claim.clone());
            Box::new(PredictedBypass { route: self.route(shadow, head), reason, claim })
        })
    }

    fn route(self, shadow: &Shadow, head: &Parts) -> ShadowTally {
        let (name, is_declared) = route_name(head, self.context.config.semantics);
        shadow.monitor.route(&name, is_declared).of_grpc(self.context.config.is_grpc())
    }
}
