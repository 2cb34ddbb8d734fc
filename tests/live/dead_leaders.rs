//! Leaders that die with their runtime and all connections. Followers wait for the rest of the lease, and then one leads.

use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use tower_singleflight::{
    Group,
    group::{Source, Uncoordinated},
};

use crate::support::{
    Server, Stopwatch,
    calls::LONG,
    fleet::{
        APP, Job, MS, answers, assert_all, assert_coalesced, call, callers, group_key, replicas, strict,
        until_followed, until_renewed,
    },
    forge,
};

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Starts a replica on a separate runtime, with a caller that leads.
fn doomed_leader(server: &Server, key: &str, lease: Duration, job: &Job, is_strict: bool) -> (Runtime, Group<String>) {
    let dies = runtime();
    let group = dies.block_on(async {
        let group = replicas(server, 1, |group| group.lease_ttl(lease)).await.remove(0);
        if is_strict {
            drop(strict(&group, key, job));
        } else {
            drop(call(&group, key, job));
        }
        job.started(1).await;
        group
    });
    (dies, group)
}

/// Runs the test on another runtime, because a runtime cannot be shut down from within one.
fn test<F: Future>(test: impl FnOnce() -> F) {
    let lives = runtime();
    lives.block_on(test());
}

#[test]
fn follower_leads_when_the_lease_of_a_dead_leader_ends() {
    let server = Server::start();
    let lease = Duration::from_millis(600);
    let first = Job::held();
    let (dies, gone) = doomed_leader(&server, "key", lease, &first, false);
    test(async || {
        let groups = replicas(&server, 2, |group| group.lease_ttl(lease)).await;
        let next = Job::held();
        let calls: Vec<_> = groups.iter().flat_map(|group| callers(group, 10, "key", &next)).collect();
        until_followed(&server, &group_key("key"), 2).await;
        let start = Stopwatch::start();
        dies.shutdown_background();
        next.started(1).await;
        let waited = start.elapsed();
        println!("a follower led {waited:?} after the leader died, with a lease of {lease:?}");
        // The leader may have renewed its lease just before.
        assert!(waited < lease + Duration::from_secs(1), "{waited:?}");
        // Both inboxes remain recorded, although one of the replicas leads now.
        until_followed(&server, &group_key("key"), 2).await;
        next.release();
        let shared = answers(calls).await;
        assert_all(&shared, "run 1");
        assert_eq!(shared.iter().filter(|shared| shared.source == Source::Led).count(), 1);
        assert_eq!((first.runs(), next.runs()), (1, 1));
        assert_coalesced(&server, &groups, "key").await;
        drop(gone);
    });
}

/// Fails if followers wait for the end of the lease, which is an hour long, although the connections of the leader have ended.
#[test]
fn leader_without_connections_is_replaced_within_a_second() {
    let server = Server::start();
    let first = Job::held();
    let (dies, gone) = doomed_leader(&server, "key", LONG, &first, false);
    test(async || {
        until_renewed(&server, "key").await;
        let groups = replicas(&server, 2, |group| group).await;
        let next = Job::held();
        let calls: Vec<_> = groups.iter().flat_map(|group| callers(group, 10, "key", &next)).collect();
        until_followed(&server, &group_key("key"), 2).await;
        let start = Stopwatch::start();
        dies.shutdown_background();
        next.started(1).await;
        let waited = start.elapsed();
        println!("a follower led {waited:?} after the leader died");
        assert!(waited < Duration::from_secs(1), "{waited:?}");
        next.release();
        assert_all(&answers(calls).await, "run 1");
        assert_eq!((first.runs(), next.runs()), (1, 1));
        drop(gone);
    });
}

/// Fails if followers wait for their own lease instead of that of the dead leader.
#[test]
fn followers_wait_for_the_rest_of_the_leaders_lease() {
    let server = Server::start();
    let lease = Duration::from_millis(300);
    let first = Job::held();
    let (dies, gone) = doomed_leader(&server, "key", lease, &first, false);
    test(async || {
        let groups = replicas(&server, 1, |group| group.lease_ttl(LONG)).await;
        dies.shutdown_background();
        let start = Stopwatch::start();
        assert_all(&answers(callers(&groups[0], 10, "key", &Job::quick())).await, "run 1");
        assert!(start.elapsed() < lease + Duration::from_secs(1), "{:?}", start.elapsed());
        drop(gone);
    });
}

/// After three dead leaders the work itself is the likely cause, so callers no longer wait for each other.
#[test]
fn key_is_poisoned_after_three_dead_leaders() {
    let server = Server::start();
    let lease = 50 * MS;
    for _ in 0..3 {
        let (dies, gone) = doomed_leader(&server, "key", lease, &Job::held(), false);
        // Waits until its connections are closed. A leader that still has them when its lease ends does not count as dead.
        drop(dies);
        drop(gone);
    }
    test(async || {
        let groups = replicas(&server, 2, |group| group.lease_ttl(lease)).await;
        let job = Job::held();
        // Work without a lease does not serve a caller that arrives after its start. On the only worker, all join before any reply is read.
        let (all, held) = (groups.clone(), job.clone());
        let join = async move { all.iter().flat_map(|group| callers(group, 10, "key", &held)).collect::<Vec<_>>() };
        let calls = tokio::spawn(join).await.unwrap();
        job.started(2).await;
        let refused = answers([strict(&groups[0], "other", &Job::quick()), strict(&groups[1], "key", &job)]).await;
        assert!(refused[0].is_ok() && refused[1].is_err(), "{refused:?}");
        job.release();
        assert_eq!(answers(calls).await.len(), 20);
        assert_eq!(job.runs(), 2, "one per replica");
        let refused = answers([strict(&groups[0], "key", &job)]).await.remove(0).unwrap_err();
        assert!(refused.to_string().contains(&Uncoordinated::Poisoned.to_string()), "{refused}");
        assert_eq!(job.runs(), 2);

        // The state outlives its retention, as it does beside a stored result.
        let state = forge::name(APP, &group_key("key"), "s");
        let _: i64 = server.run(&["HINCRBY", &state, "d", "-60000000"]).await;
        let lasting = groups[0].clone().lease_ttl(LONG);
        answers([strict(&lasting, "key", &Job::quick())]).await.remove(0).unwrap();
    });
}

/// Fails if a strict caller starts the work before the lease of a dead leader has ended.
#[test]
fn strict_calls_never_overlap() {
    let server = Server::start();
    let lease = Duration::from_millis(1200);
    let job = Job::held();
    let (dies, gone) = doomed_leader(&server, "key", lease, &job, true);
    test(async || {
        let groups = replicas(&server, 2, |group| group.lease_ttl(lease)).await;
        let calls: Vec<_> = (0..10).map(|caller| strict(&groups[caller % 2], "key", &job)).collect();
        until_followed(&server, &group_key("key"), 2).await;
        dies.shutdown_background();
        job.started(2).await;
        // Longer than the lease of the new leader, which renews it.
        let start = Instant::now();
        while start.elapsed() < 2 * lease {
            assert_eq!(job.runs(), 2);
            tokio::time::sleep(10 * MS).await;
        }
        job.release();
        for value in answers(calls).await {
            assert_eq!(value.unwrap(), "run 2");
        }
        assert_eq!((job.runs(), job.peak()), (2, 1), "executions overlapped");
        drop(gone);
    });
}
