//! gRPC calls that fail while others wait for them.

use axum::{body::Body, response::Response};
use tokio::time::{Instant, sleep};
use tower_singleflight::{Outcome, backend::Memory};

use crate::{
    grpc::support::{
        METADATA, TRAILERS, burst, code, layer, message, ok, replicas, response, say_hello, send, server, status,
        with_timeout,
    },
    http::support::{Calls, outcome, secs},
};

/// Codes that depend on the state of the server, not on the call. The next call probably fails as well.
const FAILURES: [&str; 8] = ["1", "2", "4", "8", "10", "13", "14", "15"];

/// Returns the executions and the seconds for ten calls, if the first execution has this response and the others succeed.
async fn cost_after(first: fn() -> Response) -> (usize, u64) {
    let calls = Calls::default();
    let replicas = replicas(|layer| layer, &calls, move |_, _, call| if call == 1 { first() } else { ok("hello") });
    let start = Instant::now();
    burst(&replicas, 10, |_| say_hello("ada")).await;
    (calls.count(), start.elapsed().as_secs())
}

/// Fails if a failure is shared, or if it releases all waiting calls: it may be due to the metadata of one call.
#[tokio::test(start_paused = true)]
async fn failure_is_returned_only_to_its_own_caller() {
    assert_eq!(cost_after(|| status("14")).await, (2, 2), "unavailable: one call tries again");
    assert_eq!(cost_after(|| status("4")).await, (2, 2), "the server's deadline");
    assert_eq!(cost_after(|| response(&METADATA, message("x"), &[])).await, (2, 2), "without trailers");
    assert_eq!(cost_after(|| response(&METADATA, message("xy").slice(..6), &TRAILERS)).await, (2, 2), "half a message");
    assert_eq!(cost_after(|| status("5")).await, (2, 2), "not found");
    assert_eq!(cost_after(|| status("0")).await, (2, 2), "success without a message");
    assert_eq!(cost_after(|| status("7")).await, (2, 2), "permission denied");
}

/// Fails if the waiting calls run one after the other although each one fails.
#[tokio::test(start_paused = true)]
async fn waiting_calls_run_together_if_all_fail() {
    let answers = FAILURES.map(Some).into_iter().chain([None]);
    for answer in answers {
        let calls = Calls::default();
        let replicas = replicas(
            |layer| layer,
            &calls,
            move |_, _, _| answer.map_or_else(|| response(&METADATA, message("x"), &[]), status),
        );
        let start = Instant::now();
        burst(&replicas, 20, |_| say_hello("ada")).await;
        assert!(start.elapsed() <= secs(3), "{answer:?}: {:?}", start.elapsed());
        assert_eq!(calls.count(), 20, "each call has its own response");
    }
}

/// Fails if callers receive `DEADLINE_EXCEEDED` instead of the server's status.
#[tokio::test(start_paused = true)]
async fn callers_with_deadline_receive_the_failure() {
    let calls = Calls::default();
    let replicas = replicas(|layer| layer, &calls, |_, _, _| status("14"));
    for response in burst(&replicas, 10, |_| with_timeout("5S")).await {
        assert_eq!(code(&response), "14");
    }
}

/// Fails if calls wait for each other again after an `UNAUTHENTICATED`.
#[tokio::test(start_paused = true)]
async fn unauthenticated_calls_do_not_wait_again() {
    let calls = Calls::default();
    let replicas = replicas(|layer| layer, &calls, |_, _, _| status("16"));
    // A second call confirms the first one.
    for seconds in [3, 1] {
        let start = Instant::now();
        burst(&replicas, 10, |_| say_hello("ada")).await;
        assert_eq!(start.elapsed(), secs(seconds));
    }
}

/// Fails if a `NOT_FOUND` makes later calls bypass.
#[tokio::test(start_paused = true)]
async fn not_found_does_not_stop_coalescing() {
    let calls = Calls::default();
    let replicas = replicas(|layer| layer, &calls, |_, _, call| if call == 1 { status("5") } else { ok("a") });
    send(&replicas[0], say_hello("ada")).await;
    burst(&replicas, 10, |_| say_hello("ada")).await;
    assert_eq!(calls.count(), 2);
}

/// Fails if a stale response is served after two statuses such as `NOT_FOUND`, or if a failure of the server evicts it.
#[tokio::test(start_paused = true)]
async fn stale_response_is_evicted_by_status_about_the_call() {
    let about_the_call = ["3", "5", "6", "7", "9", "11", "12", "16"].map(|code| (code, true));
    for (refreshed, is_evicted) in about_the_call.into_iter().chain(FAILURES.map(|code| (code, false))) {
        let calls = Calls::default();
        let layer = layer(&Memory::new()).ttl(secs(2)).stale_while_revalidate(secs(600));
        let app = server(&layer, &calls, move |_, _, call| if call == 1 { ok("secret") } else { status(refreshed) });
        send(&app, say_hello("ada")).await;
        sleep(secs(3)).await;
        for _ in 0..2 {
            assert!(matches!(outcome(&send(&app, say_hello("ada")).await), Outcome::Stale { .. }));
            sleep(secs(2)).await;
        }
        let next = send(&app, say_hello("ada")).await;
        assert_eq!(!matches!(outcome(&next), Outcome::Stale { .. }), is_evicted, "{refreshed}: {}", outcome(&next));
        if is_evicted {
            assert_eq!(code(&next), refreshed);
        }
    }
}

/// Fails if `Set-Cookie` or `Cache-Control` prevents sharing only in the headers. Metadata can be in either place.
#[tokio::test(start_paused = true)]
async fn trailers_prevent_sharing_like_headers() {
    for unshareable in [("set-cookie", "sid=1"), ("cache-control", "private"), ("cache-control", "no-store")] {
        for in_headers in [true, false] {
            let (mut head, mut last) = (METADATA.to_vec(), TRAILERS.to_vec());
            if in_headers { &mut head } else { &mut last }.push(unshareable);
            let calls = Calls::default();
            let replicas =
                replicas(|layer| layer.ttl(secs(60)), &calls, move |_, _, _| response(&head, message("a"), &last));
            burst(&replicas, 4, |_| say_hello("ada")).await;
            assert_eq!(calls.count(), 4, "{unshareable:?} in the headers: {in_headers}");
        }
    }
}

/// Fails if the error page of a proxy is shared, or delays the other calls more than once.
#[tokio::test(start_paused = true)]
async fn error_page_of_proxy_is_not_shared() {
    for status in [204, 302, 401, 403, 404, 429, 500, 502, 503, 504] {
        let page = move || {
            let page = Response::builder().status(status).header("content-type", "text/html");
            page.body(Body::from("<html>")).unwrap()
        };
        let calls = Calls::default();
        let replicas =
            replicas(|layer| layer.ttl(secs(60)), &calls, move |_, _, call| if call == 1 { page() } else { ok("a") });
        let start = Instant::now();
        let responses = burst(&replicas, 6, |_| say_hello("ada")).await;
        assert_eq!(start.elapsed(), secs(2), "{status}");
        assert_eq!(responses.iter().filter(|response| response.status() == 200).count(), 5, "{status}");
    }
}
