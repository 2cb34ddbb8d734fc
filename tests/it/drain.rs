//! A drain that starts just before the last client's write is dropped, as after axum's graceful shutdown.

use std::{convert::Infallible, future::pending, time::Duration};

use axum::{Router, routing::get as on_get};
use tokio::time::{Instant, sleep, timeout};
use tower_singleflight::{Group, SingleflightLayer, backend::Memory, codec::Postcard};

use crate::http::support::{BodyEnd, get, is_hit, millis, request, secs, send, slow_body, text};

/// Starts a drain after 500 ms, and drops `write` 10 ms later. Returns the time at which the drain ends.
async fn leave_during_drain(memory: &Memory, write: impl Future) -> Duration {
    let start = Instant::now();
    let drain = async {
        sleep(millis(500)).await;
        memory.drain(secs(10)).await;
        start.elapsed()
    };
    let (answer, drained) = tokio::join!(timeout(millis(510), write), drain);
    assert!(answer.is_err(), "the write has ended with its client");
    drained
}

#[tokio::test(start_paused = true)]
async fn drain_waits_for_a_write_whose_client_is_leaving() {
    let memory = Memory::new();
    let page =
        on_get(async || "page").put(|| sleep(secs(2))).post(async || slow_body(&["a", "b", "c"], BodyEnd::Complete));
    let app = Router::new().route("/page", page).layer(SingleflightLayer::new(memory.clone(), "test").ttl(secs(60)));

    for method in ["PUT", "POST"] {
        let write = async {
            let response = send(&app, request(method, "/page", &[], ())).await;
            // After the head of a streamed response, the page is cached again.
            send(&app, get("/page")).await;
            text(response).await
        };
        send(&app, get("/page")).await;
        assert!(leave_during_drain(&memory, write).await >= millis(510), "{method}");
        assert!(!is_hit(&send(&app, get("/page")).await), "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn drain_waits_for_a_write_of_a_group_whose_caller_is_leaving() {
    let memory = Memory::new();
    let group = Group::<u8>::with_codec(memory.clone(), "test", Postcard);
    let write = group.write("key", pending::<Result<(), Infallible>>());
    assert_eq!(leave_during_drain(&memory, write).await, millis(510));
}

/// A serverless handler may drain before it responds. Fails if it waits for itself until the limit.
#[tokio::test(start_paused = true)]
async fn drain_within_a_write_ends_soon() {
    let memory = Memory::new();
    let layer = SingleflightLayer::new(memory.clone(), "test");
    let app = Router::new().fallback(async move || memory.drain(secs(10)).await).layer(layer);
    assert!(timeout(millis(300), send(&app, request("PUT", "/page", &[], ()))).await.is_ok());
}
