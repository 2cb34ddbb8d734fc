//! The connections and exchanges of many locks.

use std::{slice, time::Duration};

use tower_singleflight::{SingleflightLayer, backend::Redis};

use super::*;
use crate::support::{
    Proxy,
    fleet::{Job, answers, assert_all, call, group},
};

/// Fails if a mutex or a waiting caller opens another connection. Layers, groups and locks share those of their
/// handle.
#[tokio::test]
async fn locks_share_connections_of_handle() {
    let server = Server::start();
    let servers = slice::from_ref(&server);
    let (mut connection, other) = (server.connection().await, handles(servers).await);
    let mut clients = async || -> usize {
        let list: String = redis::cmd("CLIENT").arg("LIST").query_async(&mut connection).await.unwrap();
        list.lines().count()
    };
    // Each handle has one connection for small commands and one for messages. One for large bodies is opened on demand.
    until(1 + 2, &mut clients).await;
    let redis = handles(servers).await;
    let layer = SingleflightLayer::new(redis[0].clone(), "test");
    let group = group(redis[0].clone()).ttl(Duration::from_secs(60));
    let job = Job::sized(200_000);
    job.release();
    assert_all(&answers([call(&group, "large", &job)]).await, &job.value(1));
    until(1 + 2 + 3, &mut clients).await;

    let held = "held by the other";
    let blocker = mutex(&other, held).lock().await.unwrap();
    let (mut guards, mut waiters) = (Vec::new(), tokio::task::JoinSet::new());
    for number in 0..100 {
        guards.push(mutex(&redis, &format!("lock {number}")).auto_renew(true).lock().await.unwrap());
        let name = if number % 2 == 0 { held.to_owned() } else { format!("held {number}") };
        if number % 2 == 1 {
            std::mem::forget(mutex(&other, &name).lock().await.unwrap());
        }
        let waiter = mutex(&redis, &name);
        waiters.spawn(async move { waiter.lock().await.map(drop) });
    }
    // The callers of one process are one caller for Redis.
    waiting(&server, held, 1).await;
    for number in (1..100).step_by(2) {
        waiting(&server, &format!("held {number}"), 1).await;
    }
    // Redis may still list the connection with which the test has just looked at a queue.
    until(1 + 2 + 3, &mut clients).await;
    assert_all(&answers([call(&group, "another", &job)]).await, &job.value(2));
    assert_eq!(clients().await, 1 + 2 + 3);
    drop((blocker, layer));
    waiters.shutdown().await;
    drop(guards);
    assert_eq!(clients().await, 1 + 2 + 3);
}

/// Fails if locks that were acquired at different times are renewed at different times.
#[tokio::test]
async fn renewals_are_sent_together() {
    const LOCKS: usize = 100;
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis = [Redis::connect(&proxy.url(), APP).await.unwrap()];
    let lease = Duration::from_secs(4);
    let mut guards = Vec::new();
    for number in 0..LOCKS {
        let mutex = mutex(&redis, &format!("lock {number}")).ttl(lease).auto_renew(true);
        guards.push(mutex.lock().await.unwrap());
        // Spreads the locks over most of the time between two renewals.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // Pings and reconnects may come in between.
    let scripts = || proxy.commands().iter().filter(|command| command.starts_with("EVAL")).count();
    let before = (proxy.exchanges(), scripts());
    until(true, async || scripts() >= before.1 + 4 * LOCKS).await;
    let (exchanges, renewals) = (proxy.exchanges() - before.0, scripts() - before.1);
    println!("{renewals} renewals of {LOCKS} locks were sent in {exchanges} exchanges");
    assert!(exchanges <= renewals / 4, "{renewals} renewals in {exchanges} exchanges");
    assert!(guards.iter().all(|guard| guard.valid_until() > tokio::time::Instant::now()));
}
