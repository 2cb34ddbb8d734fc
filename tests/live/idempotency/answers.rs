//! The life of a key on two replicas.
//!
//! Repeated on: topologies.

use std::time::Duration;

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
};
use fakes::job::{Job, answers};
use tower::ServiceExt;
use tower_singleflight::{IdempotencyLayer, backend::Redis, idempotency::KeyState};

use crate::support::{LONG, Proxy, Server, fleet::APP, patient, server::acl_without_info};

fn layer(redis: Redis) -> IdempotencyLayer {
    IdempotencyLayer::new(redis, "payments", |head| head.headers.get("x-user").cloned())
        .lease_ttl(LONG)
        .wait_timeout(LONG)
}

async fn replica(server: &Server) -> IdempotencyLayer {
    layer(patient(APP).connect(&server.url()).await.unwrap())
}

/// Starts a request whose handler runs the job. Returns its status and its body.
fn send(layer: &IdempotencyLayer, job: &Job, key: &str, path: &str) -> impl Future<Output = (u16, String)> + use<> {
    let job = job.clone();
    let app = Router::new().fallback(async move || job.run().await.unwrap()).layer(layer.clone());
    let request = Request::post(path).header("x-user", "ada").header("idempotency-key", key);
    let response = tokio::spawn(app.oneshot(request.body(Body::empty()).unwrap()));
    async {
        let (head, body) = answers([response]).await.remove(0).unwrap().into_parts();
        (head.status.as_u16(), String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap())
    }
}

#[tokio::test]
async fn duplicates_and_retries_receive_the_first_response_of_any_size() {
    let server = Server::start();
    let [one, other] = [replica(&server).await, replica(&server).await];
    for (key, size) in [("small", 3), ("large", 500_000)] {
        let job = Job::sized(size);
        let first = send(&one, &job, key, "/");
        job.started(1).await;
        let duplicate = send(&other, &job, key, "/");
        assert_eq!(send(&other.clone().wait_timeout(Duration::ZERO), &job, key, "/").await.0, 409);
        assert_eq!(send(&other, &job, key, "/other").await.0, 422);

        job.release();
        for answer in [first.await, duplicate.await, send(&other, &job, key, "/").await] {
            assert_eq!(answer, (200, job.value(1)));
        }
        assert_eq!(other.handle().state("ada", key).await.unwrap(), KeyState::Completed);
        assert_eq!(job.runs(), 1);
    }
}

#[tokio::test]
async fn exempt_response_frees_its_key() {
    let server = Server::start();
    let job = Job::quick();
    send(&replica(&server).await.exempt(|_| true), &job, "a", "/").await;
    assert_eq!(send(&replica(&server).await, &job, "a", "/other").await, (200, job.value(2)));
}

#[tokio::test]
async fn full_server_stores_the_response_of_a_started_key_only() {
    let server = Server::start_with(&[]);
    let layer = replica(&server).await.wait_timeout(Duration::ZERO);
    let job = Job::held();
    let first = send(&layer, &job, "a", "/");
    job.started(1).await;

    server.run::<()>(&["CONFIG", "SET", "maxmemory", "1"]).await;
    assert_eq!(send(&layer, &job, "a", "/").await.0, 409);
    job.release();
    assert_eq!(first.await, send(&layer, &job, "a", "/").await);
    assert_eq!(send(&layer, &job, "b", "/").await.0, 503);
}

#[tokio::test]
async fn first_request_costs_two_round_trips_and_a_replay_one_with_the_documented_acl() {
    let server = Server::start_with(&[]);
    let acl = acl_without_info();
    server.run::<()>(&acl.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let proxy = Proxy::start(server.port()).await;
    let url = proxy.url().replace("//", "//shop:password@");
    let redis = patient("shop").connect(&url).await.unwrap();
    let layer = layer(redis);
    let job = Job::quick();
    send(&layer, &job, "loads the script", "/").await;

    let before = proxy.commands().len();
    let round_trips = proxy.exchanges();
    send(&layer, &job, "a", "/").await;
    assert_eq!(proxy.commands()[before..], ["EVALSHA", "HMGET", "EVALSHA"]);
    assert_eq!(proxy.exchanges() - round_trips, 2);
    assert_eq!(send(&layer, &job, "a", "/").await, (200, job.value(2)));
    assert_eq!(proxy.commands()[before + 3..], ["EVALSHA", "HMGET"]);
    assert_eq!(proxy.exchanges() - round_trips, 3);
}
