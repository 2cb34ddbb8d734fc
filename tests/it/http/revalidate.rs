//! Caching by the response's headers: TTL, revalidation, and stale responses in place of errors.

use std::{collections::HashSet, time::Duration};

use http::{Request, StatusCode};
use tokio::time::{Instant, advance, sleep};
use tower_singleflight::{BypassReason, HttpCaching, Outcome, SingleflightLayer};

use crate::{
    fleet::Fleet,
    http::{
        origin::{MODIFIED, OriginResult, get, header, is_hit, is_stale, outcome, respond, respond_numbered, text},
        support::secs,
    },
};

/// Fails if the layer guesses a TTL, or if `Age` or `Date` is wrong.
#[tokio::test(start_paused = true)]
async fn response_is_cached_for_its_max_age() {
    let without_lifetime = Fleet::with_http_caching(|_, call| respond_numbered(call, &[("last-modified", MODIFIED)]));
    assert_eq!(without_lifetime.burst().await.len(), 10);
    assert_eq!(without_lifetime.calls.count(), 1, "waiting requests share it");
    assert_eq!(text(without_lifetime.get(1).await).await, "call 2");

    let fleet =
        Fleet::with_http_caching(|_, call| respond_numbered(call, &[("cache-control", "max-age=60"), ("age", "20")]));
    let first = fleet.get(0).await;
    assert_eq!(outcome(&first), Outcome::Led);
    let date = header(&first, "date").unwrap().to_owned();
    sleep(secs(9)).await;
    let hit = fleet.get(1).await;
    // The second that the origin took is part of the age (RFC 9111 §4.2.3).
    assert_eq!((is_hit(&hit), header(&hit, "age"), header(&hit, "date")), (true, Some("30"), Some(&*date)));
    sleep(secs(31)).await;
    assert_eq!(text(fleet.get(0).await).await, "call 2");
}

/// "fwd-status [..] indicates what status code the next-hop server returned in response to the forwarded request" (RFC 9211 §2.3).
#[tokio::test(start_paused = true)]
async fn cache_status_shows_a_revalidation() {
    let origin = |request: &Request<()>, call| match (call, request.headers().get("if-none-match")) {
        (2, Some(_)) => {
            Ok(http::Response::builder().status(304).header("cache-control", "max-age=5").body("".into()).unwrap())
        }
        _ => respond_numbered(call, &[("cache-control", "max-age=5"), ("etag", "\"a\"")]),
    };
    let fleet = Fleet::with_origin(|layer| layer.http_caching(HttpCaching::new()).cache_status(true), origin);
    for expected in ["uri-miss; stored", "stale; fwd-status=304; stored", "stale; stored"] {
        let response = fleet.get(0).await;
        assert_eq!(header(&response, "cache-status"), Some(&*format!("test; fwd={expected}")));
        sleep(secs(6)).await;
    }
}

/// Fails if another client receives a response whose headers do not show that it is for all clients.
#[tokio::test(start_paused = true)]
async fn response_that_declares_nothing_is_sent_only_to_its_client() {
    let origin = |_: &Request<()>, call| respond_numbered(call, &[("etag", "\"a\"")]);
    let default = Fleet::with_http_caching(origin);
    let with_ttl = Fleet::with_origin(|layer| layer.http_caching(HttpCaching::new()).ttl(secs(5)), origin);
    for (fleet, executions) in [(default, 10), (with_ttl, 1)] {
        let mut bodies = HashSet::new();
        for got in fleet.burst().await {
            bodies.insert(text(got).await);
        }
        assert_eq!((bodies.len(), fleet.calls.count()), (executions, executions));
    }
}

/// Fails if `CDN-Cache-Control` is used by default, or if a response that was cached by it cannot be decoded.
#[tokio::test(start_paused = true)]
async fn targeted_header_replaces_cache_control_if_set() {
    let origin = |_: &Request<()>, call| {
        respond_numbered(call, &[("cache-control", "no-store"), ("cdn-cache-control", "max-age=60")])
    };
    let default = Fleet::with_http_caching(origin);
    for call in 1..3 {
        assert_eq!(text(default.get(0).await).await, format!("call {call}"));
    }
    let fleet = Fleet::with_origin(
        |layer| layer.http_caching(HttpCaching::new().targeted_headers(["CDN-Cache-Control"])),
        origin,
    );
    fleet.get(0).await.unwrap();
    let hit = fleet.get(1).await;
    assert_eq!((is_hit(&hit), header(&hit, "cache-control")), (true, Some("no-store")));
}

/// Fails if a private header reaches another client, in flight or from the cache, or if its own client does not receive it.
#[tokio::test(start_paused = true)]
async fn private_header_is_sent_only_to_its_client() {
    let fleet = Fleet::with_http_caching(|_, call| {
        respond_numbered(call, &[("cache-control", "max-age=60, private=\"x-user\""), ("x-user", "ada")])
    });
    let mut burst = fleet.burst().await;
    burst.push(fleet.get(1).await);
    for got in burst {
        let is_own = outcome(&got) == Outcome::Led;
        assert_eq!(header(&got, "x-user"), is_own.then_some("ada"), "{}", outcome(&got));
    }
    assert_eq!(fleet.calls.count(), 1);
}

