//! Conditional requests, ranges, `HEAD` and `only-if-cached`, answered from a shared response.

use axum::{Router, extract::Request};
use http::StatusCode;
use tower_singleflight::{BypassReason, Outcome};

use crate::http::{
    origin::MODIFIED,
    support::{
        Calls, app, caching_fleet, get, get_with, head, header, is_hit, layer, outcome, secs, send, send_all, text,
        texts,
    },
};

const URI: &str = "http://a.test/file";

/// Returns two replicas that respond with ten digits, and with the names of the conditional headers that the handler
/// received.
fn file_server(calls: &Calls) -> [Router; 2] {
    caching_fleet(calls, |request: &Request, _| {
        let conditions = ["if-none-match", "if-modified-since", "range", "if-range"];
        let received: Vec<_> = conditions.into_iter().filter(|name| request.headers().contains_key(*name)).collect();
        let headers = [("etag", "\"a\""), ("last-modified", MODIFIED), ("x-other", "1")];
        (headers, format!("0123456789{}", received.join(",")))
    })
}

/// Fails if a client without a condition receives the 304, or if the handler receives the condition.
#[tokio::test(start_paused = true)]
async fn matching_condition_returns_304_to_its_own_client() {
    for (name, value) in [("if-none-match", "W/\"b\", \"a\""), ("if-none-match", "*"), ("if-modified-since", MODIFIED)]
    {
        let calls = Calls::default();
        let fleet = file_server(&calls);
        // The first round is in flight on both replicas, the second one is cached.
        for _ in 0..2 {
            let requests = fleet
                .iter()
                .flat_map(|app| [get_with(URI, name, value), get(URI)].map(|request| (app.clone(), request)));
            for (number, response) in send_all(requests).await.into_iter().enumerate() {
                if number % 2 == 0 {
                    assert_eq!(response.status(), StatusCode::NOT_MODIFIED, "{name}: {value}");
                    assert_eq!((header(&response, "etag"), header(&response, "x-other")), (Some("\"a\""), None));
                    assert_eq!(text(response).await, "");
                } else {
                    assert_eq!((response.status(), &*text(response).await), (StatusCode::OK, "0123456789"));
                }
            }
        }
        assert_eq!(calls.count(), 1, "{name}: {value}");
    }
}

