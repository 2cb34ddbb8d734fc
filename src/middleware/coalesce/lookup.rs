//! Looks for a cached response before a request is coalesced.

use std::time::SystemTime;

use http::HeaderMap;

use super::respond::{from_cached_get, not_cached, not_modified_if_matches, stored_to_response};
use crate::{
    backend::Use,
    engine::{Ancestors, Hit, Source, StoredValue, is_refreshed_by},
    key::Key,
    middleware::{
        body::reply_body::Reply,
        context::Context,
        inner::ReplyResult,
        outcome::BypassReason,
        request::{conditions::RequestConditions, gateway::ancestor_flights},
        response::stored::StoredResponse,
    },
    semantics::{
        cache_control::RequestDirectives,
        freshness::Reuse,
        status::{is_stale_if_error, retry_after},
    },
};

/// The number of keys that a request tries, because it learns only from a response which headers select it.
pub(crate) const MAX_VARIANT_LOOKUPS: usize = 3;

pub(crate) enum Lookup {
    Reply(Reply),
    Bypass(BypassReason),
    /// Under this key or a variant of it.
    Coalesce(Key),
}

/// The stale response to a `GET`, as the answer to a `HEAD` or a range if the inner service fails.
pub(crate) struct Standby(Option<Box<(Key, Reply)>>);

impl Standby {
    pub(crate) fn none() -> Self {
        Self(None)
    }

    pub(crate) fn is_some(&self) -> bool {
        self.0.is_some()
    }

    /// Returns `result`, unless it is a failure that the stale response replaces. That counts as a failed refresh.
    pub(crate) fn or(self, context: &Context, result: ReplyResult) -> ReplyResult {
        let has_failed = result.as_ref().map_or(true, |response| is_stale_if_error(response.status()));
        let Some((key, mut stale)) = self.0.filter(|_| has_failed).map(|standby| *standby) else { return result };
        if let Some(cache_status) = &context.config.cache_status {
            cache_status.note_failure(stale.headers_mut(), result.as_ref().ok().map(Reply::status));
        }
        let asked = result.ok().and_then(|response| retry_after(response.headers(), SystemTime::now()));
        context.engine.pause_refreshes(&key, asked.unwrap_or_default());
        Ok(stale)
    }
}

/// A cached response for a request.
pub(crate) enum CacheLookup {
    Usable(StoredResponse, Source),
    /// A stale response that only replaces an error or a queue, whichever it was looked up for.
    OnError(StoredResponse, Source),
    /// A response that is cached or in flight does not fulfil the request's `Cache-Control`.
    Refused,
    Nothing,
}

/// Returns whether any fresh response answers a request, as for most. [`lookup`] is a large future, and moving it costs time.
pub(crate) fn accepts_any_fresh_response(
    context: &Context,
    conditions: &RequestConditions,
    headers: &HeaderMap,
) -> bool {
    !conditions.looks_first() && context.config.cache.request_directives(headers) == RequestDirectives::default()
}

/// Answers the request from the cache if possible, or decides how it continues. `base` is the key of its URI.
pub(crate) async fn lookup(
    context: &Context,
    base: Key,
    conditions: &RequestConditions,
    headers: &HeaderMap,
    standby: &mut Standby,
) -> Lookup {
    let directives = context.config.cache.request_directives(headers);
    if conditions.looks_first() {
        if !conditions.has_foreign_range() {
            let found = find(context, &base, headers, &directives, Use::InsteadOfError).await;
            if let Some(response) = from_get(context, (&base, headers), conditions, found, standby) {
                return Lookup::Reply(response);
            }
        }
        if conditions.only_if_cached {
            return Lookup::Reply(not_cached());
        }
        if conditions.has_range() {
            return Lookup::Bypass(BypassReason::Range);
        }
    }
    // The response to a `HEAD` belongs to its URI, and never answers a `GET`.
    let base = if conditions.is_head { base.variant("HEAD") } else { base };
    let buffers_are_full = context.buffers_are_full();
    if buffers_are_full || directives != RequestDirectives::default() {
        match find(context, &base, headers, &directives, Use::InsteadOfQueue).await {
            CacheLookup::Usable(stored, source) => {
                let response = stored_to_response(&context.config, stored, source);
                return Lookup::Reply(not_modified_if_matches(conditions, response));
            }
            CacheLookup::Refused => return Lookup::Bypass(BypassReason::Directive),
            _ if buffers_are_full => return Lookup::Bypass(BypassReason::Overloaded),
            CacheLookup::OnError(..) | CacheLookup::Nothing => {}
        }
    }
    Lookup::Coalesce(base)
}

