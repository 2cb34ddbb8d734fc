//! A writer whose runtime is blocked. Another thread keeps it in the list of writers.

use std::{
    convert::Infallible,
    future::{pending, ready},
    thread,
    time::{Duration, Instant},
};

use crate::support::{
    PATIENCE, Server,
    fleet::{APP, group, until},
    patient,
};

/// Fails if the entry falls silent, so that other replicas would purge the cache.
#[tokio::test]
async fn blocked_runtime_keeps_its_entry_without_a_ttl() {
    let server = Server::start();
    let redis = patient(APP).connect(&server.url()).await.unwrap();
    let group = group(redis.clone());
    group.write("key", ready(Ok::<_, Infallible>(()))).await.unwrap();
    let list = format!("sf2:{APP}:{{{APP}}}:w");
    let entries = || server.ask::<Vec<(Vec<u8>, f64)>>(&["ZRANGEBYSCORE", &list, "1", "+inf", "WITHSCORES"]);
    until(1, async || entries().len()).await;
    assert_eq!(server.ask::<i64>(&["TTL", &list]), -1, "no `volatile-*` policy may evict it");

    // The first renewal may have left before the block.
    let start = Instant::now();
    for _ in 0..2 {
        let last = entries();
        while entries() == last {
            assert!(start.elapsed() < PATIENCE, "nothing renews the entry");
            thread::park_timeout(PATIENCE / 1000);
        }
    }

    redis.drain(PATIENCE).await;
    until(0, async || entries().len()).await;
}

/// Fails if a runtime that hangs for ever keeps other replicas from purging what it has not invalidated.
#[tokio::test]
async fn blocked_runtime_loses_its_entry_after_max_work() {
    let server = Server::start();
    let group = group(patient(APP).connect(&server.url()).await.unwrap()).max_work(Duration::from_secs(1));
    group.write("key", ready(Ok::<_, Infallible>(()))).await.unwrap();
    let list = format!("sf2:{APP}:{{{APP}}}:w");
    let entries = || server.ask::<Vec<Vec<u8>>>(&["ZRANGEBYSCORE", &list, "1", "+inf"]).len();
    until(1, async || entries()).await;

    let other = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let url = server.url();
    let _replica = other.spawn(async move {
        let _redis = patient(APP).connect(&url).await.unwrap();
        pending::<()>().await;
    });
    // The other replica removes the entry after its purge.
    let start = Instant::now();
    while entries() > 0 && start.elapsed() < 3 * PATIENCE {
        thread::park_timeout(PATIENCE / 1000);
    }
    other.shutdown_background();
    assert_eq!(entries(), 0);
}
