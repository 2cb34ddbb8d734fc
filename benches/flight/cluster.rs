//! A cluster compared with a single server, in turns.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use redis::aio::MultiplexedConnection;
use support::{Server, cluster::Cluster};
use tower_singleflight::Mutex;

use crate::measure::{PAUSE, connect, group, one_flight, percentile, ping};

const ROUNDS: usize = 300;

/// The messages that are published one after the other.
const MESSAGES: u32 = 5000;

pub async fn run(cluster: Cluster) {
    let server = Server::start();
    println!("a cluster of three primaries and three replicas beside a single server ({ROUNDS} rounds, in turns)");
    let mut sides = [Side::new("single", &server.url()).await, Side::new("cluster", &cluster.url()).await];
    let (mut connection, mut pings) = (server.connection().await, Vec::new());
    let before = (scripts(&server).await, scripts_on(&cluster).await, messages(&cluster).await);
    for round in 0..ROUNDS {
        for side in &mut sides {
            side.delays.extend(one_flight(&side.groups, &format!("delay {round}"), 512).await);
        }
        tokio::time::sleep(PAUSE).await;
        pings.push(ping(&mut connection).await);
    }
    let after = (scripts(&server).await, scripts_on(&cluster).await, messages(&cluster).await);
    for side in &mut sides {
        for _ in 0..ROUNDS {
            let [holder, waiter] = side.mutexes.clone();
            side.handovers.push(handover(holder, waiter).await);
        }
    }
    pings.sort_unstable();
    let ping = percentile(&pings, 50);
    let print = |label: &str, times: &mut Vec<Duration>| {
        times.sort_unstable();
        let (p50, p99) = (percentile(times, 50), percentile(times, 99));
        let ratio = p50.as_secs_f64() / ping.as_secs_f64();
        println!("  {label:<44} p50 {p50:>9.1?}  p99 {p99:>9.1?}  p50 = {ratio:.2} x PING");
    };
    for side in &mut sides {
        print(&format!("{}: follower", side.name), &mut side.delays);
        print(&format!("{}: handover of a lock", side.name), &mut side.handovers);
    }
    let per_flight = |before: u64, after: u64| (after - before) as f64 / ROUNDS as f64;
    println!("  {:<44} {:.2}", "single: scripts per flight", per_flight(before.0, after.0));
    println!("  {:<44} {:.2}", "cluster: scripts per flight", per_flight(before.1, after.1));
    println!("  {:<44} {:.2}", "cluster: messages between servers per flight", per_flight(before.2, after.2));
    for command in ["PUBLISH", "SPUBLISH"] {
        publish(&cluster, command).await;
    }
}

/// Two replicas of an application.
struct Side {
    name: &'static str,
    groups: [tower_singleflight::Group<bytes::Bytes>; 2],
    mutexes: [Mutex; 2],
    delays: Vec<Duration>,
    handovers: Vec<Duration>,
}

impl Side {
    async fn new(name: &'static str, url: &str) -> Self {
        let replicas = [connect(url).await, connect(url).await];
        let groups = replicas.each_ref().map(|redis| group(redis, Duration::ZERO));
        for key in 0..50 {
            // All servers then know the scripts.
            groups[0].run(format!("warm {key}"), || async { Ok::<_, Infallible>(bytes::Bytes::new()) }).await.unwrap();
        }
        let mutexes = replicas.map(|redis| Mutex::new(redis, "handover"));
        Self { name, groups, mutexes, delays: Vec::new(), handovers: Vec::new() }
    }
}

/// Returns the time from the release of a lock by one replica to its acquisition by the other.
async fn handover(holder: Mutex, waiter: Mutex) -> Duration {
    let held = holder.lock().await.unwrap();
    let waiting = tokio::spawn(async move { (waiter.lock().await.unwrap(), Instant::now()) });
    tokio::time::sleep(PAUSE).await;
    let released = Instant::now();
    held.unlock().await.unwrap();
    let (guard, acquired) = waiting.await.unwrap();
    guard.unlock().await.unwrap();
    acquired - released
}

/// Returns the number of scripts that a server has executed.
async fn scripts(server: &Server) -> u64 {
    let statistics: String = server.run(&["INFO", "commandstats"]).await;
    let calls = statistics.lines().find_map(|line| line.strip_prefix("cmdstat_evalsha:calls=")?.split(',').next());
    calls.map_or(0, |calls| calls.parse().unwrap())
}

async fn scripts_on(cluster: &Cluster) -> u64 {
    let mut sum = 0;
    for server in &cluster.servers[..cluster.primaries] {
        sum += scripts(server).await;
    }
    sum
}

/// Returns the number of messages that the servers have sent to each other for `PUBLISH`.
async fn messages(cluster: &Cluster) -> u64 {
    let mut sum = 0_u64;
    for server in &cluster.servers {
        let info: String = server.run(&["CLUSTER", "INFO"]).await;
        let sent = info.lines().find_map(|line| line.strip_prefix("cluster_stats_messages_publish_sent:"));
        sum += sent.map_or(0, |sent| sent.trim().parse().unwrap());
    }
    sum
}

/// Prints the time of a message, which all servers of the cluster receive, or only those of one slot.
async fn publish(cluster: &Cluster, command: &str) {
    let channel = "inbox";
    let owner = &cluster.servers[cluster.owner(channel).await];
    let mut connection: MultiplexedConnection = owner.connection().await;
    let start = Instant::now();
    for _ in 0..MESSAGES / 50 {
        let mut pipeline = redis::pipe();
        for _ in 0..50 {
            pipeline.cmd(command).arg(channel).arg(vec![b'x'; 512]).ignore();
        }
        let () = pipeline.query_async(&mut connection).await.unwrap();
    }
    println!("  {:<44} {:.1?}", format!("cluster: {command}, one after the other"), start.elapsed() / MESSAGES);
}
