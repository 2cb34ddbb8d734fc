//! The ways in which a request leaves the path of a plain miss. [`take`] is the point at which each of them enters.

use std::{sync::Arc, time::Duration};

use http::StatusCode;

use super::steps::{Detour, Miss, Next, Step};
use crate::{
    engine::{Announcement, Answer, Uncoordinated, Work, with_permit},
    middleware::{
        body::reply_body::{Reply, ReplyBody},
        coalesce::{
            bypass::{as_bypass, send_counted},
            delegate::{Handover, pass_on},
            follow::{Reruns, open_stream},
            lookup::{MAX_VARIANT_LOOKUPS, accepts_any_fresh_response, find_response},
            queued::{self, Exit, PendingExit},
            respond::{not_modified_if_matches, overloaded, with_outcome},
            revalidate::{add_validators, confirmed, send_conditional},
            submission::Submission,
        },
        inner::ReplyResult,
        outcome::{BypassReason, Outcome, insert_outcome},
        request::public::Removed,
        response::{cache_status::Forwarded, stored::StoredResponse},
    },
    monitor::RequestOutcome,
};

/// Returns whether a request must look at the cache before it may join a flight: it is a `HEAD`, has a range or directives, or finds
/// the buffers full.
pub(super) fn needs_lookup(miss: &Miss<'_>) -> bool {
    let context = miss.context;
    let head = miss.head();
    miss.first_read.is_none()
        && (!accepts_any_fresh_response(context, &miss.conditions, &head.headers) || context.buffers_are_full())
        && !context.position().has_inner_layer(head, &miss.key)
}

/// Returns what keeps a request from trying its next variant.
pub(super) fn before_flight(miss: &Miss<'_>) -> Option<Detour> {
    if miss.keys_tried >= MAX_VARIANT_LOOKUPS {
        return Some(Detour::TooManyVariants);
    }
    miss.context.position().has_inner_layer(miss.head(), &miss.key).then_some(Detour::InnerLayer(Handover::Expected))
}

/// Returns what can end the wait of a request for a permit early. A part of a response has no such way out.
pub(super) fn exit_from_queue<'a>(miss: &Miss<'a>, submission: &Submission) -> Option<PendingExit<'a>> {
    if miss.part.is_some() { None } else { queued::exit(miss.context, &miss.key, submission) }
}

pub(super) async fn take(miss: &mut Miss<'_>, detour: Detour) -> Step {
    match detour {
        Detour::InnerLayer(handover) | Detour::LeftQueue(Exit::InnerLayer(handover)) => hand_over(miss, handover).await,
        Detour::LeftQueue(Exit::Copy(copy)) => miss.reply(*copy),
        Detour::Stream(submission, announcement, work) => follow_stream(miss, submission, announcement, work).await,
        Detour::Validate(stored) if miss.context.config.cache.stores_no_cache() => {
            Step::Break(validate(miss, stored).await)
        }
        Detour::Validate(_) => Step::Continue(Next::Bypass(BypassReason::Uncacheable)),
        Detour::TooManyVariants => Step::Break(bypass(miss, BypassReason::Variants).await),
    }
}

/// Leaves a request to an inner layer, which decides about it and counts it.
async fn hand_over(miss: &mut Miss<'_>, handover: Handover) -> Step {
    // A scout keeps its turn until it has its response.
    let _pass = match handover {
        // The middleware in between has seen a public read without its credentials, so the original starts again.
        Handover::Sent(sent) if miss.spare.is_some() => {
            drop(sent);
            miss.request = miss.spare.take();
            None
        }
        Handover::Sent(sent) => {
            miss.monitored.delegate();
            return Step::Break(sent.response().await);
        }
        Handover::Queued(request, pass) => {
            miss.request = Some(request);
            Some(pass)
        }
        Handover::Expected => None,
    };

    miss.monitored.delegate();
    miss.restore_original();
    let request = miss.take_as_sent();
    Step::Break(pass_on(miss.context, &miss.key, request).await)
}

/// Answers with a body that another request is still producing. If that stream is gone, the request receives another answer.
async fn follow_stream(
    miss: &mut Miss<'_>,
    mut submission: Submission,
    announcement: Announcement,
    work: Work<StoredResponse>,
) -> Step {
    let context = miss.context;
    let announced = (Answer::Announced(announcement, work), submission.waiter.take());
    let stream = match open_stream(context, &submission.key, &submission.call, announced).await {
        Ok(stream) => stream,
        Err(joined) => return miss.receive(submission, joined).await,
    };

    context.remember_variant(&miss.key, &submission.key, &stream.head);
    if submission.request.selects(&stream.head) != Some(true) {
        miss.take_back(&submission);
        return Step::Continue(Next::Variant);
    }
    miss.reply(stream.follow(Arc::clone(context), submission, Reruns::default()))
}

