//! Similar requests that must not share a response, as in attacks on caches.
//!
//! Each pair is tested in flight and from the cache, on one replica and on two, and in both orders.

use std::time::Duration;

use axum::{body::Body, extract::Request};
use http::StatusCode;
use tokio::time::{Instant, sleep};
use tower_singleflight::Outcome;

use crate::http::support::{
    Calls, caching_fleet, count_led, fleet, get, get_with, is_hit, is_joined, outcome, secs, send, send_all, spawn,
    text, trusting_vary,
};

const URI: &str = "http://a.test/report";

/// Returns all parts of a request that a handler can read.
fn echo(request: &Request) -> String {
    let length = http_body::Body::size_hint(request.body()).exact();
    let mut headers = request.headers().clone();
    headers.remove("singleflight-fence");
    format!("{} {} {headers:?} {length:?}", request.method(), request.uri())
}

/// Echoes the request. A request with `X-Huge` results in a 400.
fn respond(request: &Request, _: usize) -> (StatusCode, String) {
    let is_huge = request.headers().contains_key("x-huge");
    (if is_huge { StatusCode::BAD_REQUEST } else { StatusCode::OK }, echo(request))
}

/// Returns the time between two requests. The handler takes 1 s.
fn pause(in_flight: bool) -> Duration {
    if in_flight { secs(1) / 2 } else { secs(2) }
}

