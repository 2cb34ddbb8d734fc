//! A writer whose runtime is blocked. Another thread keeps it in the list of writers.

use std::{convert::Infallible, future::ready, thread, time::Instant};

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
