//! A refresh may take the longer of 60 s and `max_work`.

use std::{convert::Infallible, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    routing::get,
};
use fakes::job::{Job, answers, assert_all, call, callers};
use support::LONG;
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{Limits, SingleflightLayer, backend::Redis};

use crate::rig::{APP, Endpoint, MOMENT, Server, group};

const SECOND: Duration = Duration::from_secs(1);

/// Fails if a refresh is cancelled after 60 s despite a longer `max_work`, after a shorter one, or never.
#[tokio::test(start_paused = true)]
async fn refresh_gets_the_longer_of_a_minute_and_max_work() {
    for kind in ["stale", "early", "outage"] {
        for (max_work, takes, is_stored) in [(70, 65, true), (70, 75, false), (10, 55, true)] {
            let server = Server::start();
            let redis = server.connect_with(Redis::builder(APP).outage_cache(LONG, 1 << 20)).await;
            let (window, age) = if kind == "early" { (Duration::ZERO, 9) } else { (LONG, 11) };
            let group = group(redis).ttl(10 * SECOND).stale_while_revalidate(window).max_work(max_work * SECOND);
            let first = || async {
                sleep(2 * SECOND).await;
                Ok::<_, Infallible>("old".to_owned())
            };
            group.run("key", first).await.unwrap();
            sleep(age * SECOND).await;
            if kind == "outage" {
                server.kill();
            }

            let refresh = Job::held();
            assert_all(&answers(callers(&group, 3, "key", &refresh)).await, "old");
            sleep(takes * SECOND).await;
            refresh.release();
            sleep(MOMENT).await;

            let value = answers([call(&group, "key", &refresh)]).await.remove(0).value;
            assert_eq!(value == "run 1", is_stored, "{kind}: {takes} s of {max_work} s");
        }
    }
}

/// Fails if a layer cancels a refresh after 60 s despite a longer `max_work`.
#[tokio::test(start_paused = true)]
async fn refresh_of_a_layer_gets_max_work() {
    let server = Server::start();
    let job = Job::quick();
    let handler = move || async move {
        sleep(65 * SECOND).await;
        job.run().await
    };
    let layer = SingleflightLayer::new(server.connect().await, "pages").ttl(100 * SECOND).stale_while_revalidate(LONG);
    let app = Router::new().route("/", get(handler)).layer(layer.limits(Limits::new().max_work(600 * SECOND)));

    for (pause, expected) in [(0, "run 1"), (101, "run 1"), (66, "run 2")] {
        sleep(pause * SECOND).await;
        let response = app.clone().oneshot(Request::new(Body::empty())).await.unwrap();
        assert_eq!(to_bytes(response.into_body(), 100).await.unwrap(), expected);
    }
}