/// Answers a request that leads no flight for the whole response from the cached one, or keeps that for an error.
///
/// Such a request cannot refresh a stale response, so it asks the inner service, unless that has just failed.
pub(crate) fn from_get(
    context: &Context,
    (base, headers): (&Key, &HeaderMap),
    conditions: &RequestConditions,
    found: CacheLookup,
    standby: &mut Standby,
) -> Option<Reply> {
    let answer = |stored, source| from_cached_get(conditions, stored_to_response(&context.config, stored, source));
    let (stored, source, is_usable) = match found {
        CacheLookup::Usable(stored, source) => (stored, source, true),
        CacheLookup::OnError(stored, source) => (stored, source, false),
        CacheLookup::Refused | CacheLookup::Nothing => return None,
    };
    if is_usable && (source.fresh_age().is_some() || conditions.only_if_cached) {
        return answer(stored, source);
    }

    let key = context.variant_of(base, headers);
    let stale = answer(stored, source)?;
    if context.engine.are_refreshes_paused(&key) {
        return Some(stale);
    }
    standby.0 = Some(Box::new((key, stale)));
    None
}

/// Returns the cached response for a request above a limit, if there is one.
pub(crate) async fn find_response(
    context: &Context,
    base: &Key,
    conditions: &RequestConditions,
    headers: &HeaderMap,
) -> Option<Reply> {
    let directives = context.config.cache.request_directives(headers);
    let (stored, source) = match find(context, base, headers, &directives, Use::InsteadOfQueue).await {
        CacheLookup::Usable(stored, source) => (stored, source),
        // The refusal would be an error.
        CacheLookup::OnError(stored, source) if context.config.limits.options.refuses_late => (stored, source),
        _ => return None,
    };
    Some(not_modified_if_matches(conditions, stored_to_response(&context.config, stored, source)))
}

/// Finds the cached response for a request with these headers.
pub(crate) async fn find(
    context: &Context,
    base: &Key,
    headers: &HeaderMap,
    request: &RequestDirectives,
    usage: Use<'_>,
) -> CacheLookup {
    // A response in flight was requested before this request came.
    let otherwise = if request.no_cache { CacheLookup::Refused } else { CacheLookup::Nothing };
    let found = match find_stored(context, base, headers, usage).await {
        Ok(found) => found.map(|found| (found, false)),
        Err(BackendUnavailable) => find_outage_copy(context, base, headers, usage).map(|found| (found, true)),
    };
    let Some((Hit { value, age, fence, .. }, is_outage_copy)) = found else { return otherwise };

    let source = |stale| Source::stored(age, stale, is_outage_copy);
    match value.freshness().reuse(age, request) {
        Reuse::Fresh if is_refreshed_by(&ancestor_flights(headers, base), fence) => otherwise,
        Reuse::Fresh => CacheLookup::Usable(value, source(false)),
        // A gateway that refreshes its own copy needs a new response.
        Reuse::Stale if ancestor_flights(headers, base) != Ancestors::default() => otherwise,
        Reuse::Stale => CacheLookup::Usable(value, source(true)),
        Reuse::IfError | Reuse::IfValidated => match value.freshness().reuse(age, &RequestDirectives::default()) {
            // A flight would answer with this response.
            Reuse::Fresh | Reuse::Stale => CacheLookup::Refused,
            Reuse::IfError
                if !request.no_cache
                    && !context.shared.refusals.was_gone(&context.variant_of(base, headers), fence) =>
            {
                CacheLookup::OnError(value, source(true))
            }
            Reuse::IfError | Reuse::IfValidated => otherwise,
        },
    }
}

/// The backend has not answered in time.
pub(crate) struct BackendUnavailable;

/// Reads the variant for a request with these headers, within the time limit for the backend.
pub(crate) async fn find_stored(
    context: &Context,
    base: &Key,
    headers: &HeaderMap,
    usage: Use<'_>,
) -> Result<Option<Hit<StoredResponse>>, BackendUnavailable> {
    if let Some((found, _)) = context.engine.local_hit(&context.variant_of(base, headers))
        && found.value.serves(headers)
    {
        return Ok(Some(found));
    }
    if context.engine.is_slow(base) {
        return Err(BackendUnavailable);
    }
    let find = async {
        for _ in 0..MAX_VARIANT_LOOKUPS {
            let key = context.variant_of(base, headers);
            let Some(stored) = context.engine.get_at_any_age(&key).await.map_err(|_| BackendUnavailable)? else {
                break;
            };
            if stored.value.serves(headers) {
                return Ok(for_later_requests(context, stored, usage));
            }
            context.remember_variant(base, &key, &stored.value);
        }
        Ok(None)
    };
    context.engine.within_budget(base, find).await.unwrap_or(Err(BackendUnavailable))
}

fn find_outage_copy(context: &Context, base: &Key, headers: &HeaderMap, usage: Use<'_>) -> Option<Hit<StoredResponse>> {
    let copy = context.engine.outage_copy(&context.variant_of(base, headers))?;
    for_later_requests(context, copy, usage).filter(|copy| copy.value.serves(headers))
}

fn for_later_requests(
    context: &Context,
    stored: StoredValue<StoredResponse>,
    usage: Use<'_>,
) -> Option<Hit<StoredResponse>> {
    let StoredValue { value, stored_at, fence, for_waiters, .. } = stored.judged(context, usage)?;
    (!for_waiters).then(|| Hit { value, age: stored_at.elapsed(), fence, derived_ttl: None })
}
