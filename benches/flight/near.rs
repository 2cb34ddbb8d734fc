//! Hits in the near cache, and the time for which a replica returns a value that another one has invalidated.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use support::{Proxy, Server};
use tokio::time::sleep;
use tower_singleflight::{Group, backend::Redis};

use crate::measure::percentile;

/// The number of invalidations while messages arrive.
const CONNECTED: usize = 2000;

/// The number of invalidations without messages. Each takes two seconds.
const CUT_OFF: usize = 10;

/// The number of hits of each thread.
const HITS: u32 = 2_000_000;

async fn replica(url: &str) -> Group<u64> {
    let redis = Redis::builder("near").near_cache(1 << 20).connect(url).await.unwrap();
    Group::new(redis, "near").ttl(Duration::from_secs(3600))
}

async fn value(group: &Group<u64>, number: u64) -> u64 {
    group.run("key", move || async move { Ok::<_, Infallible>(number) }).await.unwrap()
}

/// Returns the hits per second of two threads, each with its own key.
fn hits_per_second(group: &Group<u64>) -> f64 {
    let started = Instant::now();
    std::thread::scope(|threads| {
        for key in 0..2 {
            threads.spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                runtime.block_on(async {
                    for _ in 0..HITS {
                        group.run(key, || async { Err::<u64, _>("a hit runs no work") }).await.unwrap();
                    }
                });
            });
        }
    });
    f64::from(2 * HITS) / started.elapsed().as_secs_f64()
}

/// Returns for how long `reader` returns the old value after `writer` has invalidated it.
async fn old_for(writer: &Group<u64>, reader: &Group<u64>, number: u64) -> Duration {
    writer.invalidate("key").await.unwrap();
    let invalidated = Instant::now();
    let mut last_old = invalidated;
    loop {
        let asked = Instant::now();
        if value(reader, number).await == number {
            return last_old - invalidated;
        }
        last_old = asked;
        tokio::task::yield_now().await;
    }
}

pub async fn run() {
    println!("near cache");
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let (writer, direct, cut_off) =
        (replica(&server.url()).await, replica(&server.url()).await, replica(&proxy.url()).await);
    for key in 0..2 {
        direct.run(key, || async { Ok::<_, Infallible>(7) }).await.unwrap();
    }
    // Until messages have arrived, and for the first reads.
    sleep(Duration::from_secs(1)).await;
    for key in 0..2 {
        direct.run(key, || async { Ok::<_, Infallible>(7) }).await.unwrap();
    }
    println!("  hits of two threads                         {:.1} million per second", hits_per_second(&direct) / 1e6);
    for (label, reader, times) in [("connected", &direct, CONNECTED), ("without messages", &cut_off, CUT_OFF)] {
        let mut old = Vec::new();
        for number in 0..times as u64 {
            proxy.drop_messages(false);
            // Copies are used after the next proof that messages arrive.
            value(reader, u64::MAX).await;
            if label != "connected" {
                sleep(Duration::from_secs(1)).await;
                value(reader, u64::MAX).await;
                proxy.drop_messages(true);
            }
            old.push(old_for(&writer, reader, number).await);
        }
        old.sort_unstable();
        let [median, most, longest] = [50, 99, 100].map(|percent| percentile(&old, percent).as_secs_f64() * 1000.0);
        println!("  old value returned, {label:<23} p50 {median:.3} ms, p99 {most:.3} ms, longest {longest:.3} ms");
    }
}
