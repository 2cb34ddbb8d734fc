//! Requests that cached parts may answer: those with a range, and those for which no whole response is cached.

mod combination;
pub(crate) mod part_index;

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use http::{
    HeaderMap, Method, StatusCode,
    header::{IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, RANGE},
};

use self::{
    combination::Combination,
    part_index::{PartId, PartRequest, Representation, listed},
};
use super::{
    lookup::{CacheLookup, Standby, find, find_stored, from_get},
    miss::{Miss, answer_miss, detour::bypass},
    respond::{bad_gateway, not_modified_if_matches, with_outcome},
};
use crate::{
    backend::Use,
    key::Key,
    middleware::{
        body::reply_body::Reply,
        context::Context,
        inner::ReplyResult,
        outcome::{BypassReason, Outcome},
        request::conditions::RequestConditions,
    },
    semantics::{
        cache_control::RequestDirectives,
        partial::strong_validator,
        range::{if_range_matches, single_range},
    },
};

/// The way in which a request is answered.
enum RangePlan {
    Reply(Reply),
    /// Like a request to a layer that caches no ranges.
    Usual,
    /// By a flight with these `Range` and `If-Range` headers, whose response may complete cached parts.
    Fetch(HeaderMap, Option<Box<Combination>>),
}

/// Returns whether cached parts may answer a request.
pub(crate) fn may_use_parts(miss: &Miss<'_>) -> bool {
    let Miss { context, key: base, conditions, .. } = miss;
    let head = miss.head();
    let has_use = || match conditions.removed() {
        Some(removed) if conditions.has_range() => single_range(&removed.headers, u64::MAX).is_some(),
        _ => !context.engine.is_known_fresh(&context.variant_of(base, &head.headers)),
    };
    context.config.cache.http.as_ref().is_some_and(|http| http.caches_ranges)
        && head.method == Method::GET
        && has_use()
        && !conditions.only_if_cached
        && context.config.cache.request_directives(&head.headers) == RequestDirectives::default()
        && !context.position().has_inner_layer(head, base)
}

/// Like [`answer_miss`], with cached parts.
pub(crate) async fn answer_with_parts(miss: &mut Miss<'_>) -> ReplyResult {
    let context = miss.context;
    let base = miss.key.clone();
    let mut standby = Standby::none();
    let (conditions, headers) = miss.conditions_and_headers();
    if conditions.has_range() {
        let whole = find(context, &base, headers, &RequestDirectives::default(), Use::InsteadOfError).await;
        let is_cached = matches!(whole, CacheLookup::Usable(_, source) if source.fresh_age().is_some());
        if let Some(response) = from_get(context, (&base, headers), conditions, whole, &mut standby) {
            return Ok(response);
        }
        if is_cached {
            return bypass(miss, BypassReason::Range).await;
        }
    }

    // The stale response replaces only the final result. It may be older than the parts, and says nothing about them.
    let result = combine_parts(miss, &base, standby.is_some()).await;
    standby.or(context, result)
}