/// The name of a case, whether each response is cached, and two requests that must not share a response.
type Case = (&'static str, [bool; 2], [fn() -> Request; 2]);

/// Sends the requests in this order to these replicas, and then again with the replicas swapped.
async fn assert_separate((name, cached, requests): &Case, order: [usize; 2], replicas: [usize; 2], in_flight: bool) {
    let case = format!("{name}: {order:?} on {replicas:?}, in flight: {in_flight}");
    let calls = Calls::default();
    let apps = caching_fleet(&calls, respond);
    for round in 0..2 {
        let mut tasks = Vec::new();
        for (turn, at) in order.into_iter().enumerate() {
            tasks.push((at, spawn(&apps[replicas[(turn + round) % 2]], requests[at]())));
            sleep(pause(in_flight)).await;
        }
        for (at, task) in tasks {
            let response = task.await.unwrap();
            assert_eq!(is_hit(&response), round == 1 && cached[at], "{case}: {}", outcome(&response));
            assert_eq!(text(response).await, echo(&requests[at]()), "{case}");
        }
        let uncached = cached.iter().filter(|cached| !**cached).count();
        assert_eq!(calls.count(), 2 + round * uncached, "{case}: round {round}");
    }
}

async fn assert_all_separate<const N: usize>(cases: [Case; N]) {
    for case in &cases {
        for order in [[0, 1], [1, 0]] {
            for replicas in [[0, 0], [0, 1], [1, 0]] {
                for in_flight in [true, false] {
                    assert_separate(case, order, replicas, in_flight).await;
                }
            }
        }
    }
}

/// Fails if the key lacks the authority, decodes the path, sorts the query, ignores its case or escaped control characters, or
/// joins its parts without their lengths.
#[tokio::test(start_paused = true)]
async fn requests_for_different_uris_share_nothing() {
    let cached = [true; 2];
    assert_all_separate([
        ("authority", cached, [|| get("http://a.test/x"), || get("http://b.test/x")]),
        ("host", cached, [|| get_with("/x", "host", "a.test"), || get_with("/x", "host", "b.test")]),
        ("escaped slash", cached, [|| get("http://a.test/a%2Fb"), || get("http://a.test/a/b")]),
        ("order of parameters", cached, [|| get("http://a.test/?x=1&y=2"), || get("http://a.test/?y=2&x=1")]),
        ("slash", cached, [|| get("http://a.test/ab/c"), || get("http://a.test/a/b/c")]),
        ("port", cached, [|| get_with("/x", "host", "a.test:1337"), || get_with("/x", "host", "a.test")]),
        ("case of the host", cached, [|| get("http://A.test/x"), || get("http://a.test/x")]),
        ("authority and path", cached, [|| get("http://ab/c"), || get("http://a/b/c")]),
        ("path and query", cached, [|| get("http://a.test/ab/c?d"), || get("http://a.test/ab/?cd")]),
        ("separator", cached, [|| get("http://a.test/?a=%1E"), || get("http://a.test/?a=%1e")]),
        ("separator and empty value", cached, [|| get("http://a.test/?a=%1E"), || get("http://a.test/?a=")]),
    ])
    .await;
}

/// Fails if the key lacks the headers of proxies, or if a request with a method override or with content is coalesced.
#[tokio::test(start_paused = true)]
async fn forwarding_headers_overrides_and_content_prevent_sharing() {
    let plain = || get(URI);
    assert_all_separate([
        ("forwarded host", [true; 2], [|| get_with(URI, "x-forwarded-host", "evil.test"), plain]),
        (
            "two forwarded hosts",
            [true; 2],
            [|| get_with(URI, "forwarded", "host=a.test"), || get_with(URI, "forwarded", "host=b.test")],
        ),
        ("underscores", [true; 2], [|| get_with(URI, "x_forwarded_host", "evil.test"), plain]),
        ("language with an underscore", [true; 2], [|| get_with(URI, "accept_language", "de"), plain]),
        ("quoted host", [true; 2], [|| get_with(URI, "forwarded", "for=\"x;host=evil.test;y\""), plain]),
        ("rewritten host", [true; 2], [|| get_with(URI, "disguised-host", "evil.test"), plain]),
        ("override with underscores", [false, true], [|| get_with(URI, "x_http_method_override", "DELETE"), plain]),
        ("method override", [false, true], [|| get_with(URI, "x-http-method-override", "DELETE"), plain]),
        ("content", [false, true], [|| Request::get(URI).body(Body::from("abc")).unwrap(), plain]),
    ])
    .await;
}

/// Fails if a 400 is shared or cached.
#[tokio::test(start_paused = true)]
async fn bad_request_does_not_affect_valid_requests() {
    for replicas in [[0, 0], [0, 1]] {
        for (in_flight, huge_first) in [(true, true), (true, false), (false, true), (false, false)] {
            let calls = Calls::default();
            let apps = fleet(|layer| trusting_vary(layer).ttl(secs(60)), &calls, respond);
            let mut requests = [get_with(URI, "x-huge", "..."), get(URI)];
            if !huge_first {
                requests.reverse();
            }
            let mut tasks = Vec::new();
            for (replica, request) in replicas.into_iter().zip(requests) {
                tasks.push(spawn(&apps[replica], request));
                sleep(pause(in_flight)).await;
            }
            let mut statuses = Vec::new();
            for task in tasks {
                statuses.push(task.await.unwrap().status().as_u16());
            }
            // The invalid request may receive the shared 200. The valid one never receives the 400.
            let expected = if huge_first { [400, 200] } else { [200, 200] };
            assert_eq!(statuses, expected, "on {replicas:?}, in flight: {in_flight}");
            assert_eq!(calls.count(), 1 + usize::from(huge_first));
            for app in &apps {
                assert!(is_hit(&send(app, get(URI)).await), "the 200 was cached");
            }
        }
    }
}

/// The name of a first request, the request, the status and body of its response, and the executions for it and a plain `GET`.
type FirstRequest = (&'static str, fn() -> Request, StatusCode, &'static str, usize);

/// Fails if `HEAD` has the key of `GET`, if a `Range` request leads, or if the leader's condition reaches the handler.
#[tokio::test(start_paused = true)]
async fn plain_get_receives_full_response_after_partial_or_conditional_request() {
    let table: [FirstRequest; 5] = [
        ("HEAD", || Request::head(URI).body(Body::empty()).unwrap(), StatusCode::OK, "", 2),
        ("range", || get_with(URI, "range", "bytes=0-1"), StatusCode::PARTIAL_CONTENT, "wh", 2),
        ("if-none-match", || get_with(URI, "if-none-match", "\"a\""), StatusCode::NOT_MODIFIED, "", 1),
        (
            "if-modified-since",
            || get_with(URI, "if-modified-since", "Sun, 06 Nov 1994 08:49:37 GMT"),
            StatusCode::NOT_MODIFIED,
            "",
            1,
        ),
        ("if-match", || get_with(URI, "if-match", "\"b\""), StatusCode::PRECONDITION_FAILED, "", 2),
    ];
    // Evaluates conditions and ranges itself.
    let handler = |request: &Request, _| {
        let headers = [("etag", "\"a\""), ("last-modified", "Sun, 06 Nov 1994 08:49:37 GMT")];
        let has = |name| request.headers().contains_key(name);
        match () {
            () if request.method() == http::Method::HEAD => (StatusCode::OK, headers, ""),
            () if has("if-match") => (StatusCode::PRECONDITION_FAILED, headers, ""),
            () if has("if-none-match") || has("if-modified-since") => (StatusCode::NOT_MODIFIED, headers, ""),
            () if has("range") => (StatusCode::PARTIAL_CONTENT, headers, "wh"),
            () => (StatusCode::OK, headers, "whole"),
        }
    };
    for (name, first, status, body, executions) in table {
        for replica in [0, 1] {
            for in_flight in [true, false] {
                let case = format!("first {name}, GET on {replica}, in flight: {in_flight}");
                let calls = Calls::default();
                let apps = caching_fleet(&calls, handler);
                let first = spawn(&apps[0], first());
                sleep(pause(in_flight)).await;
                let plain = send(&apps[replica], get(URI)).await;
                assert_eq!((plain.status(), &*text(plain).await), (StatusCode::OK, "whole"), "{case}");
                let first = first.await.unwrap();
                assert_eq!((first.status(), &*text(first).await), (status, body), "{case}");
                assert_eq!(calls.count(), executions, "{case}");
                let cached = send(&apps[1 - replica], get(URI)).await;
                assert_eq!((cached.status(), &*text(cached).await), (StatusCode::OK, "whole"), "{case}");
                assert_eq!(calls.count(), executions, "{case}");
            }
        }
    }
}

mod long {
    use super::*;

    /// Fails if a request receives another variant, or if invented variants keep others from the cache.
    #[tokio::test(start_paused = true)]
    async fn thousand_variants_are_cached_and_separate() {
        const VALUES: usize = 1000;
        for replicas in [1, 2] {
            for in_flight in [true, false] {
                let calls = Calls::default();
                let respond = |request: &Request, _| ([("vary", "x-any")], echo(request));
                let apps = fleet(|layer| trusting_vary(layer).ttl(secs(60)), &calls, respond);
                let requests = || (0..VALUES).map(|value| get_with(URI, "x-any", &value.to_string()));
                let expected: Vec<_> = requests().map(|request| echo(&request)).collect();
                let mut burst = requests().enumerate().map(|(at, request)| (apps[at % replicas].clone(), request));
                let start = Instant::now();
                // All while the first one is in flight, or all after it was cached.
                let mut responses = send_all(burst.by_ref().take(if in_flight { 0 } else { 1 })).await;
                responses.extend(send_all(burst).await);
                assert_eq!(start.elapsed(), secs(2), "one reveals `Vary`, then all others run at once");
                assert_eq!(calls.count(), VALUES);
                assert_eq!(count_led(&responses), VALUES, "on {replicas}, in flight: {in_flight}");
                for (response, expected) in responses.into_iter().zip(&expected) {
                    assert_eq!(text(response).await, *expected);
                }
                let hits = send_all(requests().map(|request| (apps[0].clone(), request))).await;
                assert!(hits.iter().all(is_hit));
                for (response, expected) in hits.into_iter().zip(&expected) {
                    assert_eq!(text(response).await, *expected);
                }
            }
        }
    }

    /// Fails if each request or each replica runs the handler.
    #[tokio::test(start_paused = true)]
    async fn ten_thousand_equal_requests_cost_one_execution() {
        for replicas in [1, 2] {
            let calls = Calls::default();
            let apps = caching_fleet(&calls, |_, call| format!("call {call}"));
            let burst = || (0..10_000).map(|at| (apps[at % replicas].clone(), get(URI)));
            let start = Instant::now();
            let responses = send_all(burst()).await;
            assert_eq!((calls.count(), count_led(&responses), start.elapsed().as_secs()), (1, 1, 1), "on {replicas}");
            assert_eq!(responses.iter().filter(|response| is_joined(response)).count(), 9_999);
            let joined_elsewhere = |response: &_| outcome(response) == Outcome::Joined { elsewhere: true };
            assert_eq!(responses.iter().any(joined_elsewhere), replicas == 2);
            let stored = send_all(burst()).await;
            assert!(stored.iter().all(is_hit));
            assert_eq!(calls.count(), 1);
            for response in responses.into_iter().chain(stored) {
                assert_eq!(text(response).await, "call 1");
            }
        }
    }
}
