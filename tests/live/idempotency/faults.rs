//! Idempotency keys on a Redis that fails, what they cost on one that works, and the proxy's flag.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{Router, serve::ListenerExt};
use tokio::net::TcpListener;
use tower_singleflight::{backend::Redis, idempotency::KeyState};

use super::{Handler, layer, patient_redis, payment, until_state};
use crate::{
    reverse_proxy::{self, proxy, within},
    support::{
        Proxy, Server,
        calls::LONG,
        fleet::{APP, until},
        server::{documented_acl, free_port},
    },
};

#[tokio::test]
async fn dead_redis_causes_503_in_spite_of_local_caches() {
    let mut server = Server::start();
    let patience = Duration::from_secs(10);
    let redis = Redis::builder(APP).command_timeout(patience).near_cache(1 << 20).outage_cache(LONG, 1 << 20);
    let layer = layer(redis.connect(&server.url()).await.unwrap());
    let handler = Handler::quick();
    assert_eq!(handler.send(&layer, payment("old")).await.status, 201);

    server.kill();
    for key in ["old", "new"] {
        handler.send(&layer, payment(key)).await.assert_problem(503, "store-unavailable");
    }
    assert_eq!(handler.runs(), 1);
}

/// Fails if the marker of a request that has received 503 blocks its retry.
#[tokio::test]
async fn marker_without_a_reply_is_withdrawn() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let unlucky = layer(Redis::connect(&proxy.url(), APP).await.unwrap());
    let other = layer(patient_redis(&server.url()).await);
    let handler = Handler::quick();
    handler.send(&other, payment("loads the script")).await;

    proxy.mute(true);
    handler.send(&unlucky, payment("a")).await.assert_problem(503, "store-unavailable");
    proxy.mute(false);
    assert_eq!(handler.send(&other, payment("a")).await.body, "run 2: 250");
}

#[tokio::test]
async fn response_is_stored_when_redis_is_back() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let cut_off = layer(patient_redis(&proxy.url()).await).lease_ttl(Duration::from_millis(100));
    let other = layer(patient_redis(&server.url()).await);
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

#[tokio::test]
async fn full_redis_refuses_new_keys_and_finishes_started_ones() {
    let server = Server::start_with(&[]);
    let layer = layer(patient_redis(&server.url()).await);
    let handler = Handler::held();
    let first = handler.send(&layer, payment("a"));
    handler.started(1).await;

    let duplicate = super::layer(patient_redis(&server.url()).await).wait_timeout(Duration::ZERO);
    server.run::<()>(&["CONFIG", "SET", "maxmemory", "1"]).await;
    handler.send(&duplicate, payment("a")).await.assert_problem(409, "in-progress");

    handler.release();
    assert_eq!(first.await.replayed(), handler.send(&layer, payment("a")).await);
    handler.send(&layer, payment("b")).await.assert_problem(503, "store-unavailable");
}

/// A replica of 0440891 releases a key and marks it again without touching the field with the second fingerprint.
#[tokio::test]
async fn multipart_fingerprint_of_an_earlier_request_matches_nothing() {
    let server = Server::start_with(&[]);
    let layer = layer(patient_redis(&server.url()).await);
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

    let entries: Vec<String> = server.run(&["KEYS", "*:i"]).await;
    server.run::<()>(&["HSET", &entries[0], "r", "another request"]).await;
    handler.send(&layer, upload("two")).await.assert_problem(422, "key-reused");
}

#[tokio::test]
async fn first_request_costs_two_round_trips_and_a_replay_one_with_the_documented_acl() {
    let server = Server::start_with(&[]);
    let acl = documented_acl("shop");
    server.run::<()>(&acl.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let proxy = Proxy::start(server.port()).await;
    let url = proxy.url().replace("//", "//shop:password@");
    let redis = Redis::builder("shop").budget(LONG).command_timeout(LONG).connect(&url).await.unwrap();
    let layer = layer(redis);
    let handler = Handler::quick();
    handler.send(&layer, payment("loads the script")).await;

    let before = proxy.commands().len();
    handler.send(&layer, payment("a")).await;
    assert_eq!(proxy.commands()[before..], ["EVALSHA"; 2]);
    assert!(handler.send(&layer, payment("a")).await.is_replayed);
    assert_eq!(proxy.commands()[before..], ["EVALSHA"; 3]);

    for name in server.run::<Vec<String>>(&["KEYS", "*:i"]).await {
        assert!((1..=24 * 3600).contains(&server.run::<i64>(&["TTL", &name]).await), "{name}");
    }
}

#[tokio::test]
async fn proxies_send_a_retried_post_upstream_once() {
    within(120, async {
        let server = Server::start();
        let upstream = format!("127.0.0.1:{}", free_port());
        let url = server.url();
        let flags = ["--redis", &url, "--idempotency-scope", "x-user"];
        let proxies = [proxy(&upstream, &flags).await, proxy(&upstream, &flags).await];
        let post = async |index: usize, target: &str, user: &str| {
            let headers = format!("X-User: {user}\r\nIdempotency-Key: {target}\r\nContent-Length: 0\r\n");
            reverse_proxy::send(&proxies[index], reverse_proxy::request("POST", target, &headers)).await
        };
        for index in 0..2 {
            // An upstream that cannot be reached has done nothing, so this leaves the key unused.
            until(502, async || post(index, "/pay", "ada").await.status()).await;
        }

        let runs = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&runs);
        let app = Router::new().fallback(async move |uri: http::Uri| {
            let run = count.fetch_add(1, Ordering::Relaxed) + 1;
            assert_ne!(uri.path(), "/crash", "the upstream closes the connection");
            format!("run {run}")
        });
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        let listener = TcpListener::bind(&upstream).await.unwrap().tap_io(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
        });
        tokio::spawn(async { axum::serve(listener, app).await });

        let (first, second) = tokio::join!(post(0, "/pay", "ada"), post(1, "/pay", "ada"));
        assert_eq!((first.body(), second.body()), ("run 1".into(), "run 1".into()));
        assert_ne!(first.header("idempotent-replayed"), second.header("idempotent-replayed"));
        assert_eq!(post(0, "/pay", "eve").await.body(), "run 2");

        assert_eq!(post(0, "/crash", "ada").await.status(), 502);
        assert!(post(1, "/crash", "ada").await.body().contains("outcome-unknown"));
        assert_eq!(runs.load(Ordering::Relaxed), 3);
        assert_eq!(connections.load(Ordering::Relaxed), 3, "a pooled connection could close just as it is used");
    })
    .await;
}
