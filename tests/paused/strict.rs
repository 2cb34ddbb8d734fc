//! Strict calls return an error instead of risking a second execution.

mod abandoned;
mod slow_refreshes;
mod undecodable;

use std::time::Duration;

use fakes::{
    forge::group_key,
    job::{Job, answers, strict},
};
use support::LONG;
use tokio::time::{Instant, sleep};
use tower_singleflight::group::{StrictError, Uncoordinated};

use crate::rig::{
    BUDGET, Endpoint, MOMENT, Server, assert_coalesced, assert_elapsed, group, replicas, until_followed,
    until_recovered,
};

type Outcome<E> = Result<String, StrictError<E>>;

/// Asserts that no call returned a result for this reason, and that `ran` of them had started their work.
fn assert_refused<E: std::fmt::Debug>(outcomes: &[Outcome<E>], reason: Uncoordinated, ran: usize) {
    assert!(!outcomes.is_empty());
    let count = |expected: fn(&Outcome<E>) -> Option<Uncoordinated>| {
        outcomes.iter().filter(|outcome| expected(outcome) == Some(reason)).count()
    };
    let not_stored = count(|outcome| match outcome {
        Err(StrictError::NotStored(reason)) => Some(*reason),
        _ => None,
    });
    let refused = count(|outcome| match outcome {
        Err(StrictError::Refused(reason)) => Some(*reason),
        _ => None,
    });
    assert_eq!((not_stored, refused), (ran, outcomes.len() - ran), "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn strict_call_is_refused_without_redis() {
    let server = Server::start();
    let mut groups = replicas(&server, 2, |group| group).await;
    // A connection that ends right after its start is replaced only after a pause.
    sleep(Duration::from_secs(1)).await;
    server.kill();
    groups.push(group(server.connect_lazy()));
    let job = Job::quick();
    for round in 0..5 {
        let start = Instant::now();
        let calls = groups.iter().flat_map(|group| (0..5).map(|_| strict(group, format!("{round}"), &job)));
        assert_refused(&answers(calls.collect::<Vec<_>>()).await, Uncoordinated::Unavailable, 0);
        assert_elapsed(start, ..MOMENT);
    }
    assert_eq!(job.runs(), 0, "the work ran");
    server.restart();
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "after").await;
}

/// Redis receives the commands when it continues.
///
/// Fails if a lease remains that no replica uses.
#[tokio::test(start_paused = true)]
async fn strict_call_is_refused_while_redis_hangs() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group.lease_ttl(LONG)).await;
    let job = Job::quick();
    server.pause();
    let start = Instant::now();
    let calls: Vec<_> = groups.iter().flat_map(|group| (0..5).map(|_| strict(group, "key", &job))).collect();
    assert_refused(&answers(calls).await, Uncoordinated::Unavailable, 0);
    assert_elapsed(start, ..BUDGET + MOMENT);
    assert_eq!(job.runs(), 0, "the work ran");
    server.resume();
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "key").await;
}

/// Fails if a strict call returns a result after it lost its lease, because another replica may have run the work.
#[tokio::test(start_paused = true)]
async fn strict_call_is_refused_after_a_lost_lease() {
    let server = Server::start();
    let groups = replicas(&server, 2, |group| group.ttl(LONG)).await;
    let job = Job::held();
    let calls: Vec<_> = (0..5).map(|_| strict(&groups[0], "key", &job)).collect();
    job.started(1).await;
    server.flush();
    job.release();
    assert_refused(&answers(calls).await, Uncoordinated::Superseded, 1);
    assert_eq!(job.runs(), 1);
    assert_eq!(groups[1].get("key").await.unwrap(), None);
    assert_coalesced(&server, &groups, "key").await;
}

/// Redis is unavailable from the work until the end of the lease.
#[tokio::test(start_paused = true)]
async fn strict_call_is_refused_if_its_result_cannot_be_stored() {
    let server = Server::start();
    let groups = replicas(&server, 2, |group| group.lease_ttl(Duration::from_millis(400))).await;
    let job = Job::held();
    let leader = strict(&groups[0], "key", &job);
    job.started(1).await;
    let follower = strict(&groups[1], "key", &job);
    until_followed(&server, &group_key("key"), 1).await;
    server.kill();
    job.release();
    assert_refused(&answers([leader, follower]).await, Uncoordinated::Unavailable, 1);
    assert_eq!(job.runs(), 1, "the follower ran the work again");
}

/// Fails if a strict call returns before the result is stored.
#[tokio::test(start_paused = true)]
async fn strict_calls_share_one_execution() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group.ttl(LONG)).await;
    let job = Job::held();
    let calls: Vec<_> = groups.iter().flat_map(|group| (0..10).map(|_| strict(group, "key", &job))).collect();
    job.started(1).await;
    until_followed(&server, &group_key("key"), 2).await;
    job.release();
    for value in answers(calls).await {
        assert_eq!(value.unwrap(), "run 1");
        assert_eq!(groups[0].get("key").await.unwrap().unwrap().value, "run 1");
    }
    assert_eq!(job.runs(), 1);
}
