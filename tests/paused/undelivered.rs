//! What an operator learns of invalidations that have not reached Redis: a gauge, and a warning from `drain`.

use std::{future::pending, time::Duration};

use axum::{Router, body::Body, extract::Request, routing::put};
use fakes::job::{Job, call};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use support::{LONG, MS, log::Log};
use tokio::time::{sleep, timeout};
use tower::ServiceExt;
use tower_singleflight::{Invalidation, SingleflightLayer, backend::Redis};

use crate::rig::{BUDGET, Endpoint, MOMENT, RECOVERY, Server, group, until};

fn gauge(recorder: &PrometheusRecorder) -> Option<u64> {
    let text = recorder.handle().render();
    text.lines().find_map(|line| line.strip_prefix("singleflight_pending_invalidations "))?.parse().ok()
}

/// Returns the numbers that drains have logged since the last call.
fn reported(log: &Log) -> Vec<u64> {
    let lines = log.take().into_iter().filter(|line| line.contains("`drain` has given up"));
    let number = |line: String| {
        assert!(line.contains("WARN") && line.contains("`purge_all`"), "{line}");
        line.split_once("(at least ").unwrap().1.split_once(')').unwrap().0.parse().unwrap()
    };
    lines.map(number).collect()
}

async fn drained(redis: &Redis, limit: Duration, log: &Log) -> Vec<u64> {
    redis.drain(limit).await;
    reported(log)
}

/// Fails if a key or tag counts twice, if a kind of write is missing, or if the gauge and the warning outlast the outage.
#[tokio::test(start_paused = true)]
async fn gauge_and_drain_count_each_pending_key_and_tag_once() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recorder = metrics::set_default_local_recorder(&recorder);
    let log = Log::install();
    let server = Server::start();
    let redis = server.connect().await;
    let group = group(redis.clone()).ttl(LONG);
    assert_eq!(gauge(&recorder), Some(0), "an alert needs the series before the first failure");

    server.kill();
    for _ in 0..2 {
        group.invalidate("removed").await.unwrap_err();
        group.clone().settle(LONG).invalidate("settling").await.unwrap_err();
        group.expiring().invalidate("expired").await.unwrap_err();
        group.put("replaced", &String::new()).await.unwrap_err();
        group.purge_tags(["one", "two"]).await.unwrap_err();
        group.expiring().purge_tag("soft").await.unwrap_err();
        group.purge_all().await.unwrap_err();
    }
    assert_eq!(gauge(&recorder), Some(8));
    assert_eq!(drained(&redis, RECOVERY, &log).await, [8]);

    server.restart();
    assert_eq!(drained(&redis, RECOVERY, &log).await, [0; 0]);
    assert_eq!(gauge(&recorder), Some(0));
}

/// Fails if one handle's value replaces that of another, as in a service with a second Redis for its locks.
#[tokio::test(start_paused = true)]
async fn gauge_adds_up_the_handles_of_a_process() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recorder = metrics::set_default_local_recorder(&recorder);
    let servers = [Server::start(), Server::start()];
    for server in &servers {
        let group = group(server.connect().await);
        server.kill();
        group.invalidate("key").await.unwrap_err();
    }
    assert_eq!(gauge(&recorder), Some(2));

    servers[0].restart();
    until(Some(1), async || gauge(&recorder)).await;
}

/// Fails if `drain` overlooks commands that have not failed yet, counts them again once they are pending, or is silent when cancelled.
#[tokio::test(start_paused = true)]
async fn drain_reports_invalidations_that_a_hung_redis_has_not_answered() {
    let log = Log::install();
    let server = Server::start();
    let redis = server.connect().await;
    let group = group(redis.clone());
    server.pause();
    timeout(MOMENT, group.invalidate("key")).await.unwrap_err();
    timeout(MOMENT, group.purge_tags(["one", "two"])).await.unwrap_err();

    assert_eq!(drained(&redis, MOMENT, &log).await, [3]);
    timeout(LONG / 2, redis.drain(LONG)).await.unwrap_err();
    assert_eq!(reported(&log), [3]);
}

/// Fails if a write can commit without its invalidation, and nothing says so.
#[tokio::test(start_paused = true)]
async fn drain_reports_the_undelivered_expiry_of_an_abandoned_write() {
    let log = Log::install();
    let server = Server::start();
    let redis = server.connect().await;
    let layer = SingleflightLayer::new(redis.clone(), "shop").ttl(LONG).invalidation(Invalidation::new().everything());
    let app = Router::new().route("/", put(pending::<()>)).layer(layer);

    server.pause();
    timeout(MOMENT, app.oneshot(Request::put("/").body(Body::empty()).unwrap())).await.unwrap_err();
    assert_eq!(drained(&redis, MOMENT, &log).await.len(), 1);
}

/// Fails if `drain` is silent although a restart may have undone an invalidation, which the new server refuses to repeat.
#[tokio::test(start_paused = true)]
async fn drain_reports_a_replay_that_fails() {
    let log = Log::install();
    let server = Server::start();
    let redis = server.connect().await;
    sleep(MOMENT).await;
    group(redis.clone()).invalidate("key").await.unwrap();

    server.kill();
    server.restart();
    server.refuse_writes(true);
    until(true, async || drained(&redis, 10 * MS, &log).await == [1]).await;
}

/// Fails if `drain` advises a purge although it has given up only on a slow read.
#[tokio::test(start_paused = true)]
async fn drain_is_quiet_without_invalidations() {
    let log = Log::install();
    let server = Server::start();
    let redis = server.connect().await;
    let group = group(redis.clone()).ttl(LONG);
    group.invalidate("key").await.unwrap();
    group.purge_tag("tag").await.unwrap();
    let job = Job::held();
    let _caller = call(&group, "slow", &job);
    job.started(1).await;

    redis.drain(BUDGET).await;
    log.assert(&[]);
}
