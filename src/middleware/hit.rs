//! Answers a request with a fresh response, without a flight: from the memory of this process, or with one read.

use std::time::SystemTime;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::Body;

use super::coalesce::{context::Context, lookup::is_direct};
use crate::{
    group::{Ancestors, Hit, Read, Source, is_refreshed_by},
    key::Key,
    middleware::{
        body::response_body::ResponseBody,
        nesting::{flights, is_led_for},
        request::conditions::RequestConditions,
        respond::{confirm, shared},
        response::stored::StoredResponse,
        warm_up::WarmUpRequest,
    },
};

/// Returns the response for a request, if it is fresh and in the memory of this process. Such a hit needs no future.
pub(super) fn local_hit<B, R: Body<Data = Bytes>>(
    context: &Context,
    base: &Key,
    conditions: &RequestConditions,
    request: &Request<B>,
) -> Option<Response<ResponseBody<R>>> {
    let headers = request.headers();
    if !is_direct(context, conditions, headers)
        || is_led_for(request.extensions(), base)
        || context.is_delegated(base)
        || WarmUpRequest::of(request).is_some()
    {
        return None;
    }
    let Hit { value, age, fence } = context.engine.reader.local(&context.variant_of(base, headers))?;
    if !value.serves(headers) || is_refreshed_by(&flights(headers, base), fence) {
        return None;
    }
    Some(confirm(conditions, shared(&context.config, value, Source::Hit { age }), SystemTime::now))
}

/// Returns the response under `key`, a variant of `base`, if the backend is known to have a fresh one. Otherwise the request continues
/// in a flight, with what the read has found.
pub(super) async fn remote_hit<R: Body<Data = Bytes>>(
    context: &Context,
    base: &Key,
    key: &Key,
    conditions: &RequestConditions,
    headers: &HeaderMap,
) -> Result<Response<ResponseBody<R>>, Read<StoredResponse>> {
    let reader = &context.engine.reader;
    // Only a flight can tell whether a request from a gateway is part of the refresh of this very response.
    if !reader.expects_hit(key) || flights(headers, base) != Ancestors::default() {
        return Err(Read::Skipped);
    }

    match reader.read(key, context.config.limits.options.wait_timeout).await {
        Read::Fresh(Hit { value, age, .. }) if value.serves(headers) && !value.freshness().is_always_validated => {
            context.remember_variant(base, key, &value);
            Ok(confirm(conditions, shared(&context.config, value, Source::Hit { age }), SystemTime::now))
        }
        read => Err(read),
    }
}
