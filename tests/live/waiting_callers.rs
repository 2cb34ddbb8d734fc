//! Ten thousand waiting callers use the same few connections as an idle fleet.

use std::time::Instant;

use tower_singleflight::backend::Redis;

use crate::support::{
    Server,
    calls::PATIENCE,
    fleet::{APP, Job, answers, assert_all, call, callers, group, group_key, replicas, until, until_followed},
};

/// Waits until the server has as many connections as with an idle fleet: one for commands and one subscription per replica,
/// and that of the test. A closed connection of the test can remain for a moment.
async fn assert_minimal_connections(server: &Server, replicas: usize) {
    let list = async || server.run::<String>(&["CLIENT", "LIST"]).await.lines().count();
    until(2 * replicas + 1, list).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_callers_of_one_key_open_no_connection() {
    let server = Server::start();
    let groups = replicas(&server, 2, |group| group).await;
    let job = Job::held();
    assert_minimal_connections(&server, 2).await;
    let mut calls = callers(&groups[0], 5000, "key", &job);
    job.started(1).await;
    calls.extend(callers(&groups[1], 5000, "key", &job));
    until_followed(&server, &group_key("key"), 1).await;
    assert_minimal_connections(&server, 2).await;
    let start = Instant::now();
    job.release();
    assert_all(&answers(calls).await, "run 1");
    println!("10000 callers of one key received the result within {:?}", start.elapsed());
    assert_eq!(job.runs(), 1);
    assert_minimal_connections(&server, 2).await;
}

/// Each key has ten callers: five on the leading replica, and five on the other one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_callers_of_a_thousand_keys_open_no_connection() {
    let server = Server::start();
    // With the default budget, a caller that waits 250 ms for Redis on a busy machine runs the work without it.
    let builder = || Redis::builder(APP).budget(PATIENCE).command_timeout(PATIENCE);
    let connect = async || group(builder().connect(&server.url()).await.unwrap());
    let groups = [connect().await, connect().await];
    let jobs: Vec<Job> = (0..1000).map(|_| Job::held()).collect();
    let name = |key: usize| format!("key {key}");
    let mut calls: Vec<_> = jobs.iter().map(|_| Vec::new()).collect();
    for batch in (0..jobs.len()).collect::<Vec<_>>().chunks(50) {
        for &key in batch {
            calls[key].push(call(&groups[key % 2], name(key), &jobs[key]));
        }
        for &key in batch {
            jobs[key].started(1).await;
            calls[key].extend(callers(&groups[key % 2], 4, name(key), &jobs[key]));
            calls[key].extend(callers(&groups[(key + 1) % 2], 5, name(key), &jobs[key]));
        }
        for &key in batch {
            until_followed(&server, &group_key(name(key)), 1).await;
        }
    }
    assert_minimal_connections(&server, 2).await;
    let start = Instant::now();
    jobs.iter().for_each(Job::release);
    for calls in calls {
        let shared = answers(calls).await;
        assert_eq!(shared.len(), 10);
        assert_all(&shared, "run 1");
    }
    println!("10000 callers of 1000 keys received the result within {:?}", start.elapsed());
    assert!(jobs.iter().all(|job| job.runs() == 1));
    assert_minimal_connections(&server, 2).await;
}
