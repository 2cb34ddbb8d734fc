//! Retries that escape the hung work of a group.

use axum::{Router, body::Body, routing::get};
use fakes::Database;
use http::Request;
use tokio::{
    spawn,
    time::{sleep, timeout},
};
use tower::ServiceExt;
use tower_singleflight::{ExecutionLimit, Group, SingleflightLayer};

use super::{HOUR, Loaded, Method, QUICK, SECOND, failure, fleet, query};
use crate::rig::{Endpoint, Server};

async fn hangs_once(database: Database) -> Loaded {
    query(&database, if database.queries() == 0 { HOUR } else { QUICK }).await
}

/// Returns how many attempts time out, up to ten.
async fn timeouts<F: Future>(attempt: impl Fn(usize) -> F) -> usize {
    let mut count = 0;
    while count < 10 && timeout(SECOND, attempt(count)).await.is_err() {
        count += 1;
    }
    count
}

/// Fails if a retry waits for hung work despite `hedge`, or if work runs twice without it.
#[tokio::test(start_paused = true)]
async fn retry_escapes_only_with_the_setting() {
    for method in [Method::Run, Method::SharingErrors, Method::Many] {
        for (hedges, step, expected) in [(true, 0, (1, 2)), (true, 1, (1, 2)), (false, 1, (10, 1))] {
            let server = Server::start();
            let groups = fleet(&server, |group| group.hedge(hedges)).await;
            let database = Database::default();
            let count = timeouts(|n| method.call(&groups[n * step % 3], hangs_once(database.clone()))).await;
            assert_eq!((count, database.queries()), expected, "{method:?} {step}");
        }
    }
}

/// Fails if a batch stays stuck on some of its ids, or sends a query for each.
#[tokio::test(start_paused = true)]
async fn retried_batch_escapes_with_two_queries() {
    for step in [0, 1] {
        let server = Server::start();
        let groups = fleet(&server, |group| group.hedge(true)).await;
        let database = Database::default();
        let attempt = |n: usize| {
            let database = database.clone();
            groups[n * step % 3].run_many(0..50_u32, move |ids| {
                let row = hangs_once(database.clone());
                async { row.await.map(|row| ids.into_iter().map(move |id| (id, row))) }
            })
        };
        assert_eq!(timeouts(attempt).await, 1);
        assert!(database.queries() <= 3, "{}", database.queries());
    }
}

/// Fails if a job runs twice.
#[tokio::test(start_paused = true)]
async fn job_has_no_hedge() {
    let server = Server::start();
    let groups = fleet(&server, |group| group.hedge(true)).await;
    let database = Database::default();
    let attempt = |n: usize| {
        let job = hangs_once(database.clone());
        groups[n % 3].run_strict(7, || job)
    };
    assert_eq!((timeouts(attempt).await, database.queries()), (10, 1));
}

/// Fails if the hedge of a layer joins the hung query of its first execution, which never leaves.
#[tokio::test(start_paused = true)]
async fn hedge_of_a_layer_counts_as_a_retry() {
    for (method, step) in Method::ALL.into_iter().flat_map(|method| [(method, 0), (method, 1)]) {
        let server = Server::start();
        let database = Database::default();
        let mut apps: Vec<Router> = Vec::new();
        for _ in 0..2 {
            let redis = server.connect().await;
            let limit = || ExecutionLimit::named("database", 8);
            let [outer, inner] =
                ["outer", "inner"].map(|name| Group::new(redis.clone(), name).hedge(true).max_executions(limit()));
            let database = database.clone();
            let handler = async move || {
                // The flights of the groups are too young for a hedge of their own accord.
                sleep(if database.queries() == 0 { SECOND / 2 } else { QUICK }).await;
                method.call(&outer, method.call(&inner, hangs_once(database))).await.unwrap().to_string()
            };
            apps.push(
                Router::new()
                    .route("/", get(handler))
                    .layer(SingleflightLayer::new(redis, "pages").max_executions(limit())),
            );
        }

        let count = timeouts(|n| apps[n * step % 2].clone().oneshot(Request::new(Body::empty()))).await;
        assert_eq!((count, database.queries()), (1, 2), "{method:?} {step}");
    }
}

/// Fails if the error of a hedge leaves the first caller without any result.
#[tokio::test(start_paused = true)]
async fn first_caller_keeps_its_own_result_if_the_hedge_fails() {
    for method in Method::ALL {
        let server = Server::start();
        let [group, ..] = fleet(&server, |group| group.hedge(true)).await;
        let database = Database::default();
        let first = spawn(method.call(&group, query(&database, 100 * SECOND)));
        sleep(QUICK).await;

        assert_eq!(timeouts(|_| method.call(&group, failure(&database))).await, 1);
        assert_eq!(first.await.unwrap(), Ok(0), "{method:?}");
    }
}
