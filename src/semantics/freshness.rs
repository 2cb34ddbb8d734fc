//! The freshness of a response (RFC 9111 §3, §4.2; RFC 5861).
//!
//! These are the rules for any shared cache. [`shareable`](super::shareable) and [`vary`](super::vary) contain the
//! other conditions for reusing a response.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use http::{
    HeaderMap, HeaderName, Method,
    header::{AGE, DATE, EXPIRES, LAST_MODIFIED},
    response::Parts,
};

use super::{
    cache_control::{RequestDirectives, ResponseDirectives, Scope},
    directives::delta_seconds,
    headers::{is_token, must_not_copy},
    status::is_understood,
    validators::{date_header, has_validator},
};

/// The reason why a shared cache must not store a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotStorable {
    /// The method is neither GET nor HEAD.
    Method,
    /// The status is not final, describes a part, or must be understood and is not.
    Status,
    /// The request or the response contains `no-store`.
    NoStore,
    /// The response is for one user.
    Private,
    /// The request contains credentials, and the response does not allow sharing.
    Authorization,
    /// Neither the status nor a header makes the response cacheable.
    NotCacheable,
    /// Every reuse would need a validation.
    NoCache,
}

/// The limits that the operator of the cache sets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreshnessLimits {
    /// The longest time for which a response is fresh after it was received.
    pub(crate) max_fresh: Duration,
    /// The longest time for which a stale response is used.
    pub(crate) max_stale: Duration,
}

/// The request that a response answers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestInfo<'a> {
    pub(crate) method: &'a Method,
    pub(crate) headers: &'a HeaderMap,
    /// The request identifies a user, for example with `Authorization`.
    pub(crate) has_credentials: bool,
}

/// The time at which a response was received.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseTime {
    /// The wall clock when the headers were received.
    pub(crate) received_at: SystemTime,
    /// The time since the request was sent.
    pub(crate) delay: Duration,
}

/// The times for which a response can be reused. They count from the moment when it was received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Freshness {
    /// Waiting requests may receive the response. Otherwise it would need a validation for each of them.
    pub(crate) for_waiters: bool,
    /// The age of the response when it was received.
    pub(crate) age: Duration,
    /// The age at which the response becomes stale.
    pub(crate) lifetime: Duration,
    /// The time after `lifetime` in which the stale response is used while one request refreshes it.
    pub(crate) stale_while_revalidate: Duration,
    /// The time after `lifetime` in which the stale response replaces an error.
    pub(crate) stale_if_error: Duration,
    /// The response must not be used when it is stale, even if the client accepts that.
    pub(crate) never_stale: bool,
    /// The inner service must confirm the response for each request, also for a waiting one.
    pub(crate) is_always_validated: bool,
    /// The response has a validator, so that a stale copy is still useful.
    pub(crate) has_validator: bool,
    /// Headers that other clients must not receive.
    pub(crate) excluded_headers: Vec<HeaderName>,
}

/// The way in which a stored response may answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reuse {
    Fresh,
    /// The response is stale, and another request must refresh it.
    Stale,
    /// Only if the inner service fails.
    IfError,
    /// Only if the inner service confirms the response.
    IfValidated,
}

impl Freshness {
    /// Returns the freshness of a response, or the reason why a shared cache must not store it.
    pub(crate) fn of(
        request: RequestInfo<'_>,
        response: &Parts,
        directives: &ResponseDirectives,
        limits: FreshnessLimits,
        time: ResponseTime,
    ) -> Result<Self, NotStorable> {
        check_storable(request, response, directives)?;

        let age = initial_age(response, time);
        let explicit_lifetime = explicit_lifetime(response, directives, time.received_at);
        // "A cache MAY assign a heuristic expiration time when an explicit time is not specified" (§4.2.2). That is
        // up to the caller: here the response answers waiting requests, and is then stale.
        let lifetime = explicit_lifetime.unwrap_or_default().min(age.saturating_add(limits.max_fresh));
        let never_stale = directives.never_stale();
        let stale_window = |window: Option<Duration>| match window {
            Some(window) if !never_stale => window.min(limits.max_stale),
            _ => Duration::ZERO,
        };
        let stale_while_revalidate = stale_window(directives.stale_while_revalidate);
        // `max_fresh` only limits how long the response is stored, and does not keep it from waiting requests.
        // Nor does the duration of the request: each of them would wait as long for a response that is just as old.
        let is_expired = explicit_lifetime.is_some_and(|lifetime| lifetime <= age.saturating_sub(time.delay));
        Ok(Self {
            for_waiters: !is_expired || age.saturating_sub(lifetime) < stale_while_revalidate,
            age,
            lifetime,
            stale_while_revalidate,
            stale_if_error: stale_window(directives.stale_if_error),
            never_stale,
            is_always_validated: false,
            has_validator: has_validator(&response.headers),
            excluded_headers: directives.excluded_headers().cloned().collect(),
        })
    }

