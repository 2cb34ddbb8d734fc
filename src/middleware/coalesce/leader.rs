//! The work of a flight: calls the inner service, passes the response to the leader's client, and decides what others
//! receive.

use std::{
    future::Future,
    pin::Pin,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header::SET_COOKIE, response::Parts};
use http_body::Body;
use tokio::{sync::oneshot, time::Instant};
use tower::{Service, ServiceExt};

use super::{
    broadcast::{Audience, Following, SharedBody},
    pending_request::Call,
    respond::replay,
    revalidate::{Revalidation, renewed_head, send_conditional, with_own_headers},
    sharing::Leader,
};
use crate::{
    group::{Start, StoredValue, UNKNOWN_FLIGHT, Uncoordinated, WorkResult, release_permit},
    middleware::{
        body::{
            recorder::{InnerBody, Recorded, Recording, least_length},
            response_body::ResponseBody,
        },
        outcome::{Outcome, insert_outcome},
        request::nesting::{OuterFlight, add_flight},
        response::{
            body_check::{Verdict, accept_decodable},
            cache_status::Forwarded,
            caching::{Cacheability, declared_length, refusal},
            semantics::ResponseSemantics,
            stored::StoredResponse,
        },
        warm_up::request::WarmUpRequest,
    },
    monitor::{ExecutionResult, MonitoredExecution},
    semantics::{
        freshness::{Freshness, ResponseTime},
        grpc::response::is_server_failure,
        partial::{continues, inherit},
        shareable::is_stream,
        status::{Denial, is_stale_if_error, retry_after},
    },
};

/// A call of the inner service.
type InnerResponse<R, E> = Pin<Box<dyn Future<Output = Result<Response<R>, E>> + Send>>;

/// The body of a new response.
enum NewBody<R: Body> {
    Unread(R),
    /// It was recorded before its client received the head, because a failure in it would keep the cached response.
    Checked(Box<(ResponseBody<R>, Recorded, Verdict)>),
}

