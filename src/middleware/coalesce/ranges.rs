//! Requests that cached parts may answer: those with a range, and those for which no whole response is cached.

use std::{sync::Arc, time::SystemTime};

use bytes::Bytes;
use http::{
    HeaderMap, Method, Request, Response, StatusCode,
    header::{IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, RANGE},
};
use http_body::Body;
use tokio::time::Instant;
use tower::{BoxError, Service};

use super::{
    combination::Combination,
    context::Context,
    lookup::{CacheLookup, Lookup, find, lookup},
    part_index::{PartId, PartRequest, listed},
    pending_request::Call,
    steps::coalesce,
};
use crate::{
    key::Key,
    middleware::{
        body::response_body::ResponseBody,
        outer_layers::is_led_for,
        request::conditions::RequestConditions,
        respond::{bad_gateway, confirm},
        warm_up_request::WarmUpRequest,
    },
    monitor::Request as MonitoredRequest,
    semantics::{
        cache_control::RequestDirectives,
        partial::strong_validator,
        range::{if_range_matches, single_range},
    },
};

/// The way in which a request is answered.
enum RangePlan<R: Body> {
    Reply(Response<ResponseBody<R>>),
    /// Like a request to a layer that caches no ranges.
    Usual,
    /// By a flight with these `Range` and `If-Range` headers, whose response may complete cached parts.
    Fetch(HeaderMap, PartId, Option<Box<Combination>>),
}

/// Returns whether cached parts may answer a request.
pub(in crate::middleware) fn may_use_parts<B>(
    context: &Context,
    base: &Key,
    conditions: &RequestConditions,
    request: &Request<B>,
) -> bool {
    let has_use = || match conditions.removed() {
        Some(removed) if conditions.has_range() => single_range(&removed.headers, u64::MAX).is_some(),
        _ => !context.engine.is_known_fresh(&context.variant_of(base, request.headers())),
    };
    context.config.cache.http.as_ref().is_some_and(|http| http.caches_ranges)
        && request.method() == Method::GET
        && has_use()
        && !conditions.only_if_cached
        && context.config.cache.request_directives(request.headers()) == RequestDirectives::default()
        && !is_led_for(request.extensions(), base)
        && !context.is_delegated(base)
        && WarmUpRequest::of(request).is_none()
}

/// Like [`coalesce`], with cached parts.
pub(in crate::middleware) async fn coalesce_with_parts<S, B, R>(
    context: &Arc<Context>,
    base: Key,
    conditions: RequestConditions,
    mut call: Box<Call<S, B>>,
    monitored: &mut MonitoredRequest,
) -> Result<Response<ResponseBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Send + 'static,
    B: Send + 'static,
    R: Body<Data = Bytes, Error: Into<BoxError> + Send + 'static> + Send + 'static,
{
    let start = Instant::now();
    let plan = Box::pin(plan(context, &base, &conditions, call.request.headers())).await;
    let (range, id, cached) = match plan {
        RangePlan::Reply(response) => return Ok(response),
        RangePlan::Usual => return coalesce(context, base, conditions, call, start, monitored).await,
        RangePlan::Fetch(range, id, cached) => (range, id, cached),
    };
    call.request.headers_mut().extend(range);
    let completes = cached.as_ref().map(|cached| cached.headers.clone());
    call.part = Some(Box::new(PartRequest { base: base.clone(), id, completes }));
    let response = coalesce(context, id.key(&base), conditions.without_headers(), call, start, monitored).await?;
    // Any other response, such as a whole new representation, answers the request of the client as well.
    let (Some(cached), StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE) = (cached, response.status())
    else {
        return Ok(response);
    };
    let (head, body) = response.into_parts();
    if let Some(complete) = Box::pin(cached.complete(&head, body)).await {
        return Ok(complete.into_response(head, status(&conditions)));
    }
    // A request cannot be sent twice. The next one finds no parts, and is sent as it is.
    context.engine.invalidate_within_budget(base.primary()).await;
    Ok(bad_gateway())
}

async fn plan<R: Body<Data = Bytes>>(
    context: &Context,
    base: &Key,
    conditions: &RequestConditions,
    request: &HeaderMap,
) -> RangePlan<R> {
    let has_range = conditions.has_range();
    if has_range && let Lookup::Reply(response) = lookup(context, base.clone(), conditions, request).await {
        return RangePlan::Reply(response);
    }
    let listed = listed(context, base, request).await.unwrap_or_default();
    let has_whole =
        async || matches!(find(context, base, request, &RequestDirectives::default()).await, CacheLookup::Usable(..));
    if !has_range && (listed.parts.is_empty() || has_whole().await) {
        return RangePlan::Usual;
    }
    let (mut removed, now) =
        (conditions.removed().map(|removed| removed.headers.clone()).unwrap_or_default(), SystemTime::now());
    let wanted = if has_range { single_range(&removed, listed.total) } else { Some(0..listed.total) };
    let cached = match wanted {
        Some(wanted) => Combination::read(context, base, request, &listed, wanted).await,
        None => None,
    };
    // The inner service may answer without a body.
    let is_conditional = removed.contains_key(IF_NONE_MATCH) || removed.contains_key(IF_MODIFIED_SINCE);
    let cached = match cached.filter(|cached| if_range_matches(&removed, &cached.headers, now)) {
        Some(cached) if cached.missing.bytes.is_empty() => {
            let head = cached.cached_head::<R>(context);
            return RangePlan::Reply(confirm(
                conditions,
                cached.into_response(head, status(conditions)),
                SystemTime::now,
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
    let id = PartId::new(&removed, listed.generation);
    RangePlan::Fetch(removed, id, cached.map(Box::new))
}

fn status(conditions: &RequestConditions) -> StatusCode {
    if conditions.has_range() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK }
}
