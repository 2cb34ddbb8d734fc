//! Redis is unavailable: at the start, before the work, during it, and at its end. It restarts without data.

use std::time::Duration;

use fakes::{
    forge::group_key,
    job::{Job, answers, assert_all, callers},
};
use support::{LONG, MS};
use tokio::time::{Instant, sleep};
use tower_singleflight::{
    Group,
    backend::ErrorKind,
    group::{Shared, Source, Uncoordinated},
};

use crate::rig::{
    Endpoint, MOMENT, RECONNECT, REFUSAL, Server, assert_coalesced, assert_elapsed, group, replicas, takes,
    until_followed, until_recovered,
};

/// Asserts that each replica runs the work once for all of its callers, without waiting for Redis.
async fn assert_coalesced_per_replica(groups: &[Group<String>], key: &str) {
    let (job, start) = (Job::held(), Instant::now());
    let calls: Vec<_> = groups.iter().map(|group| callers(group, 10, key, &job)).collect();
    job.started(groups.len()).await;
    assert_elapsed(start, ..=REFUSAL);
    job.release();
    let mut values = Vec::new();
    for calls in calls {
        let shared = answers(calls).await;
        assert_all(&shared, &shared[0].value);
        values.push(shared[0].value.clone());
    }
    values.sort();
    let expected: Vec<_> = (1..=groups.len()).map(|run| job.value(run)).collect();
    assert_eq!((values, job.runs()), (expected, groups.len()), "{key}");
}

#[tokio::test(start_paused = true)]
async fn replicas_use_a_server_that_starts_after_them() {
    let server = Server::start();
    server.kill();
    let groups: Vec<_> = (0..3).map(|_| group(server.connect_lazy())).collect();
    let results = [
        groups[0].get("key").await.map(drop),
        groups[0].put("key", &String::new()).await,
        groups[0].invalidate("key").await,
    ];
    for error in results.map(Result::unwrap_err) {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        let text = error.to_string();
        assert!(text.contains("redis.test") && text.contains("start the server"), "{text}");
    }
    for round in 0..3 {
        assert_coalesced_per_replica(&groups, &format!("round {round}")).await;
    }
    server.restart();
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "after").await;
}

/// Fails if followers wait for the end of the lease because Redis has no memory for the result.
#[tokio::test(start_paused = true)]
async fn server_out_of_memory_delays_no_follower() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group.lease_ttl(LONG)).await;
    let job = Job::held();
    let calls: Vec<_> = groups.iter().map(|group| callers(group, 5, "key", &job)).collect();
    job.started(1).await;
    until_followed(&server, &group_key("key"), 2).await;
    server.set_full(true);
    let start = Instant::now();
    job.release();
    for calls in calls {
        let shared = answers(calls).await;
        assert_all(&shared, &shared[0].value);
    }
    assert_elapsed(start, ..=MOMENT);
    assert_eq!(job.runs(), 3, "one per replica");
    server.set_full(false);
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "after").await;
}

/// Fails if a caller receives work from before an invalidation that a full Redis has acknowledged to another replica.
#[tokio::test(start_paused = true)]
async fn server_out_of_memory_shares_no_outdated_work() {
    let server = Server::start();
    let groups = replicas(&server, 2, |group| group).await;
    server.set_full(true);
    let job = Job::held();
    let early = callers(&groups[0], 5, "key", &job);
    job.started(1).await;

    groups[1].invalidate("key").await.unwrap();
    let late = callers(&groups[0], 5, "key", &job);
    sleep(MOMENT).await;
    job.release();
    assert_all(&answers(early).await, &job.value(1));
    assert_all(&answers(late).await, &job.value(2));
    assert_eq!(job.runs(), 2);
}

/// Fails if callers wait for a server that is unavailable, in the first round or later.
#[tokio::test(start_paused = true)]
async fn server_killed_before_the_work_delays_no_caller() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group).await;
    assert_coalesced(&server, &groups, "before").await;
    server.kill();
    for round in 0..10 {
        assert_coalesced_per_replica(&groups, &format!("round {round}")).await;
    }
    server.restart();
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "after").await;
}