#[tokio::test(start_paused = true)]
async fn other_condition_returns_the_full_response() {
    let earlier = "Sun, 06 Nov 1994 08:49:36 GMT";
    for (name, value) in [("if-none-match", "\"b\""), ("if-modified-since", earlier), ("if-modified-since", "soon")] {
        let [app, _] = file_server(&Calls::default());
        for _ in 0..2 {
            let response = send(&app, get_with(URI, name, value)).await;
            assert_eq!((response.status(), &*text(response).await), (StatusCode::OK, "0123456789"), "{name}: {value}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn range_is_served_from_the_cached_response() {
    let calls = Calls::default();
    let [app, other] = file_server(&calls);
    let uncached = send(&app, get_with(URI, "range", "bytes=2-4")).await;
    assert_eq!(outcome(&uncached), Outcome::Bypassed(BypassReason::Range));
    assert_eq!(text(uncached).await, "0123456789range", "the handler receives the range");
    send(&app, get(URI)).await;
    let table = [
        ("bytes=2-4", StatusCode::PARTIAL_CONTENT, "234", Some("bytes 2-4/10")),
        ("bytes=-3", StatusCode::PARTIAL_CONTENT, "789", Some("bytes 7-9/10")),
        ("bytes=8-", StatusCode::PARTIAL_CONTENT, "89", Some("bytes 8-9/10")),
        ("bytes=10-", StatusCode::RANGE_NOT_SATISFIABLE, "", Some("bytes */10")),
        ("bytes=x", StatusCode::OK, "0123456789", None),
    ];
    for app in [&app, &other] {
        for (range, status, body, content_range) in table {
            let response = send(app, get_with(URI, "range", range)).await;
            assert_eq!((response.status(), header(&response, "content-range")), (status, content_range), "{range}");
            assert!(is_hit(&response));
            let has_validator = header(&response, "etag").is_some();
            assert_eq!(has_validator, status != StatusCode::RANGE_NOT_SATISFIABLE, "{range}");
            assert_eq!(text(response).await, body, "{range}");
        }
        for (if_range, body) in [("\"a\"", "0"), ("\"b\"", "0123456789")] {
            let mut request = get_with(URI, "range", "bytes=0-0");
            request.headers_mut().insert("if-range", if_range.parse().unwrap());
            assert_eq!(text(send(app, request).await).await, body);
        }
    }
    assert_eq!(calls.count(), 2);
    let several = send(&app, get_with(URI, "range", "bytes=0-1,3-4")).await;
    assert_eq!((outcome(&several), calls.count()), (Outcome::Bypassed(BypassReason::Range), 3));
}

/// Fails if a client receives a part that was cut out of a compressed body. Many clients would decode it, and fail.
#[tokio::test(start_paused = true)]
async fn range_of_a_compressed_response_reaches_the_handler() {
    let [app, _] = caching_fleet(&Calls::default(), |request: &Request, _| {
        let body = if request.headers().contains_key("range") { "part" } else { "whole" };
        ([("content-encoding", "gzip")], body)
    });
    for _ in 0..2 {
        assert_eq!(text(send(&app, get(URI)).await).await, "whole");
    }
    let part = send(&app, get_with(URI, "range", "bytes=0-1")).await;
    assert_eq!((outcome(&part), &*text(part).await), (Outcome::Bypassed(BypassReason::Range), "part"));
}

#[tokio::test(start_paused = true)]
async fn range_bypasses_while_the_full_response_is_in_flight() {
    let calls = Calls::default();
    let [app, _] = file_server(&calls);
    let requests = [get_with(URI, "range", "bytes=2-4"), get(URI), get(URI)];
    let responses = send_all(requests.map(|request| (app.clone(), request))).await;
    assert_eq!(texts(responses).await, ["0123456789range", "0123456789", "0123456789"]);
    assert_eq!(calls.count(), 2);
}

/// Fails if a `GET` is answered with the response to a `HEAD`, which has no body.
#[tokio::test(start_paused = true)]
async fn head_is_answered_from_a_cached_get_but_not_the_reverse() {
    let calls = Calls::default();
    let [app, other] = file_server(&calls);
    assert_eq!(outcome(&send(&app, head(URI)).await), Outcome::Led);
    assert_eq!(text(send(&app, get(URI)).await).await, "0123456789");
    assert_eq!(calls.count(), 2);
    let response = send(&other, head(URI)).await;
    assert!(is_hit(&response));
    assert_eq!((header(&response, "content-length"), header(&response, "etag")), (Some("10"), Some("\"a\"")));
    assert_eq!(text(response).await, "");
}

#[tokio::test(start_paused = true)]
async fn only_if_cached_never_calls_the_handler() {
    let calls = Calls::default();
    let [app, other] = file_server(&calls);
    let request = || get_with(URI, "cache-control", "only-if-cached");
    let response = send(&app, request()).await;
    assert_eq!(
        (response.status(), outcome(&response)),
        (StatusCode::GATEWAY_TIMEOUT, Outcome::Bypassed(BypassReason::OnlyIfCached))
    );
    assert_eq!(calls.count(), 0);
    send(&app, get(URI)).await;
    assert_eq!(text(send(&other, request()).await).await, "0123456789");
    assert_eq!(calls.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn condition_is_ignored_if_the_response_is_not_shared() {
    let headers = [("etag", "\"a\""), ("set-cookie", "a=b")];
    let app = app(&layer().ttl(secs(60)), &Calls::default(), move |_, _| (headers, "private"));
    let response = send(&app, get_with(URI, "if-none-match", "\"a\"")).await;
    assert_eq!((response.status(), header(&response, "set-cookie")), (StatusCode::OK, Some("a=b")));
}
