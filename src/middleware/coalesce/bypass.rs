//! Calls of the inner service for one client only.

use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use http::request::Parts;
use tokio::time::Instant;

use super::{
    respond::{overloaded, with_outcome},
    scout::{Pass, confirm, end_scouting, until_passed_on},
};
use crate::{
    engine::{Call, CallKind, HeldPermit, with_permit},
    middleware::{
        body::reply_body::ReplyBody,
        context::Context,
        diagnostics::{CallResult, Observation, Purpose},
        inner::{InnerRequest, InnerResponse, InnerResult, ReplyResult},
        outcome::{BypassReason, Outcome},
        request::{
            classify::header_with_reason,
            nesting::{Receipt, mark_bypass},
        },
    },
    monitor::{ExecutionResult, MonitoredExecution, MonitoredRequest, RequestOutcome},
    sync::lock,
};

type CountedCall = (MonitoredExecution, Observation);

/// Sends a request, and passes its response on as it is.
pub(crate) async fn call_alone(
    context: &Context,
    mut request: Box<InnerRequest>,
    reason: BypassReason,
    monitored: &mut MonitoredRequest,
) -> ReplyResult {
    let call = count_alone(context, &mut request.head, reason, monitored);
    as_bypass(context, end_alone(context, call, request.send().await), reason)
}

/// Sends a read that bypasses once it has a permit, unless an inner layer decides about it. It has waited since `started`.
pub(crate) async fn call_with_permit(
    context: &Arc<Context>,
    mut request: Box<InnerRequest>,
    reason: BypassReason,
    started: Instant,
    monitored: &mut MonitoredRequest,
) -> ReplyResult {
    let position = context.position();
    let (destination, is_passed_on) = position.destination_of_bypass(&request.head);
    let receipt = Receipt::attach(&mut request.head.extensions);
    let request = Mutex::new(Some(request));

    let limited = async {
        let call = Call { kind: CallKind::Bypass, ..context.config.call(started) };
        let send = || {
            let request = lock(&request).take().expect("a request is sent once");
            send_counted(context, request, reason, monitored, |request| request.send())
        };
        with_permit(&call, send).await
    };
    // Another request can show meanwhile that this one need not wait.
    let needs_no_permit = async {
        let pass = if is_passed_on { Pass::Known } else { until_passed_on(context, &destination).await };
        let unsent = lock(&request).take();
        match unsent {
            Some(request) => (request, pass),
            None => pending().await,
        }
    };
    let response = tokio::select! {
        biased;
        request = needs_no_permit => Err(request),
        response = limited => Ok(response),
    };

    // Kept until the response has been judged, so that a note that is out of date costs only one scout.
    let _pass;
    let response = match response {
        Ok(Ok(response)) => as_bypass(context, response, reason)?,
        Ok(Err(refusal)) => {
            let reason = BypassReason::from(refusal);
            monitored.set(|| RequestOutcome::Refused(reason.text()));
            return Ok(overloaded(&context.config, reason).expect("only `Overload::Refuse` refuses a request"));
        }
        Err((request, pass)) => {
            _pass = pass;
            call_alone(context, request, reason, monitored).await?
        }
    };

    if receipt.has_reached_inner_layer() {
        confirm(context, &destination);
    } else if response.status().is_success() {
        end_scouting(context, &destination);
        if is_passed_on {
            position.refute(&destination);
        }
    }
    Ok(response)
}

/// Returns the response of a call for one client, with its outcome.
pub(super) fn as_bypass(context: &Context, response: InnerResult, reason: BypassReason) -> ReplyResult {
    let cache_status = context.config.cache_status.as_ref();
    Ok(with_outcome(response?.map(ReplyBody::untouched), Outcome::Bypassed(reason), Duration::ZERO, cache_status))
}

/// Counts the call that `send` makes. With `max_executions` it has a permit, and with `scope` it may then outlive its request.
pub(super) fn send_counted<S: FnOnce(Box<InnerRequest>) -> InnerResponse + Send + 'static>(
    context: &Arc<Context>,
    mut request: Box<InnerRequest>,
    reason: BypassReason,
    monitored: &mut MonitoredRequest,
    send: S,
) -> InnerResponse {
    let counted = count_alone(context, &mut request.head, reason, monitored);
    let has_permit = context.config.limiter.is_some() && reason != BypassReason::Nested;
    let scope = context.config.scope.as_ref().filter(|_| has_permit);
    let context = Arc::clone(context);
    let call = async move {
        if has_permit {
            context.name_permit(&request.head);
            if let Some(permit) = context.config.limiter.as_ref().and_then(HeldPermit::current) {
                request.head.extensions.insert(permit);
            }
        }
        end_alone(&context, counted, send(request).await)
    };
    match scope {
        Some(scope) => Box::pin(scope.run(call)),
        None => Box::pin(call),
    }
}

/// Counts a call that is about to start, and names the header that causes it.
pub(crate) fn count_alone(
    context: &Context,
    head: &mut Parts,
    reason: BypassReason,
    monitored: &mut MonitoredRequest,
) -> CountedCall {
    monitored.set_header(|| header_with_reason(head, &context.config.identity, reason));
    let seen = context.diagnostics().on_call(head, Purpose::Bypass(reason));
    let execution = monitored.call_alone(reason.text());
    mark_bypass(&mut head.extensions, context.position(), &execution);
    (execution, seen)
}

/// Counts the result of such a call.
fn end_alone(context: &Context, (mut execution, seen): CountedCall, result: InnerResult) -> InnerResult {
    execution.set(ExecutionResult::of_bypass(&result));
    result.inspect(|response| context.diagnostics().on_execution(&seen, CallResult::Answered(response.extensions())))
}