/// The leader's callers notice nothing. The others soon run the work themselves, long before the lease ends.
#[tokio::test(start_paused = true)]
async fn server_killed_during_the_work_delays_followers_by_less_than_a_second() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group.lease_ttl(LONG)).await;
    let job = Job::held();
    let leader = callers(&groups[0], 10, "key", &job);
    job.started(1).await;
    let followers = [callers(&groups[1], 10, "key", &job), callers(&groups[2], 10, "key", &job)];
    until_followed(&server, &group_key("key"), 2).await;
    server.kill();
    let start = Instant::now();
    job.started(3).await;
    // They trust the last answer for 800 ms. The server may be back by then.
    assert_elapsed(start, 400 * MS..=800 * MS + MOMENT);
    job.release();
    assert_all(&answers(leader).await, "run 1");
    for follower in followers {
        let shared = answers(follower).await;
        assert!(shared[0].value == "run 2" || shared[0].value == "run 3");
        assert_all(&shared, &shared[0].value);
    }
    assert_eq!(job.runs(), 3, "one per replica");
    server.restart();
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "after").await;
}

/// The leader's callers receive the result, although it cannot be stored. The others start a new flight when their
/// subscription is back, long before the lease ends.
#[tokio::test(start_paused = true)]
async fn followers_retry_after_a_restart_that_lost_the_result() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group.lease_ttl(LONG)).await;
    let job = Job::held();
    let leader = callers(&groups[0], 10, "key", &job);
    job.started(1).await;
    let next = Job::held();
    let followers = [callers(&groups[1], 10, "key", &next), callers(&groups[2], 10, "key", &next)];
    until_followed(&server, &group_key("key"), 2).await;
    server.kill();
    job.release();
    let start = Instant::now();
    assert_all(&answers(leader).await, "run 1");
    assert_elapsed(start, ..=REFUSAL);
    assert_eq!(next.runs(), 0, "the others still wait");
    server.restart();
    takes(..=RECONNECT, next.started(1)).await;
    next.release();
    for follower in followers {
        let shared = answers(follower).await;
        assert_all(&shared, &shared[0].value);
    }
    // One execution if both followers are connected when they retry. Otherwise one of them runs it without Redis.
    assert!((1..=2).contains(&next.runs()), "{}", next.runs());
    assert_eq!(job.runs(), 1);
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "key").await;
}

/// A flush deletes the lease: the leader stores nothing, and at the end of the lease a follower leads.
#[tokio::test(start_paused = true)]
async fn flush_during_the_work_supersedes_the_leader() {
    let server = Server::start();
    let lease = Duration::from_millis(600);
    let groups = replicas(&server, 3, |group| group.lease_ttl(lease).ttl(LONG)).await;
    for renewed in [false, true] {
        let key = format!("renewed: {renewed}");
        let (job, next) = (Job::held(), Job::held());
        let leader = callers(&groups[0], 1, &key, &job);
        job.started(1).await;
        let mut followers = callers(&groups[1], 3, &key, &next);
        followers.extend(callers(&groups[2], 3, &key, &next));
        until_followed(&server, &group_key(&key), 2).await;
        server.flush();
        if !renewed {
            // The leader learns that it was superseded from `complete`, otherwise from a renewal during the work.
            job.release();
        }
        takes(..=400 * MS + MOMENT, next.started(1)).await;
        until_followed(&server, &group_key(&key), 1).await;
        job.release();
        assert_all(&answers(leader).await, "run 1");
        assert_eq!(groups[0].get(&key).await.unwrap(), None, "nothing was stored");
        next.release();
        let shared = answers(followers).await;
        assert_all(&shared, "run 1");
        assert_eq!(shared.iter().filter(|shared| shared.source == Source::Led).count(), 1);
        assert_eq!((job.runs(), next.runs()), (1, 1));
        let late: Vec<Shared<String>> = answers(groups.iter().flat_map(|group| callers(group, 3, &key, &next))).await;
        assert!(late.iter().all(|shared| matches!(shared.source, Source::Hit { .. })), "{late:?}");
        assert_coalesced(&server, &groups, &format!("after {key}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn source_reports_an_unavailable_store() {
    let server = Server::start();
    let groups = replicas(&server, 1, |group| group).await;
    server.kill();
    let job = Job::quick();
    let shared = answers(callers(&groups[0], 2, "key", &job)).await;
    assert_eq!(
        (shared[0].source, shared[1].source),
        (Source::Uncoordinated(Uncoordinated::Unavailable), Source::JoinedHere)
    );
    let refused = groups[0].run_strict("key", || job.run()).await.unwrap_err();
    assert!(refused.to_string().contains(&Uncoordinated::Unavailable.to_string()), "{refused}");
}
