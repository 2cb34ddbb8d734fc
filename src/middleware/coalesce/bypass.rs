//! Calls of the inner service for one client only.

use std::{sync::Arc, time::Duration};

use http::request::Parts;

use super::respond::with_outcome;
use crate::{
    middleware::{
        body::reply_body::ReplyBody,
        context::{
            Context,
            tag_checks::{inspect_ignored_purge, route_of_bypass},
        },
        inner::{InnerRequest, InnerResponse, InnerResult, ReplyResult},
        outcome::{BypassReason, Outcome},
        request::{advice::Advice, classify::header_with_reason, nesting::mark_bypass},
    },
    monitor::{ExecutionResult, MonitoredExecution, MonitoredRequest},
};

/// Sends a request, and passes its response on as it is.
pub(crate) async fn call_alone(
    context: &Arc<Context>,
    mut request: Box<InnerRequest>,
    reason: BypassReason,
    monitored: &mut MonitoredRequest,
) -> ReplyResult {
    let mut execution = count_alone(context, &mut request.head, reason, monitored);
    let route = route_of_bypass(&context.config, &request.head);
    let response = request.send().await;
    execution.set(ExecutionResult::of_bypass(&response));
    if let (Some(route), Ok(response)) = (route, &response) {
        inspect_ignored_purge(&context.config, &route, response.extensions());
    }
    as_bypass(context, response, reason)
}

/// Returns the response of a call for one client, with its outcome.
pub(super) fn as_bypass(context: &Context, response: InnerResult, reason: BypassReason) -> ReplyResult {
    let cache_status = context.config.cache_status.as_ref();
    Ok(with_outcome(response?.map(ReplyBody::untouched), Outcome::Bypassed(reason), Duration::ZERO, cache_status))
}

/// Counts the call that `send` makes. With `max_executions` it has a permit, and may outlive its request.
pub(super) fn send_counted<S: FnOnce(Box<InnerRequest>) -> InnerResponse + Send + 'static>(
    context: &Arc<Context>,
    mut request: Box<InnerRequest>,
    reason: BypassReason,
    monitored: &mut MonitoredRequest,
    send: S,
) -> InnerResponse {
    let mut execution = count_alone(context, &mut request.head, reason, monitored);
    let has_permit = context.config.limiter.is_some() && reason != BypassReason::Nested;
    let holder = has_permit.then(|| Arc::clone(context));
    let call = async move {
        if let Some(context) = holder {
            context.name_permit(&request.head);
        }
        let response = send(request).await;
        execution.set(ExecutionResult::of_bypass(&response));
        response
    };
    match context.config.scope.as_ref().filter(|_| has_permit) {
        Some(scope) => Box::pin(scope.run(call)),
        None => Box::pin(call),
    }
}

/// Counts a call that is about to start, and names the header that causes it.
pub(crate) fn count_alone(
    context: &Arc<Context>,
    head: &mut Parts,
    reason: BypassReason,
    monitored: &mut MonitoredRequest,
) -> MonitoredExecution {
    monitored.set_header(|| header_with_reason(&head.headers, &context.config.identity, reason));
    if context.causes.is_bypass_due(&context.config, reason) && !context.position().is_route_passed_on(head) {
        let context = Arc::clone(context);
        let copy = head.clone();
        Advice::defer(&mut head.extensions, move || context.causes.name_all(&context.config, &copy, &[]));
    }
    let execution = monitored.call_alone(reason.text());
    mark_bypass(&mut head.extensions, context.position(), &execution);
    execution
}
