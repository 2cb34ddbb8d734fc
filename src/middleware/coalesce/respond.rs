//! Makes the response for one client from a cached or shared one.

use std::time::{Duration, SystemTime};

use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{AGE, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, DATE, RETRY_AFTER, SET_COOKIE},
    response::Parts,
};

use crate::{
    engine::Source,
    middleware::{
        body::reply_body::{Reply, ReplyBody},
        config::Config,
        limits::Overload,
        outcome::{BypassReason, Outcome},
        request::conditions::RequestConditions,
        response::{
            cache_status::{CACHE_STATUS, CacheStatus, Forwarded},
            semantics::{ResponseSemantics, deadline_headers, grpc_status_headers},
            stored::StoredResponse,
        },
    },
    semantics::{
        conditional::{is_not_modified, not_modified_headers},
        downstream::{keep_storable, limit_lifetime},
        partial::DESCRIBE_CONTENT,
        range::{RangeResponse, select_range},
    },
};

/// Adds the outcome of the request to the response. `fresh` is how long the response is fresh in the cache.
pub(crate) fn add_outcome(head: &mut Parts, outcome: Outcome, fresh: Duration, cache_status: Option<&CacheStatus>) {
    let inner = head.extensions.get();
    // An inner layer may have shared the response, such as one for gRPC.
    if !matches!((outcome, inner), (Outcome::Bypassed(_), Some(inner)) if !matches!(inner, Outcome::Bypassed(_))) {
        head.extensions.insert(outcome);
    }
    if let Some(cache_status) = cache_status {
        cache_status.append(&mut head.headers, outcome, fresh, Forwarded::Missing);
    }
}

/// Returns the response after [`add_outcome`].
pub(crate) fn with_outcome(
    response: Reply,
    outcome: Outcome,
    fresh: Duration,
    cache_status: Option<&CacheStatus>,
) -> Reply {
    let (mut head, body) = response.into_parts();
    add_outcome(&mut head, outcome, fresh, cache_status);
    Response::from_parts(head, body)
}

/// Returns the response for a client whose request did not lead.
pub(crate) fn stored_to_response(config: &Config, stored: StoredResponse, source: Source) -> Reply {
    let fresh = stored.freshness().fresh_for();
    let time_in_cache = match source {
        Source::Hit { age } | Source::Stale { age } | Source::OutageHit { age, .. } => Some(age),
        _ => None,
    };
    let response = replay(config, stored, time_in_cache);
    with_outcome(response, source.into(), fresh, config.cache_status.as_ref())
}

/// Returns a stored response with its `Age`. `time_in_cache` is `None` if the response was made or validated just now.
pub(crate) fn replay(config: &Config, stored: StoredResponse, time_in_cache: Option<Duration>) -> Reply {
    let age = stored.freshness().age.saturating_add(time_in_cache.unwrap_or_default());
    let lifetime = stored.freshness().lifetime;
    let left = stored.is_provisional().then(|| lifetime.saturating_sub(age));
    let (status, headers, body, trailers) = stored.into_parts();

    let mut response = Response::new(ReplyBody::complete(body, trailers));
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    if config.semantics.has_age() {
        match (age.as_secs(), time_in_cache) {
            (0, None) => drop(response.headers_mut().remove(AGE)),
            (age, _) => drop(response.headers_mut().insert(AGE, age_value(age))),
        }
        if age >= lifetime && time_in_cache.is_some() {
            keep_storable(response.headers_mut(), age, SystemTime::now());
        }
    }
    if let Some(left) = left {
        limit_downstream(config, response.headers_mut(), left);
    }
    response
}

/// Tells the caches in front of this one that a response which may lack a write is fresh only for the time that is `left` here.
#[cold]
pub(crate) fn limit_downstream(config: &Config, headers: &mut HeaderMap, left: Duration) {
    if config.semantics.has_age() {
        limit_lifetime(headers, config.cache.targeted_headers(), left, SystemTime::now());
    }
}

/// Returns the value of `Age`. The ages of most hits are cut out of a static text, which saves them two allocations.
fn age_value(seconds: u64) -> HeaderValue {
    const NUMBERS: &str = {
        const DIGITS: [u8; 3000] = {
            let mut digits = [b'0'; 3000];
            let mut number = 0;
            while number < 1000 {
                digits[3 * number] += (number / 100) as u8;
                digits[3 * number + 1] += (number / 10 % 10) as u8;
                digits[3 * number + 2] += (number % 10) as u8;
                number += 1;
            }
            digits
        };
        let Ok(numbers) = str::from_utf8(&DIGITS) else { unreachable!() };
        numbers
    };

    let length = match seconds {
        0..10 => 1,
        10..100 => 2,
        100..1000 => 3,
        _ => return HeaderValue::from(seconds),
    };
    let end = 3 * (seconds as usize + 1);
    HeaderValue::from_static(&NUMBERS[end - length..end])
}

/// Returns 504 for a request that accepts only a cached response (RFC 9111 §5.2.1.7). A response that is made here has no
/// `Cache-Status` (RFC 9211 §2).
pub(crate) fn not_cached() -> Reply {
    refused(BypassReason::OnlyIfCached)
}

/// Returns 504 for a request that must not reach the inner service.
pub(crate) fn refused(reason: BypassReason) -> Reply {
    let mut response = Response::new(ReplyBody::default());
    *response.status_mut() = StatusCode::GATEWAY_TIMEOUT;
    with_outcome(response, Outcome::Bypassed(reason), Duration::ZERO, None)
}

