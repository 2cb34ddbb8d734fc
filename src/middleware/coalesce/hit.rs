//! Answers a request with a fresh response, without a flight: from the memory of this process, or with one read.
//!
//! The service tries [`local_hit`], and then [`remote_hit`] if this replica has seen the record. Its first hit of a record goes through
//! a flight like a miss. A miss also calls `remote_hit`, for requests that learn their key late: from their body, or from `Vary`.

use http::{HeaderMap, request::Parts};

use super::{
    lookup::accepts_any_fresh_response,
    respond::{not_modified_if_matches, stored_to_response},
};
use crate::{
    engine::{Ancestors, Hit, Read, Source, is_refreshed_by},
    key::Key,
    middleware::{
        body::reply_body::Reply,
        context::Context,
        request::{conditions::RequestConditions, gateway::ancestor_flights},
        response::stored::StoredResponse,
        warm_up::request::WarmUpRequest,
    },
};

/// Returns the key under which a hit for this request would be stored: `base`, or the variant of it that `Vary` selects.
///
/// Returns `None` if a fresh response is not enough: the request has cache directives, warms the cache, or belongs to another layer.
pub(crate) fn hit_key(context: &Context, base: &Key, conditions: &RequestConditions, head: &Parts) -> Option<Key> {
    let is_plain = accepts_any_fresh_response(context, conditions, &head.headers)
        && !context.position().has_inner_layer(head, base)
        && WarmUpRequest::of(&head.extensions).is_none();
    is_plain.then(|| context.variant_of(base, &head.headers))
}

/// Returns the response under `key`, if it is fresh and in the memory of this process. Such a hit needs no future.
pub(crate) fn local_hit(context: &Context, key: &Key, conditions: &RequestConditions, head: &Parts) -> Option<Reply> {
    let headers = &head.headers;
    let (Hit { value, age, fence, .. }, _) = context.engine.local_hit(key)?;
    // A request that a gateway sends to refresh this very response must not receive it.
    if !value.serves(headers) || is_refreshed_by(&ancestor_flights(headers, key), fence) {
        return None;
    }

    Some(not_modified_if_matches(conditions, stored_to_response(&context.config, value, Source::Hit { age })))
}

/// Returns whether [`remote_hit`] is worth a round trip: this replica has seen the response, and it should still be fresh.
pub(crate) fn expects_remote_hit(context: &Context, key: &Key, headers: &HeaderMap) -> bool {
    // Only a flight can tell whether a request from a gateway is part of the refresh of this very response.
    context.engine.expects_hit(key) && ancestor_flights(headers, key) == Ancestors::default()
}

/// Reads the response under `key`, a variant of `base`. If it cannot answer the request, returns the read for the flight that follows.
pub(crate) async fn remote_hit(
    context: &Context,
    base: &Key,
    key: &Key,
    conditions: &RequestConditions,
    headers: &HeaderMap,
) -> Result<Reply, Read<StoredResponse>> {
    match context.engine.read_hit(key, context.config.limits.options.wait_timeout).await {
        Read::Fresh(Hit { value, age, .. }) if value.serves(headers) && !value.freshness().is_always_validated => {
            context.remember_variant(base, key, &value);
            Ok(not_modified_if_matches(conditions, stored_to_response(&context.config, value, Source::Hit { age })))
        }
        read => Err(read),
    }
}
