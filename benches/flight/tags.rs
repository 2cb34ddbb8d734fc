//! The costs of purges by tag, and of hits on values with tags.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use bytes::Bytes;
use support::Server;
use tokio::task::JoinSet;
use tower_singleflight::{Group, backend::Redis, codec::Raw, group::Source};

use crate::measure::{connect, percentile};

/// The number of values.
const VALUES: u32 = 1_000_000;

/// The number of tags. Each value has one of them, and two that others do not have.
const TAGS: u32 = 100_000;

/// The number of callers that store values at the same time.
const CALLERS: u32 = 64;

/// The number of hits of each kind.
const HITS: u32 = 20_000;

pub async fn run() {
    println!("purges by tag ({VALUES} values, {TAGS} tags)");
    let server = Server::start();
    let redis = connect(&server.url()).await;
    let tagged = group(&redis, "tagged").tags(|value: &Bytes| {
        let number = u32::from_be_bytes(*value.first_chunk().expect("a value begins with its number"));
        [format!("tag {}", number % TAGS), format!("first {number}"), format!("second {number}")]
    });
    let plain = group(&redis, "plain");
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let tagged = tagged.clone();
        callers.spawn(async move {
            for number in (caller..VALUES).step_by(CALLERS as usize) {
                tagged.put(number, &value(number)).await.unwrap();
            }
        });
    }
    callers.join_all().await;
    for number in 0..1000 {
        plain.put(number, &value(number)).await.unwrap();
    }
    // In turns, so that both are subject to the same noise.
    let mut hits = [Vec::new(), Vec::new()];
    for number in 0..HITS + 1000 {
        for (group, hits) in [&plain, &tagged].into_iter().zip(&mut hits) {
            let started = Instant::now();
            let hit =
                group.run_with_source(number % 1000, || async { Ok::<_, Infallible>(Bytes::new()) }).await.unwrap();
            hits.push(started.elapsed());
            assert!(matches!(hit.source, Source::Hit { .. }));
        }
    }
    for (label, hits) in ["hit without tags", "hit with 3 tags"].iter().zip(&mut hits) {
        // The first read of each value runs a script.
        let mut hits = hits.split_off(1000);
        hits.sort_unstable();
        println!("  {label:<44} p50 {:>8.1?}  p99 {:>8.1?}", percentile(&hits, 50), percentile(&hits, 99));
    }
    let memory = used_memory(&server).await;
    let () = server.run(&["CONFIG", "RESETSTAT"]).await;
    for tag in 0..TAGS {
        tagged.purge_tag(format!("tag {tag}")).await.unwrap();
    }
    let stats: String = server.run(&["INFO", "commandstats"]).await;
    let script = stats.lines().find(|line| line.starts_with("cmdstat_evalsha:")).expect("purges run a script");
    println!("  {TAGS} purges: {script}");
    println!("  {:<44} {:>8}", "bytes in Redis per purged tag", (used_memory(&server).await - memory) / TAGS as usize);
    let before = resident();
    // Copies the purges with its first read.
    let other = connect(&server.url()).await;
    group(&other, "plain").get(0).await.unwrap();
    println!("  {:<44} {:>8}", "bytes in each process per purged tag", (resident() - before) / TAGS as usize);
    drop(other);
}

fn group(redis: &Redis, name: &str) -> Group<Bytes> {
    Group::with_codec(redis.clone(), name, Raw).ttl(Duration::from_secs(3600))
}

/// Returns a value of 100 bytes that begins with its number.
fn value(number: u32) -> Bytes {
    [&number.to_be_bytes()[..], &[b'x'; 96]].concat().into()
}

/// Returns the memory of this process.
pub fn resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/statm").expect("this needs Linux");
    let pages: usize = status.split(' ').nth(1).expect("the second value").parse().expect("a number");
    pages * 4096
}

async fn used_memory(server: &Server) -> usize {
    let info: String = server.run(&["INFO", "memory"]).await;
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).expect("INFO contains it");
    used.trim().parse().expect("a number")
}
