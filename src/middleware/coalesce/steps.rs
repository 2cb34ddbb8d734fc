//! The main path of a miss: a look at the cache if the request needs one, the flights of its variants, and a bypass if they fail.

use std::sync::Arc;

use http::{Request, Response};
use tokio::time::Instant;
use tower::Service;

use super::{
    bypass::{bypass, delegate, validate},
    flight::{Step, join_or_lead},
    hit::{expects_remote_hit, remote_hit},
    lookup::{Lookup, MAX_VARIANT_LOOKUPS, Standby, accepts_any_fresh_response, find_response, lookup},
    pending_request::Call,
    respond::refused,
};
use crate::{
    group::Read,
    key::Key,
    middleware::{
        body::{recorder::InnerBody, response_body::ResponseBody},
        context::Context,
        outcome::BypassReason,
        request::{conditions::RequestConditions, nesting::is_inside_own_flight},
        response::stored::StoredResponse,
        warm_up::request::WarmUpRequest,
    },
    monitor::{MonitoredRequest, RequestOutcome},
};

/// Returns the response for a request with this key: a cached one, that of another request, or its own. It waits since `start`.
pub(in crate::middleware) async fn coalesce<S, B, R>(
    context: &Arc<Context>,
    key: Key,
    conditions: RequestConditions,
    call: Box<Call<S, B>>,
    start: Instant,
    monitored: &mut MonitoredRequest,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
    B: Send + 'static,
    R: InnerBody,
{
    if is_inside_own_flight(call.request.extensions(), &key) {
        // The same layer has counted it.
        monitored.delegate();
        return Box::pin(bypass(context, conditions, *call, BypassReason::Nested, start, monitored)).await;
    }
    if context.is_delegated(&key) {
        monitored.delegate();
        return Box::pin(delegate(conditions, *call)).await;
    }
    if accepts_any_fresh_response(context, &conditions, call.request.headers()) && !context.buffers_are_full() {
        return hit_or_flight(context, key, None, conditions, call, start, monitored).await;
    }
    Box::pin(after_lookup(context, key, conditions, call, start, monitored)).await
}

/// Looks at the cache before the request joins a flight.
async fn after_lookup<S, B, R>(
    context: &Arc<Context>,
    key: Key,
    conditions: RequestConditions,
    call: Box<Call<S, B>>,
    start: Instant,
    monitored: &mut MonitoredRequest,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
    B: Send + 'static,
    R: InnerBody,
{
    let mut standby = Standby::none();
    let result = match lookup(context, key, &conditions, call.request.headers(), &mut standby).await {
        Lookup::Reply(response) => return Ok(response),
        Lookup::Bypass(reason) if WarmUpRequest::of(&call.request).is_some() => {
            monitored.set(|| RequestOutcome::Refused(reason.text()));
            return Ok(refused(reason));
        }
        Lookup::Bypass(reason) => bypass(context, conditions, *call, reason, start, monitored).await,
        Lookup::Coalesce(base) => hit_or_flight(context, base, None, conditions, call, start, monitored).await,
    };
    standby.or(context, result)
}

/// Tries the variants of `base` until one answers the request: each with a read, and after a miss with its flight.
///
/// `first_read` is the variant that the caller has already read, with the result.
pub(in crate::middleware) async fn hit_or_flight<S, B, R>(
    context: &Arc<Context>,
    base: Key,
    mut first_read: Option<Box<(Key, Read<StoredResponse>)>>,
    conditions: RequestConditions,
    mut call: Box<Call<S, B>>,
    start: Instant,
    monitored: &mut MonitoredRequest,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
    B: Send + 'static,
    R: InnerBody,
{
    let mut lookups = 0..MAX_VARIANT_LOOKUPS;
    while lookups.next().is_some() {
        if context.is_delegated(&base) {
            monitored.delegate();
            return Box::pin(delegate(conditions, *call)).await;
        }

        let read = if let Some(read) = first_read.take() {
            *read
        } else {
            let headers = call.request.headers();
            let key = context.variant_of(&base, headers);
            if WarmUpRequest::of(&call.request).is_some() || !expects_remote_hit(context, &key, headers) {
                (key, Read::Skipped)
            } else {
                match remote_hit(context, &base, &key, &conditions, headers).await {
                    Ok(response) => return Ok(response),
                    Err(read) => (key, read),
                }
            }
        };

        let step = join_or_lead(context, &base, read, &conditions, call, start, monitored).await?;
        let (bypassing, reason) = match step {
            Step::Reply(response) => return Ok(*response),
            Step::Delegated(response) => return response.await,
            Step::Validate(call, stored) if context.config.cache.stores_no_cache() => {
                return Box::pin(validate(context, &conditions, call, stored, start, monitored)).await;
            }
            Step::Validate(call, _) => (call, BypassReason::Uncacheable),
            Step::Retry(next) => {
                call = next;
                continue;
            }
            Step::Bypass(call, reason) => (call, reason),
        };
        call = bypassing;

        // The flight has no response for this request.
        if let Some(warm_up) = WarmUpRequest::of(&call.request) {
            if Box::pin(warm_up.waits_after(reason)).await {
                lookups = 0..MAX_VARIANT_LOOKUPS;
                continue;
            }
            monitored.set(|| RequestOutcome::Refused(reason.text()));
            return Ok(refused(reason));
        }
        if reason == BypassReason::Overloaded || reason == BypassReason::WaitTimeout && context.config.limiter.is_some()
        {
            // A cached response needs neither a permit nor a buffer, so it is served even under overload.
            let response = Box::pin(find_response(context, &base, &conditions, call.request.headers())).await;
            if let Some(response) = response {
                return Ok(response);
            }
        }
        return Box::pin(bypass(context, conditions, *call, reason, start, monitored)).await;
    }
    Box::pin(bypass(context, conditions, *call, BypassReason::Variants, start, monitored)).await
}