    /// Returns the freshness of a response that may be stored, but needs a validation for each use: it has `no-cache`, or has expired.
    pub(crate) fn always_validated(
        request: RequestInfo<'_>,
        response: &Parts,
        directives: &ResponseDirectives,
        time: ResponseTime,
    ) -> Option<Self> {
        let limits = FreshnessLimits { max_fresh: Duration::ZERO, max_stale: Duration::ZERO };
        let freshness = Self::of(request, response, &directives.after_validation(), limits, time).ok()?;
        let is_no_cache = directives.no_cache == Scope::WholeResponse;
        let never_stale = freshness.never_stale || is_no_cache;
        let needs_validation = is_no_cache || !freshness.for_waiters;
        (needs_validation && freshness.has_validator).then_some(Self {
            is_always_validated: true,
            never_stale,
            ..freshness
        })
    }

    /// Returns how long the response is fresh.
    pub(crate) fn fresh_for(&self) -> Duration {
        self.lifetime.saturating_sub(self.age)
    }

    /// Returns how long the response is then used stale while one request refreshes it.
    pub(crate) fn stale_for(&self) -> Duration {
        self.remaining(self.stale_while_revalidate)
    }

    /// Returns how long the response then replaces an error.
    pub(crate) fn stale_if_error_for(&self) -> Duration {
        self.remaining(self.stale_if_error)
    }

    /// Returns the rest of a window after `lifetime`, for a response that can already be stale when it is received.
    fn remaining(&self, window: Duration) -> Duration {
        self.lifetime.saturating_add(window).saturating_sub(self.age.max(self.lifetime))
    }

    /// Makes the response fresh for `ttl` at most, and never uses it when it is stale.
    pub(crate) fn limited_to(self, ttl: Duration) -> Self {
        let lifetime = self.lifetime.min(self.age.saturating_add(ttl));
        Self { lifetime, stale_while_revalidate: Duration::ZERO, stale_if_error: Duration::ZERO, ..self }
    }

    /// Makes the response fresh for `fresh` at most, and stale for `stale` after that.
    pub(crate) fn shortened_to(self, fresh: Duration, stale: Duration) -> Self {
        let lifetime = self.lifetime.min(self.age.saturating_add(fresh));
        let stale_while_revalidate =
            self.stale_while_revalidate.min(self.age.saturating_sub(lifetime).saturating_add(stale));
        Self { lifetime, stale_while_revalidate, ..self }
    }

    /// Returns whether the response can replace an error.
    pub(crate) fn is_usable_on_error(&self, time_in_cache: Duration) -> bool {
        time_in_cache < self.fresh_for().saturating_add(self.stale_if_error_for())
    }