/// Returns 304 to a request with validators, and a new response to others.
fn revalidating(request: &Request<()>, call: usize) -> OriginResult {
    let headers = [("etag", "\"a\""), ("last-modified", MODIFIED), ("cache-control", "max-age=5")];
    match request.headers().get("if-none-match") {
        Some(tag) => {
            assert_eq!(
                (tag.as_bytes(), request.headers()["if-modified-since"].as_bytes()),
                (&b"\"a\""[..], MODIFIED.as_bytes())
            );
            respond(304, &[("etag", "\"a\""), ("cache-control", "max-age=20"), ("x-new", "1")], "")
        }
        None => respond_numbered(call, &headers),
    }
}

/// Fails if the validators are not sent, if a client receives the 304, if its headers are lost, or if more than one request
/// revalidates.
#[tokio::test(start_paused = true)]
async fn one_revalidation_renews_response_on_all_replicas() {
    let fleet = Fleet::with_http_caching(revalidating);
    fleet.get(0).await.unwrap();
    sleep(secs(7)).await;
    for got in fleet.burst().await {
        assert_eq!((got.as_ref().unwrap().status(), header(&got, "x-new")), (StatusCode::OK, Some("1")));
        assert_eq!(text(got).await, "call 1");
    }
    assert_eq!(fleet.calls.count(), 2);
    sleep(secs(15)).await;
    let hit = fleet.get(1).await;
    assert_eq!((is_hit(&hit), header(&hit, "x-new")), (true, Some("1")));
    assert_eq!(text(hit).await, "call 1");
    // A response with validators is kept for revalidation as long as it was fresh.
    sleep(secs(25)).await;
    assert_eq!(text(fleet.get(1).await).await, "call 3");
}

/// Fails if the handler receives validators without `http_caching`, or does not receive them with it.
#[tokio::test(start_paused = true)]
async fn handler_receives_validators_only_with_http_caching() {
    let default = Fleet::with_origin(|layer| layer.ttl(secs(5)), revalidating);
    let http_caching = Fleet::with_origin(|layer| layer.ttl(secs(5)).http_caching(HttpCaching::new()), revalidating);
    for (fleet, second) in [(default, "call 2"), (http_caching, "call 1")] {
        fleet.get(0).await.unwrap();
        sleep(secs(6)).await;
        assert_eq!(text(fleet.get(1).await).await, second);
        assert_eq!(fleet.calls.count(), 2);
    }
}

/// Fails if the cookie of a 304 reaches another client than the one whose request revalidated.
#[tokio::test(start_paused = true)]
async fn set_cookie_on_304_prevents_sharing() {
    let fleet = Fleet::with_http_caching(|request, call| match request.headers().contains_key("if-none-match") {
        true => respond(304, &[("etag", "\"a\""), ("set-cookie", "id=7")], ""),
        false => respond_numbered(call, &[("etag", "\"a\""), ("cache-control", "max-age=5")]),
    });
    fleet.get(0).await.unwrap();
    sleep(secs(6)).await;
    let burst = fleet.burst().await;
    assert!(burst.iter().all(|got| outcome(got) == Outcome::Led || matches!(outcome(got), Outcome::Bypassed(_))));
    assert!(burst.iter().all(|got| header(got, "set-cookie").is_none() || outcome(got) == Outcome::Led));
}

