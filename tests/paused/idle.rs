//! Connections that a healthy Redis closes after its `timeout`, or that the network drops without a word.

use fakes::{
    calls::{key, record},
    job::{Job, answers, call, strict},
};
use support::{LONG, MS, locks::lock_keys, noise};
use tokio::time::{Instant, sleep};
use tower_singleflight::{
    Group, LockError, Mutex,
    backend::{Backend, ErrorKind, Redis},
    group::Source,
};

use crate::rig::{APP, BUDGET, Endpoint, MOMENT, Server, assert_elapsed, group, until, until_stored};

/// Connects with timeouts that cannot be the reason for a new connection.
async fn connect(to: &impl Endpoint) -> Redis {
    to.connect_with(Redis::builder(APP).command_timeout(LONG).transfer_timeout(LONG)).await
}

async fn assert_hit(group: &Group<String>, key: &str) {
    let source = answers([call(group, key, &Job::quick())]).await[0].source;
    assert!(matches!(source, Source::Hit { .. }), "{key}: {source:?}");
}

/// Fails if the first command on a closed connection fails. The test does not yield while Redis closes the connection, so that
/// the handle cannot notice it earlier.
#[tokio::test(start_paused = true)]
async fn closed_connection_fails_no_operation() {
    let server = Server::start();
    let redis = connect(&server).await;
    let values = group(redis).ttl(LONG);
    let close = || assert_ne!(server.close_command_connections(), 0);

    values.put("small", &"stored".to_owned()).await.unwrap();
    close();
    assert_hit(&values, "small").await;

    // A connection that Redis closes again and again without a break is replaced after a pause, so each case has a new handle.
    let values = group(connect(&server).await).ttl(LONG);
    close();
    values.invalidate("small").await.unwrap();
    assert_eq!(values.get("small").await.unwrap(), None);

    let values = group(connect(&server).await).ttl(LONG);
    values.put("large", &noise(100_000)).await.unwrap();
    close();
    values.put("large", &noise(100_000)).await.unwrap();

    let values = group(connect(&server).await).ttl(LONG);
    close();
    answers([strict(&values, "night", &Job::quick())]).await.remove(0).unwrap();

    let mutex = Mutex::new(connect(&server).await, "job").ttl(LONG);
    close();
    let guard = mutex.try_lock().await.unwrap();
    guard.unlock().await.unwrap();

    let guard = Mutex::new(connect(&server).await, "job").ttl(LONG).try_lock().await.unwrap();
    close();
    guard.unlock().await.unwrap();
}

/// Fails if the pause before a new connection grows while each one works for a while, so that commands fail meanwhile.
#[tokio::test(start_paused = true)]
async fn frequently_closed_connections_fail_no_operation() {
    let server = Server::start();
    let values = group(connect(&server).await).ttl(LONG);
    for _ in 0..6 {
        values.invalidate("key").await.unwrap();
        // Connections that close within 100 ms are replaced with backoff.
        sleep(100 * MS + MOMENT).await;
        assert_ne!(server.close_command_connections(), 0);
    }
}

/// Fails if a connection lacks its heartbeat, so that an idle timeout would close it, or if it is replaced without a reason.
#[tokio::test(start_paused = true)]
async fn idle_connections_send_a_heartbeat_every_second() {
    let server = Server::start();
    let proxy = server.proxy();
    let values = group(connect(&proxy).await).ttl(LONG);
    values.put("large", &noise(100_000)).await.unwrap();

    for _ in 0..100 {
        let before = proxy.traffic();
        sleep(1000 * MS + MOMENT).await;
        assert!(proxy.traffic().iter().zip(before).all(|(now, before)| now.sent > before.sent));
    }
    assert_hit(&values, "large").await;
    assert_eq!(proxy.traffic().len(), 3, "for commands, messages and large bodies");
}

/// Fails if commands wait for their timeout on a connection that no longer reaches Redis.
#[tokio::test(start_paused = true)]
async fn silently_dropped_connection_costs_less_than_the_budget() {
    let server = Server::start();
    let proxy = server.proxy();
    let behind_nat = group(connect(&proxy).await).ttl(LONG);
    let other = group(connect(&server).await).ttl(LONG);
    for (key, size) in [("small", 10), ("large", 100_000), ("changed", 10)] {
        behind_nat.put(key, &noise(size)).await.unwrap();
        assert_hit(&behind_nat, key).await;
    }

    proxy.drop_silently();
    let start = Instant::now();
    let invalidation = behind_nat.invalidate("changed");
    let (invalidated, (), ()) =
        tokio::join!(invalidation, assert_hit(&behind_nat, "small"), assert_hit(&behind_nat, "large"));
    invalidated.unwrap();
    assert_elapsed(start, BUDGET / 2..BUDGET);
    assert_eq!(other.get("changed").await.unwrap(), None);
}

/// Fails if a lock is reported as lost because its second release finds it free.
#[tokio::test(start_paused = true)]
async fn release_whose_reply_is_lost_stays_unknown() {
    let server = Server::start();
    let proxy = server.proxy();
    let mutex = Mutex::new(connect(&proxy).await, "job").ttl(LONG);
    // Redis must know the script.
    mutex.try_lock().await.unwrap().unlock().await.unwrap();

    let guard = mutex.try_lock().await.unwrap();
    proxy.mute(true);
    let lose_reply = async {
        until(false, async || server.keys().contains(&lock_keys(APP, "job")[0])).await;
        proxy.cut();
        proxy.mute(false);
    };
    let (unlocked, ()) = tokio::join!(guard.unlock(), lose_reply);
    assert!(matches!(unlocked, Err(LockError::Quorum(_))), "{unlocked:?}");
}

/// Fails if a command that has run is reported as not sent, because its second attempt has found no connection.
#[tokio::test(start_paused = true)]
async fn write_whose_reply_is_lost_stays_unknown() {
    let server = Server::start();
    let proxy = server.proxy();
    let redis = connect(&proxy).await;
    redis.put(&key("other"), record("x", LONG)).await.unwrap();

    let key = key("a");
    proxy.mute(true);
    let lose_reply = async {
        until_stored(&server, &key).await;
        proxy.refuse(true);
        proxy.cut();
    };
    let (put, ()) = tokio::join!(redis.put(&key, record("x", LONG)), lose_reply);
    assert_eq!(put.unwrap_err().kind(), ErrorKind::Unknown);
}
