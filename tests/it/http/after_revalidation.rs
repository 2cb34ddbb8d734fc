//! A cached response after the origin has confirmed it, replaced it, or failed.

use std::{sync::Arc, time::SystemTime};

use http::{Method, Request, StatusCode};
use tokio::time::{Instant, sleep};
use tower_singleflight::{HttpCaching, Identity, Outcome, SingleflightLayer};

use crate::{
    fleet::Fleet,
    http::{
        origin::{
            MODIFIED, URI, get, header, is_hit, is_stale, outcome, replica, request, respond, respond_numbered, text,
        },
        support::secs,
    },
};

/// Fails if the cached response replaces the error, or if the error lets a later client receive the expired response.
#[tokio::test(start_paused = true)]
async fn failed_revalidation_does_not_permit_stale_responses() {
    for cache_control in ["max-age=60, must-revalidate", "max-age=60"] {
        let fleet = Fleet::with_request_directives(move |_, call| match call {
            1 => respond_numbered(call, &[("cache-control", cache_control)]),
            _ => respond(503, &[], "unavailable"),
        });
        fleet.get(0).await.unwrap();
        sleep(secs(10)).await;
        let response = fleet.send(0, get(&[("cache-control", "no-cache")])).await;
        assert_eq!(response.unwrap().status(), StatusCode::SERVICE_UNAVAILABLE, "{cache_control}");
        sleep(secs(51)).await;
        let response = fleet.get(1).await;
        assert!(!is_stale(&response), "{cache_control}: {:?}", outcome(&response));
    }
}

/// Fails if the time in the cache counts twice for the client of the leader.
#[tokio::test(start_paused = true)]
async fn stale_response_that_replaces_an_error_has_its_own_age() {
    let fleet = Fleet::with_http_caching(|_, call| match call {
        1 => respond_numbered(call, &[("cache-control", "max-age=5, stale-if-error=600")]),
        _ => respond(503, &[], "unavailable"),
    });
    fleet.get(0).await.unwrap();
    sleep(secs(60)).await;
    let response = fleet.get(0).await;
    // The first response took 1 s, was cached for 60 s, and the origin failed after another second.
    assert_eq!((is_stale(&response), header(&response, "age")), (true, Some("62")));
}

/// Fails if `ttl` in `Cache-Status` is not the time since the response expired.
#[tokio::test(start_paused = true)]
async fn stale_response_that_replaces_an_error_has_a_negative_ttl() {
    let configure = |layer: SingleflightLayer| layer.ttl(secs(50)).stale_if_error(secs(600)).cache_status(true);
    let fleet =
        Fleet::with_origin(configure, |_, call| if call == 1 { respond_numbered(call, &[]) } else { Err("gone") });
    fleet.get(0).await.unwrap();
    sleep(secs(60)).await;
    let response = fleet.get(0).await;
    assert_eq!(header(&response, "cache-status"), Some("test; fwd=stale; ttl=-11"));
}

/// "A recipient with a clock that receives a response message without a Date header field MUST record the time it was
/// received" (RFC 9110 §6.6.1). Fails if the renewed response keeps the date of the cached one.
#[tokio::test(start_paused = true)]
async fn response_is_renewed_from_now_by_a_304_without_date() {
    let date = httpdate::fmt_http_date(SystemTime::now() - secs(100));
    let fleet = Fleet::with_http_caching(move |request, call| match request.headers().contains_key("if-none-match") {
        true => respond(304, &[("etag", "\"a\""), ("cache-control", "max-age=50")], ""),
        false => respond_numbered(call, &[("etag", "\"a\""), ("cache-control", "max-age=110"), ("date", &*date)]),
    });
    fleet.get(0).await.unwrap();
    sleep(secs(15)).await;
    assert_eq!(text(fleet.get(0).await).await, "call 1");
    let response = fleet.get(1).await;
    assert!(is_hit(&response), "{}", outcome(&response));
}

/// A 304 need not contain `Last-Modified` (RFC 9110 §15.4.5). Fails if such a 304 is treated as one for another
/// response.
#[tokio::test(start_paused = true)]
async fn response_is_renewed_by_a_304_without_validator() {
    let fleet = Fleet::with_http_caching(|request, call| match request.headers().contains_key("if-modified-since") {
        true => respond(304, &[], ""),
        false => respond_numbered(call, &[("last-modified", MODIFIED), ("cache-control", "max-age=5")]),
    });
    fleet.get(0).await.unwrap();
    sleep(secs(6)).await;
    assert_eq!(fleet.get(1).await.unwrap().status(), StatusCode::OK);
}

/// The response to a request with `Authorization` is not shared. Fails if a client with invalid credentials can thereby
/// make the key uncacheable.
#[tokio::test(start_paused = true)]
async fn key_stays_cacheable_after_a_304_that_is_not_shared() {
    let fleet = Fleet::with_origin(
        |layer| layer.http_caching(HttpCaching::new()).identity(Identity::new().rfc9111_authorization()),
        |request, call| match request.headers().contains_key("if-none-match") {
            true => respond(304, &[("etag", "\"a\"")], ""),
            false => respond_numbered(call, &[("etag", "\"a\""), ("cache-control", "max-age=5")]),
        },
    );
    fleet.get(0).await.unwrap();
    sleep(secs(6)).await;
    fleet.send(0, get(&[("authorization", "invalid")])).await.unwrap();
    let response = fleet.get(1).await;
    assert_eq!(outcome(&response), Outcome::Led);
}

