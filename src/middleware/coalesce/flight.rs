//! A request in the flight for one key.

use std::{panic::resume_unwind, sync::Arc, time::SystemTime};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::Body;
use tokio::{sync::oneshot, time::Instant};
use tower::Service;

use super::{
    follow::{OwnRequest, open_stream},
    leader::{LeaderAnswer, LeaderResponse, PendingResponse, ResponseSender},
    pending_request::{Call, PendingRequest},
    respond::{bad_gateway, not_modified_if_matches, stored_to_response, with_outcome},
    sharing::Leader,
};
use crate::{
    group::{Answer, Read, Source, StoredValue, Work, WorkResult},
    key::Key,
    middleware::{
        body::{recorder::InnerBody, response_body::ResponseBody},
        config::Config,
        context::Context,
        outcome::{BypassReason, Outcome},
        request::{
            conditions::RequestConditions,
            nesting::ancestor_flights,
            target::{head_of, original_path},
        },
        response::stored::StoredResponse,
        warm_up::request::WarmUpRequest,
    },
    monitor::MonitoredRequest,
};

/// One step of a request.
pub(super) enum Step<S, B, R: Body, E> {
    /// On the heap, because the future of each waiting request has room for a step.
    Reply(Box<Response<ResponseBody<R>>>),
    /// An inner layer handles the request.
    Delegated(PendingResponse<R, E>),
    /// The shared response was selected by other headers. Its key is known now.
    Retry(Box<Call<S, B>>),
    /// The inner service must confirm the shared response for this request.
    Validate(Box<Call<S, B>>, StoredResponse),
    Bypass(Box<Call<S, B>>, BypassReason),
}

/// Joins or leads the flight of `key`, the variant of `base` that the request selects.
pub(super) async fn join_or_lead<S, B, R>(
    context: &Arc<Context>,
    base: &Key,
    (key, read): (Key, Read<StoredResponse>),
    conditions: &RequestConditions,
    call: Box<Call<S, B>>,
    start: Instant,
    monitored: &mut MonitoredRequest,
) -> Result<Step<S, B, R, S::Error>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
    B: Send + 'static,
    R: InnerBody,
{
    let config = &context.config;
    // The engine shares stored responses only. The leader's client gets its own response, with its extensions and its stream,
    // through this channel.
    let (sender, mut receiver) = oneshot::channel::<LeaderAnswer<R, S::Error>>();
    let own_step = |answer, outcome, monitored: &mut _| step_of_leader(config, conditions, answer, outcome, monitored);

    // Offer the request as the work of the flight. It stays in `pending`, from where it is taken back if another one leads.
    let ancestors = ancestor_flights(call.request.headers(), base);
    let warm_up = WarmUpRequest::of(&call.request);
    let pending = Arc::new(PendingRequest::new(call));
    let mut work =
        leader_work(Arc::clone(context), key.clone(), Arc::clone(&pending), conditions.has_credentials, sender);
    if let Some(scope) = &config.scope {
        work = scope.around(work);
    }
    let mut options = crate::group::Call { ancestors, ..config.call(start) };
    if warm_up.is_some() {
        (work, options) = WarmUpRequest::restrict(work, options);
    }

    // Wait for the flight. If its leader announces a body that is still arriving, follow that stream.
    let (answer, waiter) = match context.engine.coalesce_after(read, key.clone(), work, &options, None).await {
        answered @ (Answer::Announced(..), _) => match Box::pin(open_stream(context, &key, &options, answered)).await {
            Ok(stream) => {
                context.remember_variant(base, &key, &stream.head);
                if pending.headers(|headers| stream.head.serves(headers)) != Some(true) {
                    return Ok(Step::Retry(pending.reclaim()));
                }
                let response =
                    OwnRequest { context: Arc::clone(context), key, options, pending, receiver }.follow(stream, 0);
                return Ok(Step::Reply(Box::new(not_modified_if_matches(conditions, response, SystemTime::now))));
            }
            Err(answered) => answered,
        },
        answered => answered,
    };

    let call = match answer {
        Answer::Value(stored, source) => {
            context.remember_variant(base, &key, &stored);
            if let Some(warm_up) = &warm_up {
                warm_up.shared(&stored);
            }

            if let (Source::Led | Source::Uncoordinated(_), Ok(response)) = (source, receiver.try_recv()) {
                return own_step(response, source.into(), monitored);
            }
            // `Vary` may have selected the response by other headers than those of this request.
            let is_own_variant = pending.headers(|headers| stored.serves(headers)) == Some(true);
            if is_own_variant && !stored.freshness().is_always_validated {
                let response = stored_to_response(config, stored, source);
                return Ok(Step::Reply(Box::new(not_modified_if_matches(conditions, response, SystemTime::now))));
            }

            match pending.try_reclaim() {
                Some(call) if is_own_variant => return Ok(Step::Validate(call, stored)),
                Some(call) => call,
                // A refresh in the background has sent the request first, so its response is the only one that it can have.
                None => {
                    let Ok(answer) = receiver.await else { return Ok(Step::Reply(Box::new(bad_gateway()))) };
                    return own_step(answer, Outcome::Led, monitored);
                }
            }
        }
        Answer::Running(uncoordinated) => {
            let outcome = uncoordinated.map_or(Outcome::Led, |reason| Outcome::Bypassed(reason.into()));
            let response = receiver.await.expect("a leader sends its response before it announces it");
            return match own_step(response, outcome, monitored)? {
                Step::Reply(response) => Ok(Step::Reply(Box::new(response.map(|body| body.with_waiter(waiter))))),
                step => Ok(step),
            };
        }
        Answer::NotShared => match receiver.await {
            Ok(answer) => {
                if let (Some(warm_up), LeaderAnswer::Response(Ok(own))) = (&warm_up, &answer) {
                    warm_up.not_shared(config, &own.response);
                }
                return own_step(answer, Outcome::Led, monitored);
            }
            // The leader has declined to refresh the variant of another request.
            Err(_) => pending.reclaim(),
        },
        Answer::Panicked(panic) => resume_unwind(panic),
        Answer::Announced(..) | Answer::Outdated(..) | Answer::Error(..) => {
            unreachable!("a stream is handled above, the engine joins again, and only a group shares errors")
        }
        Answer::Uncoordinated(_, reason) | Answer::Refused(reason) => {
            // The response to a warm-up could not be stored.
            if let Ok(response) = receiver.try_recv() {
                return own_step(response, Outcome::Bypassed(reason.into()), monitored);
            }
            return Ok(Step::Bypass(pending.reclaim(), reason.into()));
        }
    };
    Ok(Step::Retry(call))
}

