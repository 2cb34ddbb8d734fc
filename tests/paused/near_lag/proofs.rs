//! The commands that proofs cost, and the warning if they are too slow.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use support::{MS, log::Log};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tower_singleflight::backend::Redis;

use super::{LAG, read, reader, rows, until_near_hit};
use crate::rig::{APP, Endpoint, Server};

const SECOND: Duration = Duration::from_secs(1);

/// The time for which the commands of each rate are counted, in an order that leaves a busy replica nearly idle.
const RATES: [(u32, Duration); 4] =
    [(10_000, Duration::from_millis(500)), (1, Duration::from_secs(5)), (750, SECOND), (50, Duration::from_secs(4))];

#[derive(Clone, Copy, Debug)]
enum Arrivals {
    Even,
    Random,
    /// Twenty at the same time, which share their commands without a near cache.
    Bursts,
}

impl Arrivals {
    fn times(self, rate: u32, length: Duration) -> Vec<Duration> {
        let mut random = StdRng::seed_from_u64(rate.into());
        let time = |number: u32| match self {
            Self::Even => SECOND * number / rate,
            Self::Random => length.mul_f64(random.random()),
            Self::Bursts => SECOND * (number - number % 20) / rate,
        };
        let mut times: Vec<_> = (0..(length * rate).as_secs() as u32).map(time).collect();
        times.sort_unstable();
        times
    }
}

/// Returns the commands at each of the [`RATES`], beyond those of an idle replica. `lag` is `None` for a replica without copies.
async fn commands(lag: Option<Duration>, arrivals: Arrivals, keys: u32, distance: Duration) -> Vec<usize> {
    let server = Server::start();
    let proxy = server.proxy();
    let group = rows(match lag {
        Some(lag) => reader(&proxy, lag).await,
        None => proxy.connect().await,
    });
    for key in 0..keys {
        read(&group, key, 0).await;
    }
    proxy.delay(distance);
    sleep(SECOND).await;

    // Each periodic proof follows an `EVAL` that records the lag, and a `GET`. The end of a count can fall between them.
    let sent = || {
        let commands = proxy.commands();
        let count = |name| commands.iter().filter(|command| *command == name).count();
        commands.len() - count("EVAL") - 2 * count("GET")
    };
    let mut counts = Vec::new();
    for (rate, length) in RATES {
        let before = sent();
        let start = Instant::now();
        let mut hits = JoinSet::new();
        for (number, time) in (0..).zip(arrivals.times(rate, length)) {
            sleep_until(start + time).await;
            let group = group.clone();
            hits.spawn(async move { assert_eq!(read(&group, number % keys, 1).await, 0) });
        }
        hits.join_all().await;
        counts.push(sent() - before);
    }
    counts
}

/// Fails if proofs are sent for hits that are too rare to use them, or to a Redis from which they cannot return in time.
#[tokio::test(start_paused = true)]
async fn reads_and_proofs_are_at_most_a_tenth_more_than_the_commands_without_copies() {
    for arrivals in [Arrivals::Even, Arrivals::Random, Arrivals::Bursts] {
        for (keys, distance) in [(1, 0), (20, 0), (1, 14), (20, 50)] {
            let without = commands(None, arrivals, keys, distance * MS).await;
            for lag in [10 * MS, LAG, 5 * LAG] {
                let with = commands(Some(lag), arrivals, keys, distance * MS).await;
                let case =
                    format!("{arrivals:?}, {keys} keys, {distance} ms away, lag {lag:?}: {with:?} for {without:?}");
                assert!(with.iter().zip(&without).all(|(with, without)| 10 * with <= 11 * without), "{case}");
            }
        }
    }
}

/// Fails if hits ask for the next proof too early, or so late that some of them go to Redis.
#[tokio::test(start_paused = true)]
async fn frequent_hits_need_at_most_two_proofs_per_lag_and_no_reads() {
    for (distance, expected) in [(Duration::ZERO, 130..150), (LAG / 4, 190..220)] {
        let server = Server::start();
        let proxy = server.proxy();
        let group = rows(reader(&proxy, LAG).await);
        proxy.delay(distance);
        until_near_hit(&group, 0, 0).await;

        let before = proxy.commands().len();
        for _ in 0..100 * LAG.as_millis() {
            read(&group, 0, 0).await;
            sleep(MS).await;
        }
        let commands = proxy.commands().split_off(before);
        let reads = commands.iter().filter(|command| *command == "MGET").count();
        assert!(reads == 0 && expected.contains(&commands.len()), "{reads} reads in {} commands", commands.len());
    }
}

#[tokio::test(start_paused = true)]
async fn idle_replica_sends_the_same_commands_as_without_a_lag() {
    let mut counts = Vec::new();
    for builder in [Redis::builder(APP).near_cache(1 << 20), Redis::builder(APP)] {
        for lag in [Duration::ZERO, LAG] {
            let server = Server::start();
            let proxy = server.proxy();
            let group = rows(proxy.connect_with(builder.clone().near_cache_lag(lag)).await);
            for _ in 0..100 {
                read(&group, 0, 0).await;
                sleep(MS).await;
            }

            let before = proxy.commands().len();
            sleep(20 * SECOND).await;
            counts.push(proxy.commands().len() - before);
        }
    }
    assert!(counts[0] > 100 && counts[1] == counts[0] && counts[2..] == [0, 0], "{counts:?}");
}

/// Fails if a short delay is reported, if a lasting one is not, or if it floods the log.
#[tokio::test(start_paused = true)]
async fn redis_that_is_too_far_away_for_the_lag_is_reported() {
    let server = Server::start();
    let proxy = server.proxy();
    let group = rows(reader(&proxy, LAG).await);
    until_near_hit(&group, 0, 0).await;
    let log = Log::install();
    let hit_for = async |length: Duration| {
        let end = Instant::now() + length;
        while Instant::now() < end {
            read(&group, 0, 0).await;
            sleep(MS).await;
        }
    };

    for (distance, length) in [(LAG / 4, 5 * SECOND), (2 * LAG, SECOND), (Duration::ZERO, SECOND), (2 * LAG, SECOND)] {
        proxy.delay(distance);
        hit_for(length).await;
    }
    log.assert(&[]);

    hit_for(10 * SECOND).await;
    log.assert(&[&["WARN", "too far away for a `near_cache_lag` of 20ms", "a round trip takes 4"]]);

    proxy.delay(Duration::ZERO);
    until_near_hit(&group, 0, 0).await;
}
