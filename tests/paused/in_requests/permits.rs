//! Dropping a handler does not stop its query, so `max_executions` must still count it.

use std::{convert::Infallible, time::Duration};

use axum::body::Body;
use fakes::Database;
use http::{Request, header::COOKIE};
use tokio::time::{sleep, timeout};
use tower::ServiceExt;
use tower_singleflight::Group;

use super::{HANGS, SECOND, Shop, on_both, page_after};
use crate::rig::{MOMENT, takes};

/// As on a real database, the query runs on if its caller is dropped.
async fn query(database: Database, time: Duration) -> String {
    database.read(time).await.to_string()
}

/// Fails if the time of another route counts, or if the permit stays taken for much longer than the query.
#[tokio::test(start_paused = true)]
async fn dropped_handler_keeps_its_permit_for_the_usual_time_of_its_route() {
    on_both(async |backends| {
        let handler = |page: String, execution| page_after(if page == "fast" { MOMENT } else { 8 * SECOND }, execution);
        let shop = Shop::new(backends, |layer| layer.max_executions(1).ttl(Duration::ZERO), handler);
        shop.request(0, "slow").await;
        for _ in 0..50 {
            shop.request(0, "other/fast").await;
        }

        shop.give_up(0, "slow", SECOND).await;
        assert_eq!(shop.held(), 0);
        takes(7 * SECOND..9 * SECOND, shop.request(0, "other/fast")).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn limit_holds_when_the_clients_of_early_refreshes_leave() {
    on_both(async |backends| {
        let database = Database::default();
        let queried = database.clone();
        let handler = move |_, _| query(queried.clone(), SECOND);
        let shop = Shop::new(backends, |layer| layer.max_executions(1).ttl(4 * SECOND), handler);
        shop.request(0, "a").await;
        while shop.get(0, "a", SECOND / 5).await.unwrap().is_some() {
            sleep(SECOND / 10).await;
        }

        assert_eq!(database.queries(), 2, "a client has left an early refresh");
        shop.request(0, "b").await;
        assert_eq!(database.peak(), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn limit_holds_when_the_clients_of_bypassed_reads_leave() {
    on_both(async |backends| {
        let database = Database::default();
        let queried = database.clone();
        let handler = move |_, _| query(queried.clone(), SECOND);
        let shop = Shop::new(backends, |layer| layer.max_executions(1).limit_bypassed(true), handler);
        for patience in [HANGS, SECOND / 5, HANGS] {
            let request = Request::get("http://shop.test/a").header(COOKIE, "user=1").body(Body::empty()).unwrap();
            drop(timeout(patience, shop.apps[0].clone().oneshot(request)).await);
            assert_eq!(shop.held(), 0);
        }
        assert_eq!((database.queries(), database.peak()), (3, 1));
    })
    .await;
}

/// The first callers leave before any execution has shown the usual time.
#[tokio::test(start_paused = true)]
async fn limit_holds_when_the_callers_of_run_borrowed_leave() {
    on_both(async |[backend, _]| {
        let database = Database::default();
        let group = Group::<String>::new(backend, "values").max_executions(2);
        for id in 0..60_u32 {
            let patience = if id % 10 == 9 { HANGS } else { SECOND / 5 };
            let work = async || Ok::<_, Infallible>(query(database.clone(), SECOND).await);
            drop(timeout(patience, group.run_borrowed(id, work)).await);
        }
        assert_eq!(database.peak(), 2);
        assert!(database.queries() > 12, "{} queries", database.queries());
    })
    .await;
}
