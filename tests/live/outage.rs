//! Redis is unavailable: at the start, before the work, during it, and at its end. It restarts without data.

use std::time::{Duration, Instant};

use tower_singleflight::{
    Group,
    backend::{ErrorKind, Redis},
    group::{Shared, Source, Uncoordinated},
};

use crate::support::{
    Server, Stopwatch,
    calls::LONG,
    fleet::{
        APP, Job, answers, assert_all, assert_coalesced, callers, group, group_key, replicas, until_followed,
        until_recovered,
    },
};

/// Asserts that each replica runs the work once for all of its callers. Returns how long the work was delayed.
async fn assert_coalesced_per_replica(groups: &[Group<String>], key: &str) -> Duration {
    let (job, start) = (Job::held(), Stopwatch::start());
    let calls: Vec<_> = groups.iter().map(|group| callers(group, 10, key, &job)).collect();
    job.started(groups.len()).await;
    let waited = start.elapsed();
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
    waited
}

#[tokio::test]
async fn replicas_use_a_server_that_starts_after_them() {
    let mut server = Server::start();
    server.kill();
    let groups: Vec<_> = (0..3).map(|_| group(Redis::connect_lazy(&server.url(), APP).unwrap())).collect();
    let results = [
        groups[0].get("key").await.map(drop),
        groups[0].put("key", &String::new()).await,
        groups[0].invalidate("key").await,
    ];
    for error in results.map(Result::unwrap_err) {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        let text = error.to_string();
        assert!(text.contains(&server.port().to_string()) && text.contains("start the server"), "{text}");
    }
    for round in 0..3 {
        let waited = assert_coalesced_per_replica(&groups, &format!("round {round}")).await;
        assert!(waited < Duration::from_secs(2), "the work starts at once: {waited:?}");
    }
    server.restart().await;
    println!("the server is used {:?} after its start", until_recovered(&groups).await);
    assert_coalesced(&server, &groups, "after").await;
}

/// Fails if followers wait for the end of the lease because Redis has no memory for the result.
#[tokio::test]
async fn server_out_of_memory_delays_no_follower() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group.lease_ttl(LONG)).await;
    let job = Job::held();
    let calls: Vec<_> = groups.iter().map(|group| callers(group, 5, "key", &job)).collect();
    job.started(1).await;
    until_followed(&server, &group_key("key"), 2).await;
    let () = server.run(&["CONFIG", "SET", "maxmemory", "1"]).await;
    let start = Stopwatch::start();
    job.release();
    for calls in calls {
        let shared = answers(calls).await;
        assert_all(&shared, &shared[0].value);
    }
    println!("without memory for the result, all callers have one {:?} after the work", start.elapsed());
    assert!(start.elapsed() < Duration::from_secs(1));
    assert_eq!(job.runs(), 3, "one per replica");
    let () = server.run(&["CONFIG", "SET", "maxmemory", "0"]).await;
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "after").await;
}

/// Fails if a wrong password breaks requests: they run without coordination. Direct calls report it.
#[tokio::test]
async fn lazy_handle_with_a_wrong_password_still_serves_requests() {
    let server = Server::start_with(&["--requirepass", "right"]);
    let url = server.url().replace("redis://", "redis://:secret@");
    let groups: Vec<_> = (0..2).map(|_| group(Redis::connect_lazy(&url, APP).unwrap())).collect();
    assert_coalesced_per_replica(&groups, "key").await;
    let error = groups[0].get("key").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error}");
    let text = error.to_string();
    assert!(text.contains("password") && text.contains("address") && !text.contains("secret"), "{text}");
}

/// Fails if callers wait for a server that is unavailable, in the first round or later.
#[tokio::test]
async fn server_killed_before_the_work_delays_no_caller() {
    let mut server = Server::start();
    let groups = replicas(&server, 3, |group| group).await;
    assert_coalesced(&server, &groups, "before").await;
    server.kill();
    for round in 0..10 {
        let waited = assert_coalesced_per_replica(&groups, &format!("round {round}")).await;
        assert!(waited < Duration::from_secs(2), "the work starts at once: {waited:?}");
    }
    server.restart().await;
    println!("the server is used {:?} after its restart", until_recovered(&groups).await);
    assert_coalesced(&server, &groups, "after").await;
}

/// The leader's callers notice nothing. The others soon run the work themselves, long before the lease ends.
#[tokio::test]
async fn server_killed_during_the_work_delays_followers_by_less_than_a_second() {
    let mut server = Server::start();
    let groups = replicas(&server, 3, |group| group.lease_ttl(LONG)).await;
    let job = Job::held();
    let leader = callers(&groups[0], 10, "key", &job);
    job.started(1).await;
    let followers = [callers(&groups[1], 10, "key", &job), callers(&groups[2], 10, "key", &job)];
    until_followed(&server, &group_key("key"), 2).await;
    server.kill();
    let start = Instant::now();
    let stopwatch = Stopwatch::start();
    job.started(3).await;
    let waited = start.elapsed();
    println!("followers ran the work {waited:?} after redis was killed");
    // They trust the last answer for 800 ms. The server may be back by then.
    assert!(waited > Duration::from_millis(300) && stopwatch.elapsed() < Duration::from_millis(1300), "{waited:?}");
    job.release();
    assert_all(&answers(leader).await, "run 1");
    for follower in followers {
        let shared = answers(follower).await;
        assert!(shared[0].value == "run 2" || shared[0].value == "run 3");
        assert_all(&shared, &shared[0].value);
    }
    assert_eq!(job.runs(), 3, "one per replica");
    server.restart().await;
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "after").await;
}

/// The leader's callers receive the result, although it cannot be stored. The others start a new flight when their
/// subscription is back, long before the lease ends.
#[tokio::test]
async fn followers_retry_after_a_restart_that_lost_the_result() {
    let mut server = Server::start();
    let groups = replicas(&server, 3, |group| group.lease_ttl(LONG)).await;
    let job = Job::held();
    let leader = callers(&groups[0], 10, "key", &job);
    job.started(1).await;
    let next = Job::held();
    let followers = [callers(&groups[1], 10, "key", &next), callers(&groups[2], 10, "key", &next)];
    until_followed(&server, &group_key("key"), 2).await;
    server.kill();
    job.release();
    let start = Stopwatch::start();
    assert_all(&answers(leader).await, "run 1");
    println!("the leader's callers received the result {:?} after the work", start.elapsed());
    assert!(start.elapsed() < Duration::from_secs(1));
    assert_eq!(next.runs(), 0, "the others still wait");
    server.restart().await;
    next.started(1).await;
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
#[tokio::test]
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
        let () = server.run(&["FLUSHALL"]).await;
        if !renewed {
            // The leader learns that it was superseded from `complete`, otherwise from a renewal during the work.
            job.release();
        }
        next.started(1).await;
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

#[tokio::test]
async fn source_reports_an_unavailable_store() {
    let mut server = Server::start();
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
