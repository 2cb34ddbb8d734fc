//! Bursts of requests to several replicas, whose handler is slow, fails, or returns what cannot be shared.

use std::{collections::BTreeSet, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    routing::get,
};
use bytes::Bytes;
use fakes::{Database, job::answers};
use http::{Request, StatusCode, header::CACHE_CONTROL};
use tokio::{task::JoinHandle, time::sleep};
use tower::ServiceExt;
use tower_singleflight::{Limits, Outcome, SingleflightLayer};

use crate::rig::{Endpoint, MOMENT, Server, takes};

const WORK: Duration = Duration::from_millis(1200);

struct Reply {
    status: StatusCode,
    outcome: String,
    /// The number of the execution.
    body: Bytes,
}

/// Returns replicas whose work lasts for three leases, and their database.
async fn apps(server: &Server, replicas: usize) -> (Vec<Router>, Database) {
    let database = Database::default();
    let handler = |status: StatusCode, control: &'static str| {
        let database = database.clone();
        get(move || async move {
            let execution = database.queries();
            database.read(WORK).await;
            (status, [(CACHE_CONTROL, control)], execution.to_string())
        })
    };
    let routes = Router::new()
        .route("/", handler(StatusCode::OK, "public"))
        .route("/private", handler(StatusCode::OK, "private"))
        .route("/failing", handler(StatusCode::INTERNAL_SERVER_ERROR, "public"));

    let mut apps = Vec::new();
    for _ in 0..replicas {
        let layer = SingleflightLayer::new(server.connect().await, "test").limits(Limits::new().lease_ttl(WORK / 3));
        apps.push(routes.clone().layer(layer));
    }
    (apps, database)
}

fn send(app: &Router, path: &str) -> JoinHandle<Reply> {
    let response = app.clone().oneshot(Request::get(path).body(Body::empty()).unwrap());
    tokio::spawn(async {
        let (head, body) = response.await.unwrap().into_parts();
        let outcome = head.extensions.get::<Outcome>().unwrap().to_string();
        Reply { status: head.status, outcome, body: to_bytes(body, usize::MAX).await.unwrap() }
    })
}

/// Sends five requests to each replica, and fails unless they end after about `time`.
async fn burst(apps: &[Router], path: &str, time: Duration) -> Vec<Reply> {
    let requests: Vec<_> = apps.iter().flat_map(|app| (0..5).map(|_| send(app, path))).collect();
    takes(time - MOMENT..time + 2 * MOMENT, answers(requests)).await
}

fn count<const N: usize>(replies: &[Reply], outcomes: [&str; N]) -> [usize; N] {
    outcomes.map(|outcome| replies.iter().filter(|reply| reply.outcome == outcome).count())
}

/// Fails if the lease is not renewed during the work.
#[tokio::test(start_paused = true)]
async fn work_of_three_leases_runs_once() {
    let server = Server::start();
    let (apps, database) = apps(&server, 2).await;
    let replies = burst(&apps, "/", WORK).await;
    assert_eq!(count(&replies, ["led", "joined here", "joined elsewhere"]), [1, 4, 5]);
    assert_eq!(database.queries(), 1);
}

/// Fails if the work starts again, or is late, after the client that started it has left and another one of its replica waits.
#[tokio::test(start_paused = true)]
async fn departure_of_the_leading_client_delays_no_follower() {
    let server = Server::start();
    let (apps, database) = apps(&server, 2).await;
    let leading = send(&apps[0], "/");
    sleep(MOMENT).await;

    let _heir = send(&apps[0], "/");
    let (replies, ()) = tokio::join!(burst(&apps[1..], "/", WORK), async {
        sleep(WORK / 4).await;
        leading.abort();
    });
    assert_eq!((count(&replies, ["joined elsewhere"]), database.queries()), ([5], 1));
}

/// Fails if the requests of one replica stop sharing without Redis, or wait for it.
#[tokio::test(start_paused = true)]
async fn burst_runs_once_per_replica_without_redis() {
    let server = Server::start();
    let (apps, database) = apps(&server, 3).await;
    // A connection that ends right after its start is replaced only after a pause.
    sleep(Duration::from_secs(1)).await;
    server.kill();
    let replies = burst(&apps, "/", WORK).await;
    assert_eq!((count(&replies, ["bypassed: backend unavailable", "joined here"]), database.queries()), ([3, 12], 3));
}

/// A failure can be due to one request or one replica, so several others try. The rest receives their failure.
///
/// Fails if a failure reaches another replica, or if more requests reach the handler.
#[tokio::test(start_paused = true)]
async fn server_error_is_shared_after_several_failures() {
    let server = Server::start();
    let (apps, database) = apps(&server, 4).await;
    let leading = send(&apps[0], "/failing");
    sleep(MOMENT).await;

    let others = burst(&apps, "/failing", 3 * WORK).await;
    let first = leading.await.unwrap();
    assert_eq!((&*first.outcome, first.status), ("led", StatusCode::INTERNAL_SERVER_ERROR));
    assert!(others.iter().all(|reply| reply.status == first.status));
    assert!(others.iter().all(|reply| reply.body != first.body), "the first failure was shared");
    // After the first one, one more request failed, and then two on each replica.
    assert_eq!((count(&others, ["joined here", "joined elsewhere"]), database.queries()), ([11, 0], 10));

    // The failure is not stored.
    assert_eq!(send(&apps[1], "/failing").await.unwrap().outcome, "led");
    assert_eq!(database.queries(), 11);
}

/// The first response turns out to be private, and the second one too. Then all waiting requests run at the same time, and
/// later ones do not wait. One at a time leads, and checks if its response can be shared.
///
/// Fails if waiting requests are released one by one, or if other replicas do not learn that the key is uncacheable.
#[tokio::test(start_paused = true)]
async fn uncacheable_response_delays_only_the_first_burst() {
    let server = Server::start();
    let (apps, database) = apps(&server, 2).await;
    for (time, outcomes) in [(3 * WORK, [3, 7]), (WORK, [1, 9]), (WORK, [1, 9])] {
        let replies = burst(&apps, "/private", time).await;
        assert_eq!(count(&replies, ["led", "bypassed: uncacheable"]), outcomes);
        let bodies: BTreeSet<_> = replies.into_iter().map(|reply| reply.body.to_vec()).collect();
        assert_eq!(bodies.len(), 10, "a response was shared");
        sleep(MOMENT).await;
    }
    assert_eq!(database.queries(), 30);
}