    /// Returns how the response may answer a request (§4). A cache that ignores the directives of requests (§5.2.1)
    /// passes [`RequestDirectives::default`].
    pub(crate) fn reuse(&self, time_in_cache: Duration, request: &RequestDirectives) -> Reuse {
        // "current_age = corrected_initial_age + resident_time" (§4.2.3)
        let age = self.age.saturating_add(time_in_cache);
        if self.is_always_validated || request.no_cache || request.max_age.is_some_and(|max_age| age > max_age) {
            return Reuse::IfValidated;
        }
        // "response_is_fresh = (freshness_lifetime > current_age)" (§4.2)
        if self.lifetime > age {
            // "The client wants a response that will still be fresh for at least the specified number of seconds"
            // (§5.2.1.3).
            let min_fresh = request.min_fresh.unwrap_or_default();
            return if self.lifetime >= age.saturating_add(min_fresh) { Reuse::Fresh } else { Reuse::IfValidated };
        }
        // "Unless the max-stale request directive is also present, the client does not wish to receive a stale
        // response" (§5.2.1.1).
        let wants_fresh = request.min_fresh.is_some() || request.max_age.is_some() && request.max_stale.is_none();
        if self.never_stale || wants_fresh {
            return Reuse::IfValidated;
        }
        let staleness = age - self.lifetime;
        let stale_if_error = self.stale_if_error.max(request.stale_if_error.unwrap_or_default());
        match request.max_stale {
            Some(max_stale) if staleness > max_stale => Reuse::IfValidated,
            Some(_) => Reuse::Stale,
            None if staleness < self.stale_while_revalidate => Reuse::Stale,
            None if staleness < stale_if_error => Reuse::IfError,
            None => Reuse::IfValidated,
        }
    }

    /// Returns the headers or trailers that other clients may receive. The `Age` of the response is part of `self`.
    pub(crate) fn shared_headers(&self, headers: &HeaderMap) -> HeaderMap {
        let mut shared = HeaderMap::with_capacity(headers.keys_len());
        let must_not_copy = must_not_copy(headers);
        let excluded = BTreeSet::from_iter(self.excluded_headers.iter().map(HeaderName::as_str));
        // Removing headers from a clone would change the order of the others.
        for (name, line) in headers {
            // A token in the head prevents sharing, but trailers arrive after that decision.
            let is_own = must_not_copy(name) || is_token(name);
            if *name != AGE && !excluded.contains(name.as_str()) && !is_own {
                shared.append(name, line.clone());
            }
        }
        shared
    }
}

/// "A cache MUST NOT store a response to a request unless" (§3) all of these conditions hold.
fn check_storable(
    request: RequestInfo<'_>,
    response: &Parts,
    directives: &ResponseDirectives,
) -> Result<(), NotStorable> {
    // "the request method is understood by the cache"
    if !matches!(*request.method, Method::GET | Method::HEAD) {
        return Err(NotStorable::Method);
    }
    // "the response status code is final"
    // "if the response status code is 206 or 304, or the must-understand cache directive [..] is present: the cache
    // understands the response status code"
    let must_understand = matches!(response.status.as_u16(), 206 | 304) || directives.must_understand;
    if response.status.is_informational() || must_understand && !is_understood(response.status) {
        return Err(NotStorable::Status);
    }
    // "the no-store cache directive is not present in the response". `must-understand` overrides it (§5.2.2.3).
    let no_store = directives.no_store && !directives.must_understand;
    // "A cache MUST NOT store any part of either this request or any response to it" (§5.2.1.5).
    if no_store || RequestDirectives::of(request.headers).no_store {
        return Err(NotStorable::NoStore);
    }
    // "the private response directive is either not present or allows a shared cache to store a modified response"
    if directives.private == Scope::WholeResponse {
        return Err(NotStorable::Private);
    }
    // "the Authorization header field is not present in the request [..] or a response directive is present that
    // explicitly allows shared caching"
    if request.has_credentials && !directives.allows_authorization {
        return Err(NotStorable::Authorization);
    }
    // "the response contains at least one of the following: a public response directive [..]; an Expires header field
    // [..]; a max-age response directive [..]; an s-maxage response directive [..]; a status code that is defined as
    // heuristically cacheable"
    let has_max_age = directives.max_age.is_some() || directives.s_maxage.is_some();
    let is_explicit = directives.public || has_max_age || has_expires(response, directives);
    if !is_explicit && !is_understood(response.status) {
        return Err(NotStorable::NotCacheable);
    }
    // "The response MUST NOT be used to satisfy any other request without forwarding it for validation" (§5.2.2.4).
    // See `Freshness::always_validated`.
    if directives.no_cache == Scope::WholeResponse {
        return Err(NotStorable::NoCache);
    }
    Ok(())
}

