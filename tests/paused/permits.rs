//! The permits of `max_executions` while Redis fails.

use fakes::{
    forge::group_key,
    job::{Job, answers, call},
};
use support::LONG;
use tower_singleflight::backend::Redis;

use crate::rig::{APP, BUDGET, Endpoint, MOMENT, Server, group, takes, until, until_followed};

/// Returns the number of replicas that Redis knows for the only limit.
async fn members(server: &Server) -> usize {
    let Some(name) = server.keys().into_iter().find(|name| name.ends_with(":e")) else { return 0 };
    server.run::<Vec<redis::Value>>(&["HGETALL", &name]).await.len() / 2
}

#[tokio::test(start_paused = true)]
async fn replicas_keep_to_their_share_without_redis() {
    let server = Server::start();
    let mut groups = Vec::new();
    for replica in 1..=3 {
        groups.push(group(server.connect().await).max_executions(6));
        until(replica, async || members(&server).await).await;
    }
    // Each has had a reply since the last one joined.
    for group in &groups {
        answers([call(group, "first", &Job::quick())]).await;
    }
    server.kill();

    for group in &groups {
        let job = Job::held();
        let calls: Vec<_> = (0..20_u8).map(|key| call(group, [key], &job)).collect();
        takes(..=BUDGET, job.started(2)).await;
        job.release();
        answers(calls).await;
        assert_eq!((job.runs(), job.peak()), (20, 2));
    }
}

/// Fails if work that was queued during an outage runs once per replica after it.
#[tokio::test(start_paused = true)]
async fn queued_work_is_coalesced_again_when_redis_is_back() {
    let server = Server::start();
    let groups = [server.connect().await, server.connect().await];
    let groups = groups.map(|redis| group(redis).ttl(LONG).max_executions(1));
    server.kill();
    let blockers = Job::held();
    let mut calls: Vec<_> = groups.iter().map(|group| call(group, "blocker", &blockers)).collect();
    blockers.started(2).await;
    let job = Job::quick();
    calls.extend(groups.iter().flat_map(|group| (0..10_u8).map(|key| call(group, [key], &job))));
    // It fails after the earlier commands of its replica.
    for group in &groups {
        group.get("any".as_bytes()).await.unwrap_err();
    }

    server.restart();
    for key in 0..10_u8 {
        until_followed(&server, &group_key([key]), 1).await;
    }
    blockers.release();
    answers(calls).await;
    assert_eq!(job.runs(), 10);
}

/// Fails if work waits for the command timeout of its report, which outlasts this test.
#[tokio::test(start_paused = true)]
async fn hanging_redis_delays_permits_by_the_budget() {
    let server = Server::start();
    let redis = Redis::builder(APP).command_timeout(LONG);
    let group = group(server.connect_with(redis).await).max_executions(1);
    answers([call(&group, "first", &Job::quick())]).await;

    server.pause();
    let job = Job::quick();
    takes(BUDGET..=2 * BUDGET + MOMENT, answers([call(&group, "second", &job)])).await;
    assert_eq!(job.runs(), 1);
}

#[tokio::test(start_paused = true)]
async fn replica_that_has_never_reached_redis_has_the_whole_limit() {
    let server = Server::start();
    server.kill();
    let group = group(server.connect_lazy()).max_executions(4);

    let job = Job::held();
    let calls: Vec<_> = (0..20_u8).map(|key| call(&group, [key], &job)).collect();
    takes(..=BUDGET, job.started(4)).await;
    job.release();
    answers(calls).await;
    assert_eq!((job.runs(), job.peak()), (20, 4));
}