impl Leader<'_> {
    /// Sends the request to the inner service. Its own client receives the response through `sender`, and the flight receives the
    /// returned result for everybody else.
    pub(super) async fn lead<S, B, R>(
        &self,
        mut start: Start<StoredResponse>,
        mut call: Box<Call<S, B>>,
        sender: ResponseSender<R, S::Error>,
        execution: &mut MonitoredExecution,
    ) -> WorkResult<StoredResponse>
    where
        S: Service<Request<B>, Response = Response<R>, Future: Send, Error: Send> + Send + 'static,
        B: Send + 'static,
        R: InnerBody,
    {
        let config = &self.context.config;
        let is_grpc = matches!(config.semantics, ResponseSemantics::Grpc(_));
        let is_stream_call = config.stream_methods.iter().any(|method| method.matches(call.request.uri().path()));
        let is_for_cache = self.refreshes || WarmUpRequest::of(&call.request).is_some();
        let mut cached = self.revalidation(start.previous.take());
        self.prepare_request(&mut call.request, &start, cached.as_mut());

        // Call the inner service. If it contains another layer, that one takes the request over.
        let flight = OuterFlight::start(&mut call.request, self.context.address(), is_grpc, self.key);
        let sent = Instant::now();
        let mut response: InnerResponse<R, S::Error> = match cached.as_ref().and_then(Revalidation::asked_about) {
            Some(stored) => Box::pin(send_conditional(call.inner, call.request, stored.clone())),
            None => Box::pin(call.inner.oneshot(call.request)),
        };
        let Some(result) = flight.run(&mut response).await else {
            return self.delegate(flight, response, cached, sender);
        };
        // The body may still call inner layers.
        drop(flight);
        let time = ResponseTime { received_at: SystemTime::now(), delay: sent.elapsed() };

        // A cached response may stand in for a failure (`stale-if-error`).
        let has_failed = result.as_ref().map_or(true, |response| {
            is_stale_if_error(response.status()) || is_grpc && is_server_failure(response.headers())
        });
        if has_failed && start.uncoordinated == Some(Uncoordinated::Poisoned) {
            // The stored response arrives with a lease. Work that keeps failing runs without one, and has to read it.
            let engine = &self.context.engine;
            let stored = Box::pin(engine.within_budget(self.key, engine.get_at_any_age(self.key))).await;
            cached = self.revalidation(stored.and_then(Result::ok).flatten());
        }
        if cached.is_some() {
            self.pause_refreshes(result.as_ref().ok(), time);
        }
        // While the service fails it cannot confirm a 404, and its last answer stands.
        if has_failed && cached.take_if(|cached| self.context.refusals.was_gone(self.key, cached.fence())).is_some() {
            Box::pin(self.context.engine.invalidate_within_budget(self.key)).await;
        }
        if has_failed
            && let Some(cached) = &cached
            && let Some((stored, age)) = cached.instead_of_error(self.context.config.limits.uncacheable_ttl)
        {
            execution.set(ExecutionResult::Failed);
            return self.serve_stale(cached, stored, age, sender);
        }

        let response = match result {
            Ok(response) => response,
            // "The cache MUST generate an error response [..] SHOULD generate a 504 (Gateway Timeout)" (RFC 9111 §5.2.2.2).
            Err(_) if self.follows_headers() && cached.as_ref().is_some_and(Revalidation::is_required) => {
                return self.fail(StatusCode::GATEWAY_TIMEOUT, sender);
            }
            Err(error) => {
                let _ = sender.send(LeaderAnswer::Response(Err(error)));
                return WorkResult::Failed(None);
            }
        };

        let (mut head, body) = response.into_parts();
        if let Some(cached) = &cached
            && cached.is_confirmed_by(&head)
        {
            return Box::pin(self.apply_not_modified(cached, &head, time, sender)).await;
        }
        self.repair(&mut head, time);

        // If the failure can be in the body or the trailers, the client must not receive the head before that is ruled out.
        let replaced = cached.as_ref().filter(|cached| cached.is_cached());
        let body = if let Some(cached) = replaced
            && (self.checks_body(&head)
                || is_grpc && !is_stream_call && !cached.stored().freshness().stale_if_error.is_zero())
            && !is_stream(&head.headers)
            && let Ok(length) = declared_length(&head)
        {
            let (body, recorded) = Box::pin(self.context.record_whole(body, length)).await;
            let verdict = self.verdict(&head, &recorded);
            let has_failed_late =
                is_grpc && matches!(&recorded, Recorded::Complete((_, Some(trailers))) if is_server_failure(trailers));
            if (verdict == Verdict::Failure || has_failed_late)
                && let Some((stored, age)) = cached.instead_of_error(self.context.config.limits.uncacheable_ttl)
            {
                self.context.engine.pause_refreshes(self.key, Duration::ZERO);
                execution.set(ExecutionResult::Failed);
                return self.serve_stale(cached, stored, age, sender);
            }
            NewBody::Checked(Box::new((body, recorded, verdict)))
        } else {
            NewBody::Unread(body)
        };

        let Start { announce, fence, uncoordinated, last_purge, trace, .. } = start;
        let audience =
            Audience { announce, fence, uncoordinated, last_purge, trace, started: sent, is_for_cache, is_stream_call };
        // Boxed, so that this future stays small while it waits for the inner service.
        Box::pin(self.accept(head, body, time, replaced, sender, audience)).await
    }

    /// Adds what the inner service needs: the validators of the cached response, the outcome, and the fence of the flight.
    fn prepare_request<B>(
        &self,
        request: &mut Request<B>,
        start: &Start<StoredResponse>,
        cached: Option<&mut Revalidation>,
    ) {
        let cache = &self.context.config.cache;
        let can_revalidate = self.is_get_or_head() && !cache.revalidation_window().is_zero();
        if can_revalidate && let Some(cached) = cached {
            cached.add_conditions(request.headers_mut());
        }
        if !cache.body_checks.is_empty() {
            accept_decodable(request.headers_mut());
        }

        insert_outcome(request, start.uncoordinated.map_or(Outcome::Led, |reason| Outcome::Bypassed(reason.into())));
        match (start.fence, start.uncoordinated) {
            (Some(fence), _) => add_flight(request.headers_mut(), self.key, fence),
            // The store may still grant a lease to this flight.
            (None, Some(_)) => add_flight(request.headers_mut(), self.key, UNKNOWN_FLIGHT),
            (None, None) => {}
        }
        if let Some(trace) = &start.trace {
            trace.set_header(|| Some(self.headers.get("traceparent")?.as_bytes()));
        }
    }

    /// Ends the flight without a result, because the request has reached an inner layer. Its client continues to wait for `response`.
    fn delegate<R: InnerBody, E: 'static>(
        &self,
        flight: OuterFlight,
        response: InnerResponse<R, E>,
        cached: Option<Revalidation>,
        sender: ResponseSender<R, E>,
    ) -> WorkResult<StoredResponse> {
        self.context.delegate(self.key);

        let cached = cached.map(|cached| replay(&self.context.config, cached.stored().clone(), None));
        let response = Box::pin(async move {
            let response = response.await?;
            Ok(match cached {
                // The condition is that of this layer, and not of the client.
                Some(cached) if response.status() == StatusCode::NOT_MODIFIED => cached,
                _ => response.map(ResponseBody::untouched),
            })
        });
        let _ = sender.send(LeaderAnswer::Delegated(flight, response));
        WorkResult::Delegated
    }

    /// Returns the stored response, if this request can use it.
    fn revalidation(&self, stored: Option<StoredValue<StoredResponse>>) -> Option<Revalidation> {
        // Another layer with the same name may have stored it.
        let stores_no_cache = self.context.config.cache.stores_no_cache();
        let stored = stored.filter(|stored| stores_no_cache || !stored.value.freshness().is_always_validated)?;
        Revalidation::new(stored, self.headers)
    }

    /// Spares the inner service further refreshes for a while, if it has failed or asks for that.
    fn pause_refreshes<R>(&self, response: Option<&Response<R>>, time: ResponseTime) {
        let status = response.map(Response::status);
        if status.is_none_or(|status| is_stale_if_error(status) || status == StatusCode::TOO_MANY_REQUESTS) {
            let asked = response.and_then(|response| retry_after(response.headers(), time.received_at));
            self.context.engine.pause_refreshes(self.key, asked.unwrap_or_default());
        }
    }

    /// Answers with a cached response instead of an error.
    fn serve_stale<R: Body<Data = Bytes>, E>(
        &self,
        cached: &Revalidation,
        stored: StoredResponse,
        age: Duration,
        sender: ResponseSender<R, E>,
    ) -> WorkResult<StoredResponse> {
        let response = replay(&self.context.config, stored.clone(), None);
        let freshness = stored.freshness().clone();
        let fresh = cached.stored().freshness().fresh_for();
        let outcome = Some(Outcome::Stale { age });
        let _ = sender.send(LeaderAnswer::Response(Ok(LeaderResponse {
            response,
            fresh,
            outcome,
            forwarded: Forwarded::Stale,
        })));
        self.cache(stored, &freshness, cached.cost())
    }

    /// Passes a new response on, and records it if others may receive it.
    async fn accept<R: InnerBody, E>(
        &self,
        mut head: Parts,
        body: NewBody<R>,
        time: ResponseTime,
        replaced: Option<&Revalidation>,
        sender: ResponseSender<R, E>,
        audience: Audience,
    ) -> WorkResult<StoredResponse> {
        let replaces_cached = replaced.is_some();
        let range = self.range(&head);
        let completes = self.part.as_ref().and_then(|part| part.completes.as_ref());
        let forwarded = match completes {
            Some(_) => Forwarded::Partial,
            None if replaces_cached => Forwarded::Stale,
            None => Forwarded::Missing,
        };

        // The head decides who may receive the response, and for how long.
        let mut cacheability = self.cacheability(&head, time);
        let stream = self.as_stream(&head, &cacheability, audience.is_stream_call);
        if let (Some(_), Some(limiter)) = (&stream, &self.context.config.limiter) {
            release_permit(limiter);
        }
        // Even if it ends at once, it must not be stored: a client would reconnect, and receive the finished stream again and again.
        let is_recorded =
            stream.is_none() || !audience.is_stream_call && matches!(cacheability, Cacheability::Cacheable(_));
        if let Some(freshness) = stream.clone().filter(|_| !is_recorded) {
            cacheability = Cacheability::WaitingOnly(freshness);
        }
        if let Cacheability::Cacheable(freshness) = &cacheability {
            self.admit(freshness);
        } else if let (Some(cached), Some(denial)) = (replaced, Denial::of(head.status)) {
            // Before the client has its answer, so that its next request cannot receive the copy.
            Box::pin(self.evict_if_withdrawn(denial, cached.fence())).await;
        }
        // After that decision: the headers of another response must not permit to share this one.
        if let Some(older) = completes
            && range.is_some()
            && continues(older, &head.headers)
        {
            inherit(&mut head.headers, older);
        }

        // A response that nobody else may receive passes through untouched.
        let length = match range {
            Some(range) => Ok(Some(range.length())),
            // The length in a response to `HEAD` is that of a body which is not sent.
            None if self.method == Method::HEAD => Ok(None),
            None => declared_length(&head),
        };
        let freshness = cacheability.freshness_mut().cloned();
        let tags = if freshness.is_some() { self.tags(&head, &[]) } else { Ok(Vec::new()) };
        let has_tags = tags.is_ok();
        let (Some(freshness), Ok(length), Ok(tags)) = (freshness, length, tags) else {
            let reason = || if has_tags { refusal(&self.context.config.cache, &head) } else { ("tags", None) };
            self.context.monitor.not_cached(&self.target, reason);
            let (body, verdict) = match body {
                NewBody::Unread(body) => (ResponseBody::untouched(body), Verdict::Passed),
                NewBody::Checked(checked) => (checked.0, checked.2),
            };
            send(sender, head, body, Duration::ZERO, forwarded);
            return match cacheability {
                _ if verdict == Verdict::Failure => WorkResult::Failed(None),
                Cacheability::Failed(_) => WorkResult::Failed(None),
                Cacheability::Uncacheable { evicts } => self.uncacheable(evicts && replaces_cached),
                _ => self.uncacheable(false),
            };
        };

        // From here on, `stored` is the shared copy. It receives its body in `result_for_body`.
        let config = &self.context.config;
        let selection = self.selection(&head, None);
        let targets = config.cache.targeted_headers();
        let stored =
            StoredResponse::new(&head, freshness.clone(), targets, selection, Bytes::new(), None).with_tags(tags);
        self.list_part(&stored).await;
        let fresh_if = |is_stored| if is_stored { freshness.fresh_for() } else { Duration::ZERO };
        let is_stored =
            |recorded: &Recorded, verdict| matches!((recorded, verdict), (Recorded::Complete(_), Verdict::Passed));
        let body = match body {
            NewBody::Unread(body) => body,
            NewBody::Checked(checked) => {
                let (body, recorded, verdict) = *checked;
                send(sender, head, body, fresh_if(is_stored(&recorded, verdict)), forwarded);
                return self.result_for_body(recorded, verdict, stored, cacheability, replaces_cached);
            }
        };

        let is_checked = self.checks_body(&head);
        let following = match config.semantics {
            _ if freshness.is_always_validated || matches!(cacheability, Cacheability::Failed(_)) => Following::Never,
            _ if audience.fence.is_none() && audience.uncoordinated.is_none() => Following::Never,
            _ if is_checked && (is_recorded || !is_stream(&head.headers)) => Following::Never,
            _ if stream.is_some() => Following::Immediately,
            ResponseSemantics::Grpc(_) => Following::AfterStatus,
            ResponseSemantics::Http if config.stream_followers => Following::Soon,
            ResponseSemantics::Http => Following::Never,
        };

        // A large body is not recorded if nobody can follow it, or if there is no space for it.
        let least_length = least_length(&body, length);
        let is_large = least_length > config.limits.max_body;
        let is_unshared = following == Following::Never || audience.is_for_cache;
        if is_large && (is_unshared || !self.context.space().has_room_for(least_length)) {
            send(sender, head, ResponseBody::untouched(body), Duration::ZERO, forwarded);
            let recorded = if is_unshared { Recorded::OverLimit } else { Recorded::NoRoom };
            return self.result_for_body(recorded, Verdict::Passed, stored, cacheability, replaces_cached);
        }

        // The usual body is complete immediately.
        let mut recording = Recording::new(config, &self.context.storage, body, length);
        let ended = if is_large || !is_recorded { Some(Recorded::OverLimit) } else { recording.start().await };
        let body = recording.client(ended.as_ref());
        if let Some(recorded @ (Recorded::Complete(_) | Recorded::Broken)) = ended {
            let verdict = self.verdict(&head, &recorded);
            send(sender, head, body, fresh_if(is_stored(&recorded, verdict)), forwarded);
            return self.result_for_body(recorded, verdict, stored, cacheability, replaces_cached);
        }

        // Any other body reaches its own client, and perhaps followers, while it is recorded.
        let unchecked = is_checked.then(|| Box::new(head.clone()));
        // Without a declared length, or before the check, it is not known whether the response will be cached.
        send(sender, head, body, fresh_if(ended.is_none() && length.is_some() && !is_checked), forwarded);
        (audience.announce)(None);
        let SharedBody { recorded, is_streamed } =
            Box::pin(self.share_body(recording, ended, following, &stored, &audience)).await;
        let verdict = unchecked.map_or(Verdict::Passed, |head| self.verdict(&head, &recorded));
        match recorded {
            Recorded::OverLimit | Recorded::NoRoom if is_streamed => {
                if is_recorded {
                    self.not_cached(if matches!(recorded, Recorded::NoRoom) { "no_room" } else { "too_large" });
                }
                WorkResult::Streamed
            }
            recorded => self.result_for_body(recorded, verdict, stored, cacheability, replaces_cached),
        }
    }

    /// Renews the cached response after a 304.
    async fn apply_not_modified<R: Body<Data = Bytes>, E>(
        &self,
        cached: &Revalidation,
        head: &Parts,
        time: ResponseTime,
        sender: ResponseSender<R, E>,
    ) -> WorkResult<StoredResponse> {
        let config = &self.context.config;
        let Some(renewed) = renewed_head(cached.stored(), head, time.received_at) else {
            // The request could not be sent again, or received another such 304. The inner service has accepted the validators,
            // so the client receives the cached response. Without that response, the next request is unconditional.
            self.context.engine.invalidate_within_budget(self.key).await;
            let (head, body) = with_own_headers(replay(config, cached.stored().clone(), None), head).into_parts();
            send(sender, head, body, Duration::ZERO, Forwarded::Confirmed);
            return WorkResult::Failed(None);
        };

        let mut cacheability = self.cacheability(&renewed, time);
        let tags = self.tags(&renewed, cached.stored().tags());
        // A `Set-Cookie` in a 304 is for the client of the leader.
        let is_shared = !head.headers.contains_key(SET_COOKIE) && tags.is_ok();
        let freshness = if is_shared { cacheability.freshness_mut().cloned() } else { None };
        let select = |_| self.selection(&renewed, cached.stored().selection());
        let selection = freshness.as_ref().and_then(select);
        let targets = config.cache.targeted_headers();
        let stored = cached.stored().with_head(&renewed, freshness.clone().unwrap_or_default(), targets, selection);
        let stored = stored.with_tags(tags.unwrap_or_default());
        self.list_part(&stored).await;

        let response = with_own_headers(replay(config, stored.clone(), None), head);
        let fresh = freshness.as_ref().map_or(Duration::ZERO, Freshness::fresh_for);
        let _ = sender.send(LeaderAnswer::Response(Ok(LeaderResponse {
            response,
            fresh,
            outcome: None,
            forwarded: Forwarded::Confirmed,
        })));

        match (freshness, cacheability) {
            (Some(_), Cacheability::WaitingOnly(_)) => WorkResult::ForWaiters(stored),
            (Some(freshness), _) => {
                self.admit(&freshness);
                self.cache(stored, &freshness, cached.cost())
            }
            (None, cacheability) => {
                self.uncacheable(matches!(cacheability, Cacheability::Uncacheable { evicts: true }))
            }
        }
    }

    /// Answers with an error of the layer, where the inner service gives no usable response.
    fn fail<R: Body<Data = Bytes>, E>(
        &self,
        status: StatusCode,
        sender: ResponseSender<R, E>,
    ) -> WorkResult<StoredResponse> {
        let (mut head, ()) = Response::new(()).into_parts();
        head.status = status;
        let stored = StoredResponse::new(&head, Freshness::default(), &[], None, Bytes::new(), None);
        let response = replay(&self.context.config, stored.clone(), None);
        let _ = sender.send(LeaderAnswer::Response(Ok(LeaderResponse {
            response,
            fresh: Duration::ZERO,
            outcome: None,
            forwarded: Forwarded::Stale,
        })));
        WorkResult::Failed(Some(stored))
    }
}

