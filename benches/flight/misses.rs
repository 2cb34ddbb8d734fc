//! Misses through a `Group`, and their time in Redis.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use redis::{AsyncCommands, aio::MultiplexedConnection};
use support::Server;

use crate::measure::{connect, group, per_second, plain};

const TURNS: u32 = 6;

const TTL: Duration = Duration::from_secs(60);

/// Measures misses with empty work, each for a new key.
pub async fn run(server: &Server) {
    println!("misses with empty work, {} at a time", crate::measure::CONCURRENCY);
    let (group, connection) = (group(&connect(&server.url()).await, TTL), plain(server).await);
    let keys = Arc::new(AtomicU64::new(0));
    let (mut misses, mut cost) = (0.0, 0.0);
    for _ in 0..TURNS {
        let turn = Duration::from_millis(500);
        let _: () = redis::cmd("CONFIG").arg("RESETSTAT").query_async(&mut connection.clone()).await.unwrap();
        let (group, numbers) = (group.clone(), Arc::clone(&keys));
        misses += per_second(turn, move |_| {
            let (group, key) = (group.clone(), numbers.fetch_add(1, Ordering::Relaxed));
            async move {
                let value = group.run(key.to_string(), || async { Ok::<_, Infallible>(Bytes::new()) }).await.unwrap();
                assert!(value.is_empty());
            }
        })
        .await;
        cost += 2.0 * micros_per_script(&mut connection.clone()).await;
        let _: () = connection.clone().flushdb().await.unwrap();
    }
    let [misses, cost] = [misses, cost].map(|sum| sum / f64::from(TURNS));
    println!("  {:<44} {misses:>9.0} /s", "miss through a group");
    println!("  {:<44} {cost:>9.1} us", "time of the two scripts in Redis");
}

async fn micros_per_script(connection: &mut MultiplexedConnection) -> f64 {
    let stats: String = redis::cmd("INFO").arg("commandstats").query_async(connection).await.unwrap();
    let line = stats.lines().find(|line| line.starts_with("cmdstat_evalsha:")).expect("scripts have run");
    let value = line.split(',').find_map(|field| field.strip_prefix("usec_per_call=")).expect("a documented field");
    value.parse().unwrap()
}