/// Returns the step for a request whose own work has run. `outcome` applies unless the leader has chosen another one.
fn step_of_leader<S, B, R: Body<Data = Bytes>, E>(
    config: &Config,
    conditions: &RequestConditions,
    answer: LeaderAnswer<R, E>,
    outcome: Outcome,
    monitored: &mut MonitoredRequest,
) -> Result<Step<S, B, R, E>, E> {
    let LeaderResponse { response, fresh, outcome: chosen, forwarded } = match answer {
        LeaderAnswer::Response(response) => response?,
        LeaderAnswer::Delegated(flight, response) => {
            // The inner layer continues as soon as this flight has ended.
            monitored.delegate();
            drop(flight);
            return Ok(Step::Delegated(response));
        }
    };

    let outcome = chosen.unwrap_or(outcome);
    let mut response = with_outcome(response, outcome, fresh, None);
    if let Some(cache_status) = &config.cache_status {
        cache_status.append(response.headers_mut(), outcome, fresh, forwarded);
    }
    Ok(Step::Reply(Box::new(not_modified_if_matches(conditions, response, SystemTime::now))))
}

/// Returns the work of a flight: sends the request if it leads.
fn leader_work<S, B, R>(
    context: Arc<Context>,
    key: Key,
    pending: Arc<PendingRequest<S, B>>,
    has_credentials: bool,
    sender: ResponseSender<R, S::Error>,
) -> Work<StoredResponse>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
    B: Send + 'static,
    R: InnerBody,
{
    Box::new(move |start| {
        Box::pin(async move {
            let is_foreign = |stored: &StoredValue<StoredResponse>| {
                pending.headers(|headers: &HeaderMap| !stored.value.serves(headers)) == Some(true)
            };
            // The request selects another variant than the one to refresh. It continues with its own key.
            if start.refreshes && start.previous.as_ref().is_some_and(is_foreign) {
                return WorkResult::Declined;
            }

            let Some((mut call, headers)) = pending.send() else { return WorkResult::Declined };
            #[cfg(feature = "admin")]
            let host = crate::middleware::request::target::host_of(call.request.uri(), &headers);
            context.causes.inspect_key(&context.config, &headers, || head_of(&call.request));
            let method = call.request.method().clone();
            let refreshes = start.refreshes;
            let head = context.config.copy_head(&call.request);
            let mut execution = context.monitor.execution(|| original_path(&call.request), Some(&key));
            let target = execution.target();
            let leader = Leader {
                context: &context,
                key: &key,
                method,
                headers: &headers,
                head,
                part: call.part.take(),
                has_credentials,
                refreshes,
                target,
            };

            let result = leader.lead(start, call, sender, &mut execution).await;
            result.report(&mut execution);
            #[cfg(feature = "admin")]
            if let WorkResult::Value { value, .. } = &result {
                context.known_variants.remember(host, &key, value.selection(), &headers);
            }
            result
        })
    })
}