/// The response for the client of the leader.
pub(super) struct LeaderResponse<R: Body> {
    pub(super) response: Response<ResponseBody<R>>,
    /// The time for which the response is fresh in the cache.
    pub(super) fresh: Duration,
    /// The outcome, if the request did not simply lead.
    pub(super) outcome: Option<Outcome>,
    pub(super) forwarded: Forwarded,
}

/// The answer to the client of the leader.
#[expect(clippy::large_enum_variant, reason = "nearly all answers are responses")]
pub(super) enum LeaderAnswer<R: Body, E> {
    Response(Result<LeaderResponse<R>, E>),
    /// An inner layer handles the request, which continues when the flight has ended.
    Delegated(OuterFlight, PendingResponse<R, E>),
}

pub(super) type PendingResponse<R, E> = Pin<Box<dyn Future<Output = Result<Response<ResponseBody<R>>, E>> + Send>>;

/// Sends the response to the client of the leader, before the flight ends and before the body is complete.
pub(super) type ResponseSender<R, E> = oneshot::Sender<LeaderAnswer<R, E>>;

/// Sends the response to the client of the leader, who may have left.
pub(super) fn send<R: Body, E>(
    sender: ResponseSender<R, E>,
    head: Parts,
    body: ResponseBody<R>,
    fresh: Duration,
    forwarded: Forwarded,
) {
    let response = Response::from_parts(head, body);
    drop(sender.send(LeaderAnswer::Response(Ok(LeaderResponse { response, fresh, outcome: None, forwarded }))));
}

#[cfg(test)]
mod tests;