/// Fails if a request waits for a refresh in the background, or if more than one refreshes.
#[tokio::test(start_paused = true)]
async fn stale_response_is_served_during_one_refresh() {
    let lines = [("cache-control", "max-age=5, stale-while-revalidate=10")];
    let in_background = |layer: SingleflightLayer| layer.http_caching(HttpCaching::new()).scope(|call| call);
    let fleet = Fleet::with_origin(in_background, move |_, call| respond_numbered(call, &lines));
    fleet.get(0).await.unwrap();
    sleep(secs(6)).await;
    let start = Instant::now();
    for got in fleet.burst().await {
        assert!(is_stale(&got));
        assert_eq!(text(got).await, "call 1");
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
    sleep(secs(2)).await;
    assert_eq!(fleet.calls.count(), 2);
    assert_eq!(text(fleet.get(0).await).await, "call 2");
    // More than 10 s after its TTL, it is no longer served.
    sleep(secs(16)).await;
    assert_eq!(text(fleet.get(1).await).await, "call 3");
}

/// Fails if a client receives the error, if the failing origin is called more than once in 10 s, or if the response is served
/// for longer than `stale-if-error`.
#[tokio::test(start_paused = true)]
async fn stale_response_replaces_errors_within_stale_if_error() {
    for failing in [|| Err("gone"), || respond(500, &[], "oops"), || respond(503, &[("cache-control", "no-store")], "")]
    {
        let fleet = Fleet::with_http_caching(move |_, call| match call {
            1 => respond_numbered(call, &[("cache-control", "max-age=5, stale-if-error=60")]),
            _ => failing(),
        });
        fleet.get(0).await.unwrap();
        sleep(secs(6)).await;
        for got in fleet.burst().await {
            assert_eq!(got.as_ref().unwrap().status(), StatusCode::OK, "{}", outcome(&got));
            assert_eq!(text(got).await, "call 1");
        }
        assert_eq!(fleet.calls.count(), 2);
        sleep(secs(5)).await;
        let stale = fleet.get(1).await;
        assert_eq!((is_stale(&stale), header(&stale, "age")), (true, Some("14")), "it has run the refresh");
        sleep(secs(2)).await;
        assert_eq!(fleet.calls.count(), 3, "one request tries again after 10 s");
        sleep(secs(60)).await;
        assert!(fleet.get(1).await.map_or(true, |response| response.status().is_server_error()));
    }
}

/// Fails if a response with `must-revalidate` is served without revalidation, or if an unreachable origin results in another
/// status than 504 (RFC 9111 §5.2.2.2).
#[tokio::test(start_paused = true)]
async fn must_revalidate_results_in_504_if_the_origin_fails() {
    for line in ["must-revalidate", "proxy-revalidate", "s-maxage=50"] {
        let lines = format!("max-age=50, stale-if-error=60, stale-while-revalidate=60, {line}");
        let fleet = Fleet::with_http_caching(move |_, call| match call {
            1 => respond_numbered(call, &[("etag", "\"a\""), ("cache-control", &lines)]),
            _ => Err("gone"),
        });
        fleet.get(0).await.unwrap();
        sleep(secs(51)).await;
        for got in fleet.burst().await {
            assert_eq!(got.unwrap().status(), StatusCode::GATEWAY_TIMEOUT, "{line}");
        }
        // Four more calls for any number of waiting requests, and two of the other replica.
        assert_eq!(fleet.calls.count(), 7, "{line}");
    }
}

/// Fails if clients can force executions by default, or cannot with `request_directives`.
#[tokio::test(start_paused = true)]
async fn request_directives_force_execution_only_if_enabled() {
    let forced: [&[(&str, &str)]; 5] = [
        &[("cache-control", "no-cache")],
        &[("cache-control", "max-age=3")],
        &[("cache-control", "min-fresh=56")],
        &[("pragma", "no-cache")],
        &[("cache-control", "max-age=0")],
    ];
    let origin = |_: &Request<()>, call| respond_numbered(call, &[("cache-control", "max-age=60")]);
    for lines in forced {
        let default = Fleet::with_http_caching(origin);
        let fleet = Fleet::with_origin(|layer| layer.http_caching(HttpCaching::new().request_directives(true)), origin);
        for (fleet, calls) in [(&default, 1), (&fleet, 2)] {
            fleet.get(0).await.unwrap();
            advance(secs(5)).await;
            let got = fleet.send(1, get(lines)).await;
            assert_eq!(outcome(&got) == Outcome::Bypassed(BypassReason::Directive), calls == 2, "{lines:?}");
            assert_eq!(text(got).await, format!("call {calls}"), "{lines:?}");
            // Other clients still receive the cached response.
            let next = fleet.get(0).await;
            assert_eq!((is_hit(&next), &*text(next).await), (true, "call 1"), "{lines:?}");
        }
    }
    let fleet = Fleet::with_origin(|layer| layer.http_caching(HttpCaching::new().request_directives(true)), origin);
    fleet.get(0).await.unwrap();
    advance(secs(5)).await;
    assert!(is_hit(&fleet.send(1, get(&[("cache-control", "max-age=30, min-fresh=30")])).await));
    advance(secs(60)).await;
    assert_eq!(fleet.calls.count(), 1);
}

/// Fails if a client with `max-stale` does not receive a stale response.
#[tokio::test(start_paused = true)]
async fn max_stale_accepts_stale_response() {
    let origin = |_: &Request<()>, call| respond_numbered(call, &[("cache-control", "max-age=5"), ("etag", "\"a\"")]);
    let fleet = Fleet::with_origin(|layer| layer.http_caching(HttpCaching::new().request_directives(true)), origin);
    fleet.get(0).await.unwrap();
    sleep(secs(7)).await;
    assert!(is_stale(&fleet.send(1, get(&[("cache-control", "max-stale=30")])).await));
    assert!(is_stale(&fleet.send(0, get(&[("cache-control", "max-stale, only-if-cached")])).await));
    assert_eq!(text(fleet.send(1, get(&[("cache-control", "max-stale=1")])).await).await, "call 2");
}
