//! Clients of shared bodies: after an error, with a condition, or without reading.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt, channel::Channel};
use tokio::time::sleep;
use tower_singleflight::{Limits, Outcome, SingleflightLayer, backend::Memory};

use crate::http::support::{BodyEnd, Calls, app, get, get_with, millis, outcome, secs, send, slow_body, spawn, text};

const URI: &str = "http://a.test/report";

/// Fails if a new request joins a response whose body has failed.
#[tokio::test(start_paused = true)]
async fn retry_after_broken_body_receives_new_response() {
    let calls = Calls::default();
    let app = app(&SingleflightLayer::new(Memory::new(), "test"), &calls, move |_, call| {
        slow_body(&["a", "b"], if call == 1 { BodyEnd::Error } else { BodyEnd::Complete })
    });
    let leader = spawn(&app, get(URI));
    leader.await.unwrap().into_body().collect().await.unwrap_err();
    assert_eq!(text(send(&app, get(URI)).await).await, "ab");
}

/// Fails if `max_waiters` applies to requests for a cached response.
#[tokio::test(start_paused = true)]
async fn cached_response_is_served_above_max_waiters() {
    let calls = Calls::default();
    let layer = SingleflightLayer::new(Memory::new(), "test")
        .ttl(secs(1))
        .stale_while_revalidate(secs(60))
        .limits(Limits::new().max_waiters(1));
    let app = app(&layer, &calls, |_, _| "b");
    send(&app, get("http://a.test/b")).await;
    sleep(secs(2)).await;
    let _waiting = [(); 2].map(|()| spawn(&app, get("http://a.test/a")));
    sleep(millis(250)).await;
    for _ in 0..2 {
        let response = send(&app, get("http://a.test/b")).await;
        assert!(matches!(outcome(&response), Outcome::Stale { .. }), "{}", outcome(&response));
    }
}

/// Fails if a follower's condition is ignored, or if it ends the recording.
#[tokio::test(start_paused = true)]
async fn streaming_follower_receives_304_for_its_condition() {
    let calls = Calls::default();
    let layer = SingleflightLayer::new(Memory::new(), "test").ttl(secs(60));
    let app = app(&layer, &calls, |_, _| ([("etag", "\"1\"")], slow_body(&["a", "b"], BodyEnd::Complete)));
    let leader = spawn(&app, get(URI));
    let follower = spawn(&app, get_with(URI, "if-none-match", "\"1\""));
    let follower = follower.await.unwrap();
    assert_eq!(follower.status(), StatusCode::NOT_MODIFIED);
    assert_eq!(text(follower).await, "");
    assert_eq!(text(leader.await.unwrap()).await, "ab");
    assert_eq!(calls.count(), 1);
}

/// Fails if followers wait forever for a body whose runtime has shut down.
#[test]
fn streaming_follower_resumes_after_runtime_shutdown() {
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (leader_runtime, follower_runtime) = (runtime(), runtime());
    let calls = Calls::default();
    // The lease is never released, and has to expire.
    let layer =
        SingleflightLayer::new(Memory::new(), "test").limits(Limits::new().lease_ttl(Duration::from_millis(100)));
    let app = app(&layer, &calls, |_, call| {
        if call == 1 { slow_body(&["a"], BodyEnd::Stall) } else { slow_body(&["a", "b"], BodyEnd::Complete) }
    });
    let leader = leader_runtime.block_on({
        let app = app.clone();
        async move { send(&app, get(URI)).await }
    });
    let follower = follower_runtime.block_on(async { send(&app, get(URI)).await });
    assert_eq!(outcome(&follower), Outcome::Joined { elsewhere: false });
    let body = follower_runtime.spawn(text(follower));
    std::thread::spawn(move || leader_runtime.shutdown_background()).join().unwrap();
    let body = follower_runtime.block_on(async { tokio::time::timeout(secs(60), body).await });
    assert_eq!(body.expect("the body ends").unwrap(), "ab");
    drop(leader);
    assert!(
        follower_runtime.block_on(async { tokio::time::timeout(secs(60), send(&app, get(URI))).await }).is_ok(),
        "a new request runs after the lease has expired"
    );
}

/// Data that is subtracted from a total when it is dropped.
struct CountedData(Arc<AtomicUsize>, [u8; 600]);

impl AsRef<[u8]> for CountedData {
    fn as_ref(&self) -> &[u8] {
        &self.1
    }
}

impl Drop for CountedData {
    fn drop(&mut self) {
        self.0.fetch_sub(600, Ordering::Relaxed);
    }
}

/// Fails if clients that do not read use up `max_buffered`, or if more than the read-ahead and one chunk is buffered for each.
#[tokio::test(start_paused = true)]
async fn unread_bodies_do_not_prevent_coalescing() {
    let (calls, alive) = (Calls::default(), Arc::new(AtomicUsize::new(0)));
    let layer = SingleflightLayer::new(Memory::new(), "test").limits(Limits::new().max_body(1000).max_buffered(10_000));
    let app = app(&layer, &calls, {
        let alive = alive.clone();
        move |_, _| {
            let (mut sender, body) = Channel::<Bytes, std::io::Error>::new(1);
            let alive = alive.clone();
            tokio::spawn(async move {
                loop {
                    alive.fetch_add(600, Ordering::Relaxed);
                    let data = Bytes::from_owner(CountedData(alive.clone(), [7; 600]));
                    if sender.send_data(data).await.is_err() {
                        return;
                    }
                    sleep(Duration::from_millis(1)).await;
                }
            });
            Body::new(body)
        }
    });
    let mut unread = Vec::new();
    for client in 0..100 {
        unread.push(send(&app, get(&format!("http://a.test/{client}"))).await);
        sleep(secs(1)).await;
    }
    let alive = alive.load(Ordering::Relaxed);
    // Each handler holds two more pieces that it cannot send yet.
    let buffered = alive - 100 * 1200;
    assert!(buffered <= 100 * ((128 << 10) + 600), "{buffered} bytes are buffered for clients that do not read");
    assert!(unread.iter().all(|response| outcome(response) == Outcome::Led));
}