/// A cache that uses a targeted header "MUST ignore the Cache-Control and Expires header fields" (RFC 9213 §2.2).
fn has_expires(response: &Parts, directives: &ResponseDirectives) -> bool {
    !directives.is_targeted && response.headers.contains_key(EXPIRES)
}

/// Returns the lifetime that the response declares, "using the first match" (§4.2.1).
pub(crate) fn explicit_lifetime(
    response: &Parts,
    directives: &ResponseDirectives,
    received_at: SystemTime,
) -> Option<Duration> {
    // "If the cache is shared and the s-maxage response directive is present, use its value, or
    // If the max-age response directive is present, use its value, or"
    if let Some(max_age) = directives.s_maxage.or(directives.max_age) {
        return Some(max_age);
    }
    // "If the Expires response header field is present, use its value minus the value of the Date response header
    // field"
    if !has_expires(response, directives) {
        return None;
    }
    let expires_at = date_header(&response.headers, &EXPIRES, received_at);
    let lifetime = expires_at.and_then(|time| time.duration_since(generated_at(response, received_at)).ok());
    // "A cache recipient MUST interpret invalid date formats, especially the value "0", as representing a time in the
    // past" (§5.3). A repeated header is invalid as well.
    Some(lifetime.unwrap_or_default())
}

/// Returns a lifetime for a response that declares none, or `None` if it cannot be estimated (§4.2.2).
pub(crate) fn heuristic_lifetime(
    response: &Parts,
    directives: &ResponseDirectives,
    received_at: SystemTime,
) -> Option<Duration> {
    // "A cache MUST NOT use heuristics to determine freshness when an explicit expiration time is present", "on responses with
    // status codes that are defined as heuristically cacheable" or "marked as explicitly cacheable".
    let allows_heuristics = is_understood(response.status) || directives.public;
    if !allows_heuristics || explicit_lifetime(response, directives, received_at).is_some() {
        return None;
    }
    // "If the response has a Last-Modified header field, caches are encouraged to use a heuristic expiration value that is no more
    // than some fraction of the interval since that time. A typical setting of this fraction might be 10%."
    let modified_at = date_header(&response.headers, &LAST_MODIFIED, received_at)?;
    generated_at(response, received_at).duration_since(modified_at).ok().map(|interval| interval / 10)
}

/// Returns the value of `Date`, "using the time the message was received if it is not present" (§4.2.1).
fn generated_at(response: &Parts, received_at: SystemTime) -> SystemTime {
    date_header(&response.headers, &DATE, received_at).unwrap_or(received_at)
}

/// Returns the age of a response when it is received: "corrected_initial_age" (§4.2.3).
pub(crate) fn initial_age(response: &Parts, time: ResponseTime) -> Duration {
    // "apparent_age = max(0, response_time - date_value)". `Date` has whole seconds. Compared with a finer clock, a new
    // response would look up to a second old, and one with `max-age=1` would be stale at once.
    let since_1970 = time.received_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let received_at = SystemTime::UNIX_EPOCH + Duration::from_secs(since_1970.as_secs());
    let apparent_age = received_at.duration_since(generated_at(response, received_at)).unwrap_or_default();
    // "corrected_age_value = age_value + response_delay"
    let corrected_age = age_value(&response.headers).saturating_add(time.delay);
    // "corrected_initial_age = max(apparent_age, corrected_age_value)"
    apparent_age.max(corrected_age)
}

/// "A cache encountering a message with a list-based Age field value SHOULD use the first member of the field value"
/// (§5.1).
fn age_value(headers: &HeaderMap) -> Duration {
    let first = headers.get(AGE).and_then(|line| line.as_bytes().split(|&byte| byte == b',').next());
    // "If the field value [..] is invalid [..], a cache SHOULD ignore the field."
    first.and_then(|first| delta_seconds(first.trim_ascii())).unwrap_or_default()
}

#[cfg(test)]
mod tests;
