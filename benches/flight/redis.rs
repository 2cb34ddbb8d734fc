//! Calls through a `Group` on a real Redis, compared with plain commands.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use bytes::Bytes;
use redis::AsyncCommands;
use support::{Proxy, Server, noise};
use tower_singleflight::{Group, group::Source};

use crate::{
    measure::{CONCURRENCY, PAUSE, connect, group, one_flight, per_second, percentile, ping, plain},
    misses,
};

pub async fn run(wanted: impl Fn(&str) -> bool) {
    let server = Server::start();
    if wanted("exchanges") {
        exchanges(&server).await;
    }
    if wanted("delay") {
        delay(&server, 500).await;
    }
    if std::env::args().any(|argument| argument == "profile") {
        profile(&server).await;
    }
    if wanted("hits") {
        hits(&server, 1024, Duration::from_secs(3)).await;
        hits(&server, 64 * 1024, Duration::from_secs(3)).await;
    }
    if wanted("latency") {
        latency(&server).await;
    }
    if wanted("misses") {
        misses::run(&server).await;
    }
}

/// Prints the round trips and bytes of one flight with two replicas.
async fn exchanges(server: &Server) {
    println!("round trips and bytes per flight (1 KiB, two replicas, each behind a counting proxy)");
    let (here, there) = (Proxy::start(server.port()).await, Proxy::start(server.port()).await);
    let groups = [connect(&here.url()).await, connect(&there.url()).await];
    let groups = groups.map(|redis| group(&redis, Duration::from_secs(60)));
    // After this the server knows the scripts.
    one_flight(&groups, "warm", 1024).await;
    settle().await;
    let bytes = |proxy: &Proxy| proxy.traffic().iter().map(|traffic| traffic.sent + traffic.received).sum::<usize>();
    let count = |proxy: &Proxy| (proxy.exchanges(), bytes(proxy));
    let before = (count(&here), count(&there));
    one_flight(&groups, "key", 1024).await.expect("the machine is too busy: run the benchmark again");
    settle().await;
    let after = (count(&here), count(&there));
    println!("  {:<44} {:>9} round trips {:>6} bytes", "lead", after.0.0 - before.0.0, after.0.1 - before.0.1);
    println!("  {:<44} {:>9} round trips {:>6} bytes", "follow", after.1.0 - before.1.0, after.1.1 - before.1.1);
    let shared = groups[0].run_with_source("key", || async { Ok::<_, Infallible>(Bytes::new()) }).await.unwrap();
    assert!(matches!(shared.source, Source::Hit { .. }));
    let hit = count(&here);
    println!("  {:<44} {:>9} round trips {:>6} bytes", "hit", hit.0 - after.0.0, hit.1 - after.0.1);
}

/// Waits until the background tasks of a flight have ended.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(50)).await;
}

async fn delay(server: &Server, rounds: usize) {
    println!("follower's delay after the end of the work (1 KiB, {rounds} rounds)");
    let mut connection = plain(server).await;
    let mut consecutive = Vec::new();
    for _ in 0..rounds {
        consecutive.push(ping(&mut connection).await);
    }
    consecutive.sort_unstable();
    let mut pings = Vec::new();
    let groups = [connect(&server.url()).await, connect(&server.url()).await];
    let groups = groups.map(|redis| group(&redis, Duration::ZERO));
    let mut delays = Vec::new();
    for round in 0..rounds {
        delays.extend(one_flight(&groups, &format!("delay {round}"), 1024).await);
        // After the same pause, because an idle server and an idle core respond later.
        tokio::time::sleep(PAUSE).await;
        pings.push(ping(&mut connection).await);
    }
    pings.sort_unstable();
    delays.sort_unstable();
    let mut polled = Vec::new();
    for round in 0..rounds.min(60) {
        polled.push(one_poll(&mut connection, &format!("polled {round}"), round).await);
    }
    polled.sort_unstable();
    let ping = percentile(&pings, 50);
    let times = |delay: Duration| delay.as_secs_f64() / ping.as_secs_f64();
    for (label, sorted) in [
        ("PING, one after the other", &consecutive),
        ("PING, after the same pause", &pings),
        ("follower, by message", &delays),
        ("follower, polling every 50 ms", &polled),
    ] {
        let (p50, p99) = (percentile(sorted, 50), percentile(sorted, 99));
        println!("  {label:<44} p50 {p50:>9.1?}  p99 {p99:>9.1?}  p50 = {:.2} x PING", times(p50));
    }
    let ratio = percentile(&polled, 50).as_secs_f64() / percentile(&delays, 50).as_secs_f64();
    println!("  {:<44} {ratio:.0} times as long", "polling compared with a message, p50");
}

