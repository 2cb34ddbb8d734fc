//! A key that is in use all the time: the callers that wait for its work, with early refreshes and without.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use support::Server;
use tokio::{
    task::JoinSet,
    time::{Instant, interval, sleep},
};
use tower_singleflight::{Group, group::Source};

use crate::measure::{connect, group, percentile};

const TTL: Duration = Duration::from_secs(1);
const WORK: Duration = Duration::from_millis(300);
const CALLS_PER_SECOND: u32 = 200;
const LENGTH: Duration = Duration::from_secs(60);

/// Prints both cases, which run at the same time.
pub async fn run() {
    let server = Server::start();
    println!("hot key: TTL 1 s, work of 300 ms, 200 calls a second on two replicas, {} s", LENGTH.as_secs());
    println!("  {:<24} {:>12} {:>12} {:>10} {:>10} {:>10}", "", "executions", "calls wait", "median", "p99", "max");
    let replicas = [connect(&server.url()).await, connect(&server.url()).await];
    let early = replicas.each_ref().map(|redis| group(redis, TTL));
    // A group without work in the background refreshes nothing early.
    let late =
        [connect(&server.url()).await, connect(&server.url()).await].map(|redis| group(&redis, TTL).max_detached(0));
    let (early, late) = tokio::join!(measure(early, "early"), measure(late, "late"));
    println!("  {:<24} {early}", "refreshed early");
    println!("  {:<24} {late}", "refreshed after expiry");
}

/// Calls the groups in turn. Returns a line of the table, without the calls during the first execution.
async fn measure(groups: [Group<Bytes>; 2], key: &'static str) -> String {
    let (executions, mut calls) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    let (start, mut ticks) = (Instant::now(), interval(Duration::from_secs(1) / CALLS_PER_SECOND));
    for group in groups.iter().cycle() {
        let called = ticks.tick().await;
        if called - start >= LENGTH {
            break;
        }
        let (group, executions) = (group.clone(), Arc::clone(&executions));
        let work = move || async move {
            executions.fetch_add(1, Ordering::Relaxed);
            sleep(WORK).await;
            Ok::<_, std::convert::Infallible>(Bytes::from_static(b"value"))
        };
        calls.spawn(async move {
            let called = Instant::now();
            let shared = group.run_with_source(key, work).await.unwrap();
            (called - start > 2 * WORK).then(|| (called.elapsed(), !matches!(shared.source, Source::Hit { .. })))
        });
    }
    let calls: Vec<_> = calls.join_all().await.into_iter().flatten().collect();
    let waits = calls.iter().filter(|(_, waits)| *waits).count();
    let mut times: Vec<_> = calls.into_iter().map(|(time, _)| time).collect();
    times.sort_unstable();
    let per_second = executions.load(Ordering::Relaxed) as f64 / LENGTH.as_secs_f64();
    let [median, p99, max] = [50, 99, 100].map(|percent| percentile(&times, percent).as_secs_f64() * 1e3);
    format!("{per_second:>10.2}/s {waits:>12} {median:>7.2} ms {p99:>7.2} ms {max:>7.2} ms")
}