/// Returns 502 for a request that has been sent and has no usable response: one for another range, or none after a cancelled refresh.
pub(crate) fn bad_gateway() -> Reply {
    let mut response = Response::new(ReplyBody::default());
    *response.status_mut() = StatusCode::BAD_GATEWAY;
    response
}

/// Returns the response for a request above a limit, or `None` if it bypasses.
pub(crate) fn overloaded(config: &Config, reason: BypassReason) -> Option<Reply> {
    let Overload::Refuse { retry_after } = config.limits.overload else { return None };
    let mut response = Response::new(ReplyBody::default());
    if let ResponseSemantics::Grpc(_) = config.semantics {
        *response.headers_mut() = grpc_status_headers("14", "too many calls wait, or for too long");
    } else {
        let seconds = retry_after.as_secs().saturating_add(u64::from(retry_after.subsec_nanos() > 0)).max(1);
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    Some(with_outcome(response, Outcome::Bypassed(reason), Duration::ZERO, None))
}

/// Returns the response for a gRPC client whose deadline has passed.
pub(crate) fn deadline_exceeded() -> Reply {
    let mut response = Response::new(ReplyBody::default());
    *response.headers_mut() = deadline_headers();
    with_outcome(response, Outcome::Bypassed(BypassReason::Deadline), Duration::ZERO, None)
}

/// Returns 304 instead of a response that the client has already. A response that is not shared remains as it is.
pub(crate) fn not_modified_if_matches(conditions: &RequestConditions, mut response: Reply) -> Reply {
    let Some(removed) = conditions.removed() else { return response };
    let is_shared = response.body().is_shared();
    if !is_shared || !is_not_modified(removed, response.status(), response.headers(), SystemTime::now()) {
        return response;
    }
    let mut headers = not_modified_headers(response.headers());
    // Only the response to this client's own request has cookies.
    for name in [AGE, CACHE_STATUS, SET_COOKIE] {
        headers.extend(response.headers().get_all(&name).iter().map(|line| (name.clone(), line.clone())));
    }
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    *response.headers_mut() = headers;
    *response.body_mut() = ReplyBody::default();
    response
}

/// Answers a `HEAD`, conditional or `Range` request from the cached response to a `GET`. `None` if only the inner service can
/// answer it.
pub(crate) fn from_cached_get(conditions: &RequestConditions, response: Reply) -> Option<Reply> {
    let response = not_modified_if_matches(conditions, response);
    if response.status() == StatusCode::NOT_MODIFIED {
        Some(response)
    } else if conditions.is_head {
        Some(without_body(response))
    } else if response.status() == StatusCode::OK {
        partial(conditions, response)
    } else {
        Some(response)
    }
}

fn without_body(mut response: Reply) -> Reply {
    if response.status() != StatusCode::NO_CONTENT
        && let Some(length) = response.body().complete_length()
    {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert(length.into());
    }
    *response.body_mut() = ReplyBody::default();
    response
}

/// Returns the requested range of a response. `None` if the request needs the inner service: it has several ranges.
fn partial(conditions: &RequestConditions, mut response: Reply) -> Option<Reply> {
    let (Some(removed), Some(length)) = (conditions.removed(), response.body().complete_length()) else {
        return Some(response);
    };
    let headers = response.headers();
    let (status, range, content_range) = match select_range(removed, headers, length, SystemTime::now()) {
        RangeResponse::Full => return Some(response),
        // Many clients decode the part as if it were a whole body.
        _ if headers.contains_key(CONTENT_ENCODING) => return conditions.only_if_cached.then_some(response),
        // A server may ignore a request for several ranges.
        RangeResponse::Multipart => return conditions.only_if_cached.then_some(response),
        RangeResponse::NotSatisfiable(content_range) => {
            // The lifetime and the validators are those of the whole response.
            let date = headers.get_all(DATE);
            let own = headers.get_all(CACHE_STATUS);
            let lines = date.iter().map(|line| (DATE, line)).chain(own.iter().map(|line| (CACHE_STATUS, line)));
            *response.headers_mut() = lines.map(|(name, line)| (name, line.clone())).collect();
            (StatusCode::RANGE_NOT_SATISFIABLE, 0..0, content_range)
        }
        RangeResponse::Partial(range, content_range) => (StatusCode::PARTIAL_CONTENT, range, content_range),
    };
    for name in &DESCRIBE_CONTENT {
        response.headers_mut().remove(name);
    }
    response.body_mut().keep_range(range.clone());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_RANGE, content_range);
    response.headers_mut().insert(CONTENT_LENGTH, (range.end - range.start).into());
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_written_without_leading_zeros() {
        for seconds in (0..1100).chain([u64::MAX]) {
            assert_eq!(age_value(seconds), seconds.to_string());
        }
    }

    /// Fails if a fraction of a second is dropped, or if `Retry-After` is zero.
    #[test]
    fn retry_after_is_rounded_up() {
        let mut config = Config::new("test", ResponseSemantics::Http);
        assert!(overloaded(&config, BypassReason::Overloaded).is_none());
        for (millis, seconds) in [(0, "1"), (1, "1"), (1000, "1"), (1001, "2"), (30_000, "30")] {
            config.limits.overload = Overload::Refuse { retry_after: Duration::from_millis(millis) };
            let response = overloaded(&config, BypassReason::Overloaded).unwrap();
            assert_eq!((response.status().as_u16(), response.headers()[RETRY_AFTER].to_str().unwrap()), (503, seconds));
        }
        config.limits.overload = Overload::Refuse { retry_after: Duration::MAX };
        assert_eq!(overloaded(&config, BypassReason::Overloaded).unwrap().headers()[RETRY_AFTER], u64::MAX.to_string());
    }
}
