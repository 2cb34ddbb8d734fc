//! Streamed bodies while their leader or its link to the store fails.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use fakes::faulty_backend::{FaultyBackend, Link};
use http_body_util::{BodyExt, channel::Channel};
use tokio::time::{Instant, sleep};
use tower_singleflight::{Limits, Overload, SingleflightLayer, backend::Memory};

use crate::{
    http::support::{BodyEnd, Calls, URI, app, get, millis, secs, send, send_all, slow_body, text},
    monitoring::Metrics,
};

/// Returns a body with one byte every 10 ms, for 3 s.
fn steady_body() -> Body {
    let (mut sender, body) = Channel::<Bytes>::new(1);
    tokio::spawn(async move {
        for _ in 0..300 {
            let _ = sender.send_data("a".into()).await;
            sleep(millis(10)).await;
        }
    });
    Body::new(body)
}

/// Fails if the second execution starts later than documented, or if the follower's client loses a byte.
#[tokio::test(start_paused = true)]
async fn body_resumes_in_time_after_its_leader_dies_or_hangs() {
    let mut delays = Vec::new();
    for (dies, content_type) in
        [(true, "text/plain"), (true, "text/event-stream"), (false, "text/plain"), (false, "text/event-stream")]
    {
        let mut longest = Duration::ZERO;
        // The follower looks at its stream twice a second.
        for fault_after in [1015, 1265, 1495] {
            let memory = Memory::new();
            let backends = [(); 2].map(|()| FaultyBackend::on(&memory));
            // A watch would keep the replica connected.
            backends[0].state().loses_notices = true;
            let calls = Calls::default();
            let fleet = backends.clone().map(|backend| {
                let layer = SingleflightLayer::new(backend, "test").share_streams(true);
                app(&layer, &calls, move |_, _| ([("content-type", content_type)], steady_body()))
            });
            let responses = send_all(fleet.map(|app| (app, get(URI)))).await;
            let mut readers: Vec<_> = responses.into_iter().map(|response| tokio::spawn(text(response))).collect();

            sleep(millis(fault_after)).await;
            backends[0].state().link = Link::Hung;
            if dies {
                backends[0].state().memory = Memory::new();
                // Unlike `Memory`, Redis does not pass on the stream of a leader without a connection.
                backends[1].state().loses_notices = true;
            }
            let start = Instant::now();
            while calls.count() == 1 && start.elapsed() < secs(20) {
                sleep(millis(1)).await;
            }

            longest = longest.max(start.elapsed());
            assert_eq!(
                (readers.remove(1).await.unwrap(), calls.count()),
                ("a".repeat(300), 2),
                "{content_type}, dies: {dies}"
            );
        }
        delays.push(longest.as_millis().next_multiple_of(100));
    }
    assert_eq!(delays, [2800, 2800, 5500, 10_500]);
}

/// The handler starts 100 ms after the timeout, and takes a second.
///
/// Fails if requests keep asking for the stream until the lease ends, or if each of them runs the handler.
#[tokio::test(start_paused = true)]
async fn wait_timeout_ends_the_wait_for_the_stream_of_a_frozen_leader() {
    let refuse = Overload::Refuse { retry_after: secs(1) };
    for (overload, status, tenths, executions) in [(Overload::Bypass, 200, 16, 2), (refuse, 503, 5, 1)] {
        let memory = Memory::new();
        let backends = [(); 2].map(|()| FaultyBackend::on(&memory));
        let calls = Calls::default();
        let [leader, follower] = backends.clone().map(|backend| {
            let limits = Limits::new().max_body(1).wait_timeout(millis(500)).overload(overload);
            app(&SingleflightLayer::new(backend, "test").limits(limits), &calls, |_, _| steady_body())
        });
        tokio::spawn(text(send(&leader, get(URI)).await));
        sleep(millis(100)).await;
        backends[0].state().link = Link::Hung;

        let start = Instant::now();
        let responses = send_all((0..5).map(|_| (follower.clone(), get(URI)))).await;

        assert_eq!((start.elapsed().as_millis() / 100, calls.count()), (tenths, executions), "{overload:?}");
        assert!(responses.iter().all(|response| response.status() == status), "{overload:?}");
    }
}

/// With the greater limit, the body proves too large after three seconds.
///
/// Fails if such a body stays open for the whole join window, although a write on another replica would go unnoticed, or if its five
/// seconds do not count from its head.
#[tokio::test(start_paused = true)]
async fn body_is_joined_for_five_seconds_without_the_store() {
    for max_body in [1, 7] {
        let backend = FaultyBackend::on(&Memory::new());
        backend.state().link = Link::FailsAfter(Duration::ZERO);
        let calls = Calls::default();
        let layer = SingleflightLayer::new(backend, "test").limits(Limits::new().max_body(max_body));
        let app = app(&layer, &calls, |_, _| slow_body(&["aa"; 20], BodyEnd::Complete));
        tokio::spawn(text(send(&app, get(URI)).await));

        for (pause, executions) in [(4990, 1), (20, 2)] {
            sleep(millis(pause)).await;
            tokio::spawn(text(send(&app, get(URI)).await));
            assert_eq!(calls.count(), executions, "with a limit of {max_body}");
        }
    }
}

/// The link carries 100 kB/s, so the body would take 42 s.
///
/// Fails if the follower stays with it, or if the slow link is not counted.
#[tokio::test(start_paused = true)]
async fn follower_leaves_a_slow_link() {
    const LENGTH: usize = 4 << 20;

    let (metrics, _recorder) = Metrics::install();
    let memory = Memory::new();
    let backends = [(); 2].map(|()| FaultyBackend::on(&memory));
    backends[0].state().time_per_byte = Duration::from_micros(10);
    let calls = Calls::default();
    let fleet =
        backends.map(|backend| app(&SingleflightLayer::new(backend, "test"), &calls, |_, _| vec![7_u8; LENGTH]));
    let follower = send_all(fleet.map(|app| (app, get(URI)))).await.remove(1);

    let start = Instant::now();
    let body = follower.into_body().collect().await.unwrap().to_bytes();

    assert_eq!((body.len(), calls.count()), (LENGTH, 2));
    assert!(start.elapsed() <= millis(5500) + secs(1), "the second execution takes a second: {:?}", start.elapsed());
    assert_eq!(metrics.stream_events("slow_path"), 1.0);
}
