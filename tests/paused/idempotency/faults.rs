//! Idempotency keys on a Redis that fails.

use std::time::Duration;

use support::LONG;
use tower_singleflight::{backend::Redis, idempotency::KeyState};

use super::{Handler, layer, payment, until_state};
use crate::rig::{APP, BUDGET, Endpoint, Server, takes};

#[tokio::test(start_paused = true)]
async fn dead_redis_causes_503_in_spite_of_local_caches() {
    let server = Server::start();
    let redis = Redis::builder(APP).near_cache(1 << 20).outage_cache(LONG, 1 << 20);
    let layer = layer(server.connect_with(redis).await);
    let handler = Handler::quick();
    assert_eq!(handler.send(&layer, payment("old")).await.status, 201);

    server.kill();
    for key in ["old", "new"] {
        takes(..=BUDGET, handler.send(&layer, payment(key))).await.assert_problem(503, "store-unavailable");
    }
    assert_eq!(handler.runs(), 1);
}

/// Fails if the marker of a request that has received 503 blocks its retry.
#[tokio::test(start_paused = true)]
async fn marker_without_a_reply_is_withdrawn() {
    let server = Server::start();
    let proxy = server.proxy();
    let unlucky = layer(proxy.connect().await);
    let other = layer(server.connect().await);
    let handler = Handler::quick();
    handler.send(&other, payment("loads the script")).await;

    proxy.mute(true);
    handler.send(&unlucky, payment("a")).await.assert_problem(503, "store-unavailable");
    proxy.mute(false);
    assert_eq!(handler.send(&other, payment("a")).await.body, "run 2: 250");
}

#[tokio::test(start_paused = true)]
async fn response_is_stored_when_redis_is_back() {
    let server = Server::start();
    let proxy = server.proxy();
    let cut_off = layer(proxy.connect().await).lease_ttl(Duration::from_millis(100));
    let other = layer(server.connect().await);
    let handler = Handler::held();
    let first = handler.send(&cut_off, payment("a"));
    handler.started(1).await;

    proxy.refuse(true);
    proxy.cut();
    handler.release();
    let first = first.await;
    handler.send(&other, payment("a")).await.assert_problem(500, "outcome-unknown");

    proxy.refuse(false);
    until_state(&other, "a", KeyState::Completed).await;
    assert_eq!(handler.send(&other, payment("a")).await, first.replayed());
}

#[tokio::test(start_paused = true)]
async fn full_redis_refuses_new_keys_and_finishes_started_ones() {
    let server = Server::start();
    let layer = layer(server.connect().await);
    let handler = Handler::held();
    let first = handler.send(&layer, payment("a"));
    handler.started(1).await;

    let duplicate = super::layer(server.connect().await).wait_timeout(Duration::ZERO);
    server.set_full(true);
    handler.send(&duplicate, payment("a")).await.assert_problem(409, "in-progress");

    handler.release();
    assert_eq!(first.await.replayed(), handler.send(&layer, payment("a")).await);
    handler.send(&layer, payment("b")).await.assert_problem(503, "store-unavailable");
}

/// A stored entry may still have the second fingerprint of a request whose key was released.
#[tokio::test(start_paused = true)]
async fn multipart_fingerprint_of_an_earlier_request_matches_nothing() {
    let server = Server::start();
    let layer = layer(server.connect().await);
    let handler = Handler::quick();
    let upload = |boundary: &str| {
        let mut request = super::request("POST", "/201", "a", format!("--{boundary}\r\n\r\n--{boundary}--"));
        request
            .headers_mut()
            .insert("content-type", format!("multipart/mixed; boundary={boundary}").try_into().unwrap());
        request
    };
    handler.send(&layer, upload("one")).await;
    assert!(handler.send(&layer, upload("two")).await.is_replayed);

    let entry = server.keys().into_iter().find(|name| name.ends_with(":i")).unwrap();
    server.run::<()>(&["HSET", &entry, "r", "another request"]).await;
    handler.send(&layer, upload("two")).await.assert_problem(422, "key-reused");
}

/// Fails if a replay takes a second round trip, or if its response passes through Lua.
#[tokio::test(start_paused = true)]
async fn replay_reads_its_response_beside_the_script() {
    let server = Server::start();
    let proxy = server.proxy();
    let layer = layer(proxy.connect().await);
    let handler = Handler::quick();
    let replay = handler.send(&layer, payment("a")).await.replayed();

    let round_trips = proxy.exchanges();
    assert_eq!(handler.send(&layer, payment("a")).await, replay);
    assert_eq!(proxy.exchanges() - round_trips, 1);

    server.flush_scripts();
    proxy.rewrite_scripts("local reply\nif", "if stored_response then return { MISMATCH } end\nlocal reply\nif");
    assert_eq!(handler.send(&layer, payment("a")).await, replay);
    assert!(proxy.traffic().iter().any(|traffic| traffic.rewritten_scripts > 0));
}

/// Fails if a retry receives the response of another request that has taken over its key between the script and the read.
#[tokio::test(start_paused = true)]
async fn replay_ignores_a_response_that_was_replaced_after_the_script() {
    let server = Server::start();
    let proxy = server.proxy();
    proxy.rewrite_scripts(
        "  return { ENDED, stored_hash }",
        "  redis.call('HSET', entry_key, 'r', 'another request') return { ENDED, stored_hash }",
    );
    let layer = layer(proxy.connect().await);
    let handler = Handler::quick();
    handler.send(&layer, payment("a")).await;

    handler.send(&layer, payment("a")).await.assert_problem(422, "key-reused");
}