/// Answers a request that its flight has sent away.
pub(super) async fn bypass_flight(miss: &mut Miss<'_>, reason: BypassReason) -> ReplyResult {
    let context = miss.context;
    if reason == BypassReason::Overloaded || reason == BypassReason::WaitTimeout && context.config.limiter.is_some() {
        // A cached response needs neither a permit nor a buffer, so it is served even under overload.
        let key = miss.key.clone();
        let (conditions, headers) = miss.conditions_and_headers();
        if let Some(response) = find_response(context, &key, conditions, headers).await {
            return Ok(response);
        }
    }
    bypass(miss, reason).await
}

/// Sends the request without coordination, or refuses it if the layer refuses requests above a limit.
pub(crate) async fn bypass(miss: &mut Miss<'_>, reason: BypassReason) -> ReplyResult {
    let context = miss.context;
    if let BypassReason::Overloaded | BypassReason::WaitTimeout = reason
        && let Some(refusal) = refuse_overload(miss, reason)
    {
        return Ok(refusal);
    }

    // A login may be the reason. After any other one, a public read stays public, so that its page is the same under overload.
    let identity = &context.config.identity;
    if reason == BypassReason::Uncacheable
        && Removed::of(miss.head()).is_some_and(|lost| lost.has_credentials(identity))
    {
        miss.restore_original();
    }

    let mut call = context.config.call(miss.started);
    // The work that this request is a part of has the permit, perhaps in another process.
    call.limiter.take_if(|_| reason == BypassReason::Nested);
    let send = || {
        let mut request = miss.take_as_sent();
        insert_outcome(&mut request.head.extensions, Outcome::Bypassed(reason));
        send_counted(context, request, reason, miss.monitored, |request| request.send())
    };
    match with_permit(&call, send).await {
        Ok(response) => as_bypass(context, response, reason),
        Err(reason) => Ok(refuse_queued(miss, reason)),
    }
}

/// Asks the inner service whether the response to another request is valid for this one.
///
/// "The response MUST NOT be used to satisfy any other request without forwarding it for validation" (RFC 9111 §5.2.2.4).
async fn validate(miss: &mut Miss<'_>, stored: StoredResponse) -> ReplyResult {
    let context = miss.context;
    let config = &context.config;
    let reason = BypassReason::NoCache;
    let outcome = Outcome::Bypassed(reason);
    let mut request = miss.take_request();
    let is_conditional = add_validators(&stored, &mut request.head.headers);
    insert_outcome(&mut request.head.extensions, outcome);

    let asked = stored.clone();
    let conditional = |request| Box::pin(send_conditional(request, asked)) as _;
    let send = || send_counted(context, request, reason, miss.monitored, conditional);
    let response = match with_permit(&config.call(miss.started), send).await {
        Ok(response) => response?,
        Err(reason) => return Ok(refuse_queued(miss, reason)),
    };

    let (mut response, forwarded) = if is_conditional && response.status() == StatusCode::NOT_MODIFIED {
        (confirmed(config, stored, &response.into_parts().0), Forwarded::Confirmed)
    } else {
        (response.map(ReplyBody::untouched), Forwarded::Stale)
    };
    if let Some(cache_status) = &config.cache_status {
        cache_status.append(response.headers_mut(), outcome, Duration::ZERO, forwarded);
    }
    let response = with_outcome(response, outcome, Duration::ZERO, None);
    Ok(not_modified_if_matches(&miss.conditions, response))
}

/// Returns the response for a request above a limit, or `None` if the layer lets it bypass.
fn refuse_overload(miss: &mut Miss<'_>, reason: BypassReason) -> Option<Reply> {
    let refusal = overloaded(&miss.context.config, reason)?;
    miss.monitored.set(|| RequestOutcome::Refused(reason.text()));
    Some(refusal)
}

/// Returns the response for a request that has not received a permit.
fn refuse_queued(miss: &mut Miss<'_>, reason: Uncoordinated) -> Reply {
    refuse_overload(miss, reason.into()).expect("only `Overload::Refuse` refuses a request")
}
