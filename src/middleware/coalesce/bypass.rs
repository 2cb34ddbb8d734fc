//! Requests that are sent to the inner service without a flight.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use tokio::time::Instant;
use tower::{Service, ServiceExt};

use super::{context::Context, pending_request::Call};
use crate::middleware::{
    body::response_body::ResponseBody,
    outcome::{BypassReason, Outcome, insert_outcome},
    outer_layers::offer_count,
    request::{classify::header_with_reason, conditions::RequestConditions},
    respond::{overloaded, with_outcome},
};
use crate::monitor::{ExecutionResult, Request as MonitoredRequest, RequestOutcome};

/// Sends a request to an inner layer, which decides about it.
pub(super) async fn delegate<S, B, R>(
    conditions: RequestConditions,
    Call { inner, mut request }: Call<S, B>,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body<Data = Bytes>,
{
    conditions.restore(request.headers_mut(), Instant::now());
    Ok(inner.oneshot(request).await?.map(ResponseBody::untouched))
}

/// Sends a request to the inner service without coordination, or refuses it if the layer refuses requests above a limit.
pub(super) async fn bypass<S, B, R>(
    context: &Context,
    conditions: RequestConditions,
    Call { inner, mut request }: Call<S, B>,
    reason: BypassReason,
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
    conditions.restore(request.headers_mut(), Instant::now());
    insert_outcome(&mut request, Outcome::Bypassed(reason));
    call_alone(context, inner, request, reason, monitored).await
}

/// Sends a request to the inner service for its own client only.
pub(in crate::middleware) async fn call_alone<S, B, R>(
    context: &Context,
    inner: S,
    mut request: Request<B>,
    reason: BypassReason,
    monitored: &mut MonitoredRequest,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body<Data = Bytes>,
{
    monitored.set_header(|| header_with_reason(request.headers(), &context.config.identity, reason));
    let mut execution = monitored.call_alone(reason.text());
    offer_count(&mut request, &execution);
    let response = inner.oneshot(request).await;
    execution.set(ExecutionResult::of_bypass(&response));
    let response = response?.map(ResponseBody::untouched);
    Ok(with_outcome(response, Outcome::Bypassed(reason), Duration::ZERO, context.config.cache_status.as_ref()))
}