/// Returns the delay of a follower that polls every 50 ms, at a different offset in each round.
async fn one_poll(connection: &mut redis::aio::MultiplexedConnection, key: &str, round: usize) -> Duration {
    let mut follower = connection.clone();
    let name = key.to_owned();
    let follow = tokio::spawn(async move {
        while follower.get::<_, Option<Vec<u8>>>(&name).await.unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Instant::now()
    });
    tokio::time::sleep(Duration::from_millis(50 + round as u64 * 7 % 50)).await;
    let ended = Instant::now();
    let _: () = connection.set(key, vec![b'x'; 1024]).await.unwrap();
    follow.await.unwrap().duration_since(ended)
}

/// Compares hits through a group with plain `GET` commands of the same client library, in turns.
async fn hits(server: &Server, size: usize, time: Duration) {
    println!("hits of {} KiB, {CONCURRENCY} at a time", size / 1024);
    let group = filled(server, size).await;
    let mut connection = plain(server).await;
    for caller in 0..CONCURRENCY {
        let _: () = connection.set(format!("plain {caller}"), vec![b'x'; size]).await.unwrap();
    }
    let nagle = server.connection().await;
    let (mut plain, mut default, mut hits_rate) = (0.0, 0.0, 0.0);
    const TURNS: u32 = 6;
    for _ in 0..TURNS {
        plain += gets_per_second(&connection, size, time / TURNS).await;
        default += gets_per_second(&nagle, size, time / TURNS).await;
        hits_rate += hits_per_second(&group, size, time / TURNS).await;
    }
    let [plain, default, hits_rate] = [plain, default, hits_rate].map(|sum| sum / f64::from(TURNS));
    println!("  {:<44} {plain:>9.0} /s", "plain GET with TCP_NODELAY, as in this crate");
    println!("  {:<44} {default:>9.0} /s", "plain GET with the default settings (Nagle)");
    println!("  {:<44} {hits_rate:>9.0} /s = {:.2} x plain", "hit through a group", hits_rate / plain);
}

/// Compares the time of one hit with that of one `GET`, in turns.
async fn latency(server: &Server) {
    println!("time of one call at a time (1 KiB)");
    let group = filled(server, 1024).await;
    let mut connection = plain(server).await;
    let _: () = connection.set("plain", vec![b'x'; 1024]).await.unwrap();
    let (mut gets, mut hits) = (Vec::new(), Vec::new());
    for _ in 0..100 {
        for _ in 0..100 {
            let started = Instant::now();
            let _: Bytes = connection.get("plain").await.unwrap();
            gets.push(started.elapsed());
        }
        for _ in 0..100 {
            let started = Instant::now();
            group.run("hit 0", || async { Ok::<_, Infallible>(Bytes::new()) }).await.unwrap();
            hits.push(started.elapsed());
        }
    }
    let [get, hit] = [gets, hits].map(|mut times| {
        times.sort_unstable();
        percentile(&times, 50)
    });
    println!("  {:<44} p50 {get:>9.1?}", "plain GET");
    println!("  {:<44} p50 {hit:>9.1?} = {:.2} x plain", "hit", hit.as_secs_f64() / get.as_secs_f64());
}

/// Runs only hits, for a profiler.
async fn profile(server: &Server) {
    let group = filled(server, 1024).await;
    let rate = hits_per_second(&group, 1024, Duration::from_secs(10)).await;
    println!("hits of 1 KiB, {CONCURRENCY} at a time, alone: {rate:.0} /s");
}

async fn filled(server: &Server, size: usize) -> Group<Bytes> {
    let group = group(&connect(&server.url()).await, Duration::from_secs(3600));
    for caller in 0..CONCURRENCY {
        group.put(format!("hit {caller}"), &Bytes::from(noise(size))).await.unwrap();
    }
    group
}

async fn gets_per_second(connection: &redis::aio::MultiplexedConnection, size: usize, time: Duration) -> f64 {
    let connection = connection.clone();
    per_second(time, move |caller| {
        let (mut connection, key) = (connection.clone(), format!("plain {caller}"));
        async move {
            let value: Bytes = connection.get(&key).await.unwrap();
            assert_eq!(value.len(), size);
        }
    })
    .await
}

async fn hits_per_second(group: &Group<Bytes>, size: usize, time: Duration) -> f64 {
    let group = group.clone();
    per_second(time, move |caller| {
        let (group, key) = (group.clone(), format!("hit {caller}"));
        async move {
            let shared = group.run_with_source(&key, || async { Ok::<_, Infallible>(Bytes::new()) }).await.unwrap();
            assert_eq!((shared.value.len(), matches!(shared.source, Source::Hit { .. })), (size, true));
        }
    })
    .await
}
