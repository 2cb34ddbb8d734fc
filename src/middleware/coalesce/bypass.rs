//! Requests that are sent to the inner service without a flight.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body::Body;
use tokio::time::Instant;
use tower::{Service, ServiceExt};

use super::{
    pending_request::Call,
    respond::{not_modified_if_matches, overloaded, replay, with_outcome},
    revalidate::{add_validators, renewed_head, send_conditional, with_own_headers},
};
use crate::{
    group::{Uncoordinated, with_permit},
    middleware::{
        body::response_body::ResponseBody,
        context::Context,
        outcome::{BypassReason, Outcome, insert_outcome},
        request::{classify::header_with_reason, conditions::RequestConditions, nesting::offer_count, target::head_of},
        response::{cache_status::Forwarded, stored::StoredResponse},
    },
    monitor::{ExecutionResult, MonitoredRequest, RequestOutcome},
};

/// Sends a request to an inner layer, which decides about it.
pub(super) async fn delegate<S, B, R>(
    conditions: RequestConditions,
    Call { inner, mut request, .. }: Call<S, B>,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body<Data = Bytes>,
{
    conditions.restore(request.headers_mut(), Instant::now());
    Ok(inner.oneshot(request).await?.map(ResponseBody::untouched))
}

/// Sends a request to the inner service without coordination, or refuses it if the layer refuses requests above a limit.
pub(in crate::middleware) async fn bypass<S, B, R>(
    context: &Context,
    conditions: RequestConditions,
    Call { inner, mut request, .. }: Call<S, B>,
    reason: BypassReason,
    start: Instant,
    monitored: &mut MonitoredRequest,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body<Data = Bytes>,
{
    if let BypassReason::Overloaded | BypassReason::WaitTimeout = reason
        && let Some(refusal) = overloaded(&context.config, reason)
    {
        monitored.set(|| RequestOutcome::Refused(reason.text()));
        return Ok(refusal);
    }

    let mut options = context.config.call(start);
    // The work that this request is a part of has the permit, perhaps in another process.
    options.limiter.take_if(|_| reason == BypassReason::Nested);
    let call = || {
        conditions.restore(request.headers_mut(), Instant::now());
        insert_outcome(&mut request, Outcome::Bypassed(reason));
        call_alone(context, inner, request, reason, monitored)
    };
    let result = with_permit(&options, call).await;
    result.unwrap_or_else(|reason| Ok(refuse_queued(context, reason, monitored)))
}

/// Returns the response for a request that has not received a permit.
fn refuse_queued<R: Body<Data = Bytes>>(
    context: &Context,
    reason: Uncoordinated,
    monitored: &mut MonitoredRequest,
) -> Response<ResponseBody<R>> {
    let reason = BypassReason::from(reason);
    monitored.set(|| RequestOutcome::Refused(reason.text()));
    overloaded(&context.config, reason).expect("only `Overload::Refuse` refuses a request")
}

/// Sends a request to the inner service for its own client only.
pub(in crate::middleware) async fn call_alone<S, B, R>(
    context: &Context,
    inner: S,
    request: Request<B>,
    reason: BypassReason,
    monitored: &mut MonitoredRequest,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body<Data = Bytes>,
{
    let response = send(context, |request| inner.oneshot(request), request, reason, monitored).await?;
    Ok(with_outcome(
        response.map(ResponseBody::untouched),
        Outcome::Bypassed(reason),
        Duration::ZERO,
        context.config.cache_status.as_ref(),
    ))
}

/// Asks the inner service whether the response to another request is valid for this one.
///
/// "The response MUST NOT be used to satisfy any other request without forwarding it for validation" (RFC 9111 §5.2.2.4).
pub(super) async fn validate<S, B, R>(
    context: &Context,
    conditions: &RequestConditions,
    mut call: Box<Call<S, B>>,
    stored: StoredResponse,
    start: Instant,
    monitored: &mut MonitoredRequest,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>>,
    B: 'static,
    R: Body<Data = Bytes>,
{
    let reason = BypassReason::NoCache;
    let config = &context.config;
    let outcome = Outcome::Bypassed(reason);
    let is_conditional = add_validators(&stored, call.request.headers_mut());
    insert_outcome(&mut call.request, outcome);
    let Call { inner, request, .. } = *call;
    let inner = |request| send_conditional(inner, request, stored.clone());
    let sent = with_permit(&config.call(start), || send(context, inner, request, reason, monitored)).await;
    let (head, body) = match sent {
        Ok(response) => response?.into_parts(),
        Err(reason) => return Ok(refuse_queued(context, reason, monitored)),
    };
    let (mut response, forwarded) = if !is_conditional || head.status != StatusCode::NOT_MODIFIED {
        (Response::from_parts(head, ResponseBody::untouched(body)), Forwarded::Stale)
    } else {
        let response = match renewed_head(&stored, &head, SystemTime::now()) {
            Some(renewed) => Response::from_parts(renewed, replay(config, stored, None).into_body()),
            // The request could not be sent again, and the inner service has accepted the validators.
            None => replay(config, stored, None),
        };
        (with_own_headers(response, &head), Forwarded::Confirmed)
    };
    if let Some(cache_status) = &config.cache_status {
        cache_status.append(response.headers_mut(), outcome, Duration::ZERO, forwarded);
    }
    Ok(not_modified_if_matches(conditions, with_outcome(response, outcome, Duration::ZERO, None), SystemTime::now))
}

/// Calls the inner service, and counts the call.
async fn send<B, R, E, F: Future<Output = Result<Response<R>, E>>>(
    context: &Context,
    inner: impl FnOnce(Request<B>) -> F,
    mut request: Request<B>,
    reason: BypassReason,
    monitored: &mut MonitoredRequest,
) -> Result<Response<R>, E> {
    monitored.set_header(|| header_with_reason(request.headers(), &context.config.identity, reason));
    context.causes.inspect_bypass(&context.config, reason, || head_of(&request));
    let mut execution = monitored.call_alone(reason.text());
    offer_count(&mut request, &execution);
    let response = inner(request).await;
    execution.set(ExecutionResult::of_bypass(&response));
    response
}
