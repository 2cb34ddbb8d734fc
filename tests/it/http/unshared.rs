//! Responses that must not reach another client: in flight and cached, on one replica and on two.

use axum::{Router, extract::Request, response::Response};
use bytes::Bytes;
use http::StatusCode;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};
use tower_singleflight::{
    BypassReason, Key, Outcome, SingleflightLayer,
    backend::{Backend, Lifetimes, Memory, Record, Tags},
};

use crate::http::support::{
    Calls, URI, app, caching_fleet, get, get_with, header, is_hit, is_joined, is_stale, layer, outcome, secs, send,
    send_all, text,
};

/// Sends the requests to both replicas, first concurrently and then one after the other, and checks each response.
/// `check` receives the index of the request.
async fn check_responses(
    fleet: &[Router; 2],
    requests: impl Fn() -> Vec<Request>,
    check: impl AsyncFn(usize, Response),
) {
    let concurrent = fleet.iter().flat_map(|app| requests().into_iter().map(|request| (app.clone(), request)));
    let count = requests().len();
    for (number, response) in send_all(concurrent).await.into_iter().enumerate() {
        check(number % count, response).await;
    }
    for app in fleet {
        for (index, request) in requests().into_iter().enumerate() {
            check(index, send(app, request).await).await;
        }
    }
}

/// Asserts that each request receives its own response. `echo` returns the response of the handler.
async fn assert_isolated(
    echo: impl Fn(&Request) -> String + Clone + Send + Sync + 'static,
    requests: impl Fn() -> Vec<Request>,
) {
    let expected: Vec<_> = requests().iter().map(&echo).collect();
    let fleet = caching_fleet(&Calls::default(), move |request, _| echo(request));
    check_responses(&fleet, requests, async |index, response| assert_eq!(text(response).await, expected[index])).await;
}

fn echo_header(name: &'static str) -> impl Fn(&Request) -> String + Clone {
    move |request| request.headers().get(name).map_or("none".into(), |value| value.to_str().unwrap().into())
}

#[tokio::test(start_paused = true)]
async fn request_with_a_header_for_the_handler_is_not_shared() {
    for (name, values) in [
        ("authorization", &["alice", "bob"][..]),
        ("cookie", &["alice", "bob"]),
        ("x-forwarded-user", &["alice", "bob"]),
        ("x-original-url", &["/admin"]),
        ("cache-control", &["no-store"]),
        ("accept", &["text/event-stream"]),
        ("upgrade", &["websocket"]),
        ("if-match", &["x"]),
        ("expect", &["x"]),
    ] {
        let requests = || values.iter().map(|value| get_with(URI, name, value)).chain([get(URI)]).collect();
        assert_isolated(echo_header(name), requests).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cached_response_survives_a_failed_refresh() {
    for status in [400, 408, 429, 500] {
        let layer = layer().ttl(secs(5)).stale_while_revalidate(secs(100));
        let app = app(&layer, &Calls::default(), move |_, call| match call {
            2 => Err(StatusCode::from_u16(status).unwrap()),
            call => Ok(format!("call {call}")),
        });
        send(&app, get(URI)).await;
        for _ in 0..2 {
            sleep(secs(7)).await;
            let stale = send(&app, get(URI)).await;
            assert!(is_stale(&stale), "{status}");
            assert_eq!(text(stale).await, "call 1", "{status}");
        }
        sleep(secs(2)).await;
        assert_eq!(text(send(&app, get(URI)).await).await, "call 3", "{status}: the next refresh succeeds");
    }
}

#[tokio::test(start_paused = true)]
async fn response_with_a_private_header_is_not_shared() {
    let headers = [
        ("set-cookie", "session=1"),
        ("cache-control", "private"),
        ("cache-control", "no-store"),
        ("cache-control", "no-cache"),
        ("vary", "*"),
        ("content-type", "text/event-stream"),
    ];
    for (name, value) in headers {
        let fleet = caching_fleet(&Calls::default(), move |_, call| ([(name, value)], format!("call {call}")));
        let requests = || vec![get(URI), get(URI), get(URI)];
        let received = std::sync::Mutex::new(Vec::new());
        check_responses(&fleet, requests, async |_, response| {
            assert!(
                matches!(outcome(&response), Outcome::Led | Outcome::Bypassed(BypassReason::Uncacheable)),
                "{name}: {value}"
            );
            assert_eq!(header(&response, name), Some(value));
            let text = text(response).await;
            received.lock().unwrap().push(text);
        })
        .await;
        let mut received = received.into_inner().unwrap();
        received.sort();
        received.dedup();
        assert_eq!(received.len(), 12, "{name}: {value}");
    }
}

#[tokio::test(start_paused = true)]
async fn response_with_a_private_status_is_not_shared() {
    for status in [401, 403, 407, 206, 304, 302] {
        let calls = Calls::default();
        let fleet = caching_fleet(&calls, move |_, _| StatusCode::from_u16(status).unwrap());
        check_responses(&fleet, || vec![get(URI), get(URI)], async |_, response| assert!(!is_joined(&response))).await;
        assert_eq!(calls.count(), 8, "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_run_at_once_after_a_failure_with_no_store() {
    let calls = Calls::default();
    let [app, _] = caching_fleet(&calls, |_, _| (StatusCode::SERVICE_UNAVAILABLE, [("cache-control", "no-store")]));
    let start = Instant::now();
    send_all((0..50).map(|_| (app.clone(), get(URI)))).await;
    assert_eq!((start.elapsed().as_secs(), calls.count()), (3, 50), "one request, another one, then 48");
}

#[tokio::test(start_paused = true)]
async fn invalid_cached_value_is_a_miss() {
    // A change of the key's layout needs a new version in the first part.
    let path = URI.strip_prefix("http://a.test").unwrap();
    let key = Key::builder("http request 4").part("test").part("http://a.test").part(path).finish();
    let key = key.variant(Sha256::digest("headers\n"));
    let memory = Memory::new();
    let layer = SingleflightLayer::new(memory.clone(), "test").outgoing().ttl(secs(60));
    let app = app(&layer, &Calls::default(), |_, _| "fine");
    assert_eq!(outcome(&send(&app, get(URI)).await), Outcome::Led);
    let valid = memory.get(&key).await.unwrap().expect("the response is stored under this key").payload;

    // Version 0.2 keeps the response of an inner layer under this key.
    let mut foreign = valid.to_vec();
    let depth = foreign.windows(10).position(|name| name == b"sf-depth-0").unwrap();
    foreign[depth + 9] = b'1';

    let invalid: [&[u8]; 7] = [
        &foreign,
        b"",
        b"\x02",
        b"\x01\xff\xff\xff\xff",
        b"\x01\0\0\0\x06\xc8\x01\0\0\xff\xff",
        b"<html>",
        &valid[..valid.len() - 1],
    ];
    let invalid = invalid.into_iter().map(|payload| (Bytes::copy_from_slice(payload), false));
    for (payload, is_valid) in invalid.chain([(valid.clone(), true)]) {
        let lifetimes = Lifetimes { fresh: secs(60), stale: secs(60), keep: secs(120) };
        memory
            .put(&key, Record { lifetimes, cost: secs(1), trace: None, tags: Tags::default(), payload })
            .await
            .unwrap();
        let response = send(&app, get(URI)).await;
        assert_eq!(is_hit(&response), is_valid);
        assert_eq!(text(response).await, "fine");
        assert!(is_hit(&send(&app, get(URI)).await), "the new response has replaced it");
    }
}