/// `no-cache="vary"` and `Connection: vary` remove `Vary` from the cached headers. Fails if all clients then receive the
/// renewed response.
#[tokio::test(start_paused = true)]
async fn renewed_response_still_varies_without_vary() {
    for removes_vary in [("cache-control", "max-age=5, no-cache=\"vary\""), ("connection", "vary")] {
        let fleet = Fleet::with_http_caching(move |request, call| {
            let language = request.headers().get("accept-language").map_or("", |value| value.to_str().unwrap());
            let lines = [("cache-control", "max-age=5"), ("etag", "\"a\""), ("vary", "accept-language"), removes_vary];
            match request.headers().contains_key("if-none-match") {
                true => respond(304, &[("etag", "\"a\""), ("cache-control", "max-age=60")], ""),
                false => respond(200, &lines, format!("{language} {call}")),
            }
        });
        let language = |language| get(&[("accept-language", language)]);
        assert_eq!(text(fleet.send(0, language("de")).await).await, "de 1");
        sleep(secs(6)).await;
        assert_eq!(text(fleet.send(0, language("de")).await).await, "de 1");
        assert_eq!(text(fleet.send(1, language("en")).await).await, "en 3", "{removes_vary:?}");
    }
}

/// "A server MUST NOT send a Content-Length header field in any response with a status code of 1xx or 204" (RFC 9110
/// §8.6).
#[tokio::test(start_paused = true)]
async fn head_from_a_cached_204_has_no_content_length() {
    let fleet = Fleet::with_origin(|layer| layer.ttl(secs(60)), |_, _| respond(204, &[], ""));
    fleet.get(0).await.unwrap();
    let response = fleet.send(0, request(Method::HEAD, URI, &[])).await;
    assert_eq!((outcome(&response) == Outcome::Led, header(&response, "content-length")), (false, None));
}

/// Fails if such a request receives the stale response, and no replica refreshes it.
#[tokio::test(start_paused = true)]
async fn head_or_range_of_a_stale_response_calls_the_origin() {
    for request in [request(Method::HEAD, URI, &[]), get(&[("range", "bytes=0-1")])] {
        let fleet = Fleet::with_http_caching(|_, call| {
            respond_numbered(call, &[("cache-control", "max-age=5, stale-while-revalidate=600")])
        });
        fleet.get(0).await.unwrap();
        sleep(secs(6)).await;
        assert!(!is_stale(&fleet.send(0, request).await));
        assert_eq!(fleet.calls.count(), 2);
    }
}

/// One replica caches a response, and another one with `targeted_headers` renews it. Fails if the renewed response is
/// stored by the settings of the first replica, and is then no hit.
#[tokio::test(start_paused = true)]
async fn response_is_renewed_by_a_targeted_header() {
    let targeted = HttpCaching::new().targeted_headers(["cdn-cache-control"]);
    let origin = |request: &Request<()>, call| match request.headers().contains_key("if-none-match") {
        true => {
            respond(304, &[("etag", "\"a\""), ("cache-control", "no-store"), ("cdn-cache-control", "max-age=60")], "")
        }
        false => respond_numbered(call, &[("etag", "\"a\""), ("cache-control", "max-age=5")]),
    };
    let mut fleet = Fleet::with_http_caching(origin);
    let layer = SingleflightLayer::new(fleet.memory.clone(), "test").http_caching(targeted);
    fleet.apps[1] = replica(&layer, &fleet.calls, Arc::new(origin));
    fleet.get(0).await.unwrap();
    sleep(secs(6)).await;
    fleet.get(1).await.unwrap();
    let response = fleet.get(1).await;
    assert!(is_hit(&response), "{}", outcome(&response));
}

/// Fails if the origin is called for a request that accepts only a cached response.
#[tokio::test(start_paused = true)]
async fn only_if_cached_with_a_cookie_returns_504() {
    let fleet = Fleet::with_origin(|layer| layer, |_, call| respond_numbered(call, &[]));
    let response = fleet.send(0, get(&[("cache-control", "only-if-cached"), ("cookie", "a=b")])).await;
    assert_eq!((response.unwrap().status(), fleet.calls.count()), (StatusCode::GATEWAY_TIMEOUT, 0));
}

/// Fails if the key is not marked as uncacheable: each burst would wait for one response first.
#[tokio::test(start_paused = true)]
async fn key_becomes_uncacheable_when_a_refresh_returns_a_private_response() {
    let fleet = Fleet::with_http_caching(|_, call| match call {
        1 => respond_numbered(call, &[("cache-control", "max-age=5"), ("etag", "\"a\"")]),
        _ => respond_numbered(call, &[("cache-control", "private")]),
    });
    fleet.get(0).await.unwrap();
    sleep(secs(6)).await;
    for rounds in [3, 1] {
        let start = Instant::now();
        fleet.burst().await;
        assert_eq!(start.elapsed(), secs(rounds));
    }
    assert_eq!(fleet.calls.count(), 21);
}