/// Answers from the cached parts, and fetches what they lack. `has_stale` tells whether a whole response is kept for errors.
async fn combine_parts(miss: &mut Miss<'_>, base: &Key, has_stale: bool) -> ReplyResult {
    let context = miss.context;
    let (conditions, headers) = miss.conditions_and_headers();
    let listed = listed(context, base, headers).await.unwrap_or_default();
    let status = status(conditions);
    let cached = match Box::pin(plan(context, base, &listed, conditions, headers)).await {
        RangePlan::Reply(response) => return Ok(response),
        RangePlan::Usual => None,
        RangePlan::Fetch(range, cached) => {
            let id = PartId::new(&range, listed.generation);
            let completes = cached.as_ref().map(|cached| cached.headers.clone());
            ask_for_part(miss, range, PartRequest { base: base.clone(), id, completes });
            cached
        }
    };

    let headers = (!listed.parts.is_empty()).then(|| miss.head().headers.clone());
    let response = answer_miss(miss).await?;
    let is_stale = matches!(response.extensions().get(), Some(Outcome::Stale { .. }));
    let (is_outdated, response) = match (cached, response.status()) {
        (Some(cached), StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE) => {
            let (head, body) = response.into_parts();
            match Box::pin(cached.complete(&head, body)).await {
                Some(complete) => (false, complete.into_response(head, status)),
                None => {
                    // A request cannot be sent twice. The next one finds no parts, not even the new one, and is sent as it is.
                    Box::pin(drop_parts(context, base, headers.filter(|_| has_stale))).await;
                    let outcome = head.extensions.get().copied().unwrap_or(Outcome::Led);
                    return Ok(with_outcome(bad_gateway(), outcome, Duration::ZERO, None));
                }
            }
        }
        // Any other response answers the request of the client as well.
        (Some(_), StatusCode::OK) => (true, response),
        (_, status) => (listed.is_outdated_by(status, response.headers()), response),
    };
    if is_outdated
        && !is_stale
        && let Some(headers) = headers
    {
        Box::pin(listed.forget(context, base, headers)).await;
    }
    Ok(response)
}

/// Makes the request one for this part, with these `Range` and `If-Range` headers in place of those of its client.
fn ask_for_part(miss: &mut Miss<'_>, range: HeaderMap, part: PartRequest) {
    miss.head_mut().headers.extend(range);
    miss.key = part.id.key(&part.base);
    miss.conditions = miss.conditions.without_headers();
    miss.part = Some(Arc::new(part));
}

/// Removes all parts of a URI, or only those for this request. The latter keeps the whole response.
async fn drop_parts(context: &Context, base: &Key, request: Option<HeaderMap>) {
    let Some(request) = request else {
        context.engine.invalidate_within_budget(base.primary()).await;
        return;
    };
    if let Some(listed) = listed(context, base, &request).await {
        listed.forget(context, base, request).await;
    }
}

async fn plan(
    context: &Context,
    base: &Key,
    listed: &Representation,
    conditions: &RequestConditions,
    request: &HeaderMap,
) -> RangePlan {
    let has_range = conditions.has_range();
    // A whole response can be revalidated, or replace an error.
    if !has_range
        && (listed.parts.is_empty()
            || matches!(find_stored(context, base, request, Use::InsteadOfError).await, Ok(Some(_))))
    {
        return RangePlan::Usual;
    }
    let (mut removed, now) =
        (conditions.removed().map(|removed| removed.headers.clone()).unwrap_or_default(), SystemTime::now());
    let wanted = if has_range { single_range(&removed, listed.total) } else { Some(0..listed.total) };
    let cached = match wanted {
        Some(wanted) => Combination::read(context, base, request, listed, wanted).await,
        None => None,
    };
    // The inner service may answer without a body.
    let is_conditional = removed.contains_key(IF_NONE_MATCH) || removed.contains_key(IF_MODIFIED_SINCE);
    let cached = match cached.filter(|cached| if_range_matches(&removed, &cached.headers, now)) {
        Some(cached) if cached.missing.bytes.is_empty() => {
            let head = cached.cached_head(context);
            return RangePlan::Reply(not_modified_if_matches(
                conditions,
                cached.into_response(head, status(conditions)),
            ));
        }
        _ if is_conditional => return RangePlan::Usual,
        None if !has_range => return RangePlan::Usual,
        cached => cached,
    };
    if let Some(cached) = &cached {
        // "A cache MAY complete a stored incomplete response by making a subsequent range request" (RFC 9111 §3.3).
        let Some(validator) = strong_validator(&cached.headers, now) else { return RangePlan::Usual };
        removed.insert(RANGE, cached.missing.range());
        removed.insert(IF_RANGE, validator.clone());
    }
    RangePlan::Fetch(removed, cached.map(Box::new))
}

fn status(conditions: &RequestConditions) -> StatusCode {
    if conditions.has_range() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK }
}
