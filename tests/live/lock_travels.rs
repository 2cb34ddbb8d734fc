//! The connections and exchanges of lock operations.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use tokio::time::timeout;
use tower_singleflight::{
    backend::{
        ErrorKind, Fence,
        contract::{LockName, LockReplica},
    },
    protocol::lock::{Acquired, Extended, Grant, Release},
};

use crate::{
    scripts::declared,
    support::{
        Proxy, Server,
        calls::{LONG, PATIENCE},
        fleet::until,
        locks::{StoredLock, acquire, ask, back, grant, lock_keys, waiting},
        patient,
        proxy::Traffic,
    },
};

/// Calls every operation in all its forms, and reports each.
async fn every_operation(redis: &LockReplica, lock: &LockName, done: impl AsyncFn(&str)) {
    let fence = grant(redis, lock, ask("a", LONG)).await;
    done("acquire").await;
    for ticket in [1, 2] {
        acquire(redis, lock, waiting("b", ticket)).await;
        done("acquire of a taken lock").await;
    }
    redis.extend(lock, "a", Some(1), LONG).await.unwrap();
    done("extend").await;
    redis.extend(lock, "a", Some(0), LONG).await.unwrap();
    done("late extend").await;
    redis.raise(lock, "a", fence.next()).await.unwrap();
    done("raise").await;
    redis.inspect(lock).await.unwrap();
    done("inspect").await;
    redis.release(lock, Release { ticket: Some(1), ..back("b") }).await.unwrap();
    done("release of a ticket").await;
    redis.release(lock, back("a")).await.unwrap();
    done("release with a waiting caller").await;
    redis.release(lock, back("b")).await.unwrap();
    done("release without a waiting caller").await;
    grant(redis, lock, ask("c", LONG)).await;
    done("acquire after a release").await;
    redis.release(lock, Release { undo: true, ..back("c") }).await.unwrap();
    done("undo").await;
}

/// Fails if an operation needs more than one exchange, once the server knows the scripts.
#[tokio::test]
async fn lock_operation_is_one_exchange() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis = patient("exchanges").connect(&proxy.url()).await.unwrap().into();
    every_operation(&redis, &LockName::new("first"), async |_| {}).await;
    let before = Cell::new(proxy.exchanges());
    every_operation(&redis, &LockName::new("second"), async |what| {
        let now = proxy.exchanges();
        assert_eq!(now - before.replace(now), 1, "exchanges of one {what}");
    })
    .await;
}

/// Fails if a lock script uses a key that it does not declare.
#[tokio::test]
async fn lock_script_uses_only_declared_keys() {
    let server = Server::start();
    let redis = patient("declared").connect(&server.url()).await.unwrap().into();
    let counts = declared(&server, async || every_operation(&redis, &LockName::new("a"), async |_| {}).await).await;
    assert_eq!(counts, BTreeSet::from([(true, 3), (true, 4)]));
}

/// Fails if a lost subscription is not reported to waiting callers, or if a repeated request keeps the old inbox.
#[tokio::test]
async fn lost_subscription_makes_waiting_callers_retry() {
    let server = Server::start();
    let connect = async || LockReplica::from(patient("lost").connect(&server.url()).await.unwrap());
    let (a, b) = (connect().await, connect().await);
    let locks = ["one", "two"].map(LockName::new);
    let mut grants = locks.each_ref().map(|lock| b.grants(lock));
    let mut fences = Vec::new();
    for lock in &locks {
        fences.push(grant(&a, lock, ask("a", LONG)).await);
        for ticket in [1, 2] {
            acquire(&b, lock, waiting("b", ticket)).await;
        }
    }
    let killed: usize = server.run(&["CLIENT", "KILL", "TYPE", "pubsub"]).await;
    assert_eq!(killed, 2);
    for ((lock, grants), fence) in locks.iter().zip(&mut grants).zip(fences) {
        assert_eq!(timeout(PATIENCE, grants.next()).await.unwrap(), None);
        // The caller with the other ticket does not repeat its request.
        assert!(matches!(acquire(&b, lock, waiting("b", 2)).await, Acquired::Taken(_)));
        assert!(a.release(lock, back("a")).await.unwrap());
        let sent_grant = timeout(PATIENCE, grants.next()).await.unwrap();
        assert_eq!(sent_grant, Some(Grant { ticket: 2, seq: 1, fence: fence.next() }));
        assert!(b.release(lock, back("b")).await.unwrap());
        assert_eq!(b.inspect(lock).await.unwrap(), None);
    }
}

/// Fails if a request that does not wait needs a subscription.
#[tokio::test]
async fn request_without_waiting_needs_no_subscription() {
    let server = Server::start();
    let redis: LockReplica = patient("mute").connect(&server.url()).await.unwrap().into();
    let lock = LockName::new("mute");
    grant(&redis, &lock, ask("a", LONG)).await;
    // New subscriptions fail.
    let () = server.run(&["ACL", "SETUSER", "default", "-subscribe"]).await;
    let _: usize = server.run(&["CLIENT", "KILL", "TYPE", "pubsub"]).await;
    until(true, async || redis.acquire(&lock, waiting("b", 1), None).await.is_err()).await;
    assert!(matches!(acquire(&redis, &lock, ask("b", LONG)).await, Acquired::Taken(_)));
    assert!(matches!(redis.extend(&lock, "a", Some(1), LONG).await.unwrap(), Extended::Held(..)));
    assert!(redis.release(&lock, back("a")).await.unwrap());
    grant(&redis, &lock, ask("b", LONG)).await;
}

/// Fails if the answer to `WAIT` is ignored. A lock without enough acknowledgements is an error, and can be undone.
#[tokio::test]
async fn min_replicas_must_acknowledge_lock() {
    let primary = Server::start();
    let follower = Server::start_with(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    until(true, async || primary.run::<String>(&["INFO", "replication"]).await.contains("state=online")).await;
    let redis: LockReplica = patient("replicas").connect(&primary.url()).await.unwrap().into();
    let [name, _] = lock_keys("replicas", "a");
    let plain = LockName::new("a");
    let one = plain.clone().acknowledged_by(1, PATIENCE);
    let laid = async || StoredLock::read(&follower, &name).await.expect("the replica has the lock");
    let fence = grant(&redis, &one, ask("a", LONG)).await;
    assert_eq!(laid().await.token, "a");
    assert_eq!(redis.extend(&one, "a", Some(2), LONG).await.unwrap(), Extended::Held(fence, 2));
    assert_eq!(laid().await.seq, 2);
    let two = plain.clone().acknowledged_by(2, Duration::from_millis(100));
    // The only replica may need longer than that to be counted.
    until(true, async || {
        let few = redis.extend(&two, "a", Some(3), LONG).await.unwrap_err();
        assert_eq!(few.kind(), ErrorKind::Unknown);
        few.to_string().contains("1 of 2 Redis replicas")
    })
    .await;
    // A refusal needs no acknowledgement.
    assert!(matches!(acquire(&redis, &two, ask("b", LONG)).await, Acquired::Taken(_)));
    assert!(redis.release(&two, Release { seq: 3, ..back("a") }).await.unwrap());
    let few = redis.acquire(&two, ask("b", LONG), None).await.unwrap_err();
    assert_eq!((few.kind(), few.may_have_run()), (ErrorKind::Unknown, true));
    assert_eq!(redis.inspect(&two).await.unwrap().expect("the lock was granted").0.token, "b");
    assert!(redis.release(&two, Release { undo: true, ..back("b") }).await.unwrap());
    assert_eq!(redis.inspect(&two).await.unwrap(), None);
    // A replica that hangs does not acknowledge the lock.
    follower.pause();
    let brief = plain.acknowledged_by(1, Duration::from_millis(20));
    let none = redis.acquire(&brief, ask("c", LONG), None).await.unwrap_err();
    assert!(none.to_string().contains("0 of 1 Redis replicas"), "{none}");
    // `WAIT` ends before the request times out, whatever its limit.
    let body = Duration::from_secs(2);
    let redis: LockReplica = patient("r").transfer_timeout(body).connect(&primary.url()).await.unwrap().into();
    let none = redis.acquire(&one, ask("c", LONG), None).await.unwrap_err();
    assert!(none.to_string().contains("0 of 1 Redis replicas"), "{none}");
    follower.resume();
}

/// Fails if an undo overtakes its acquisition, or if other locks wait for the acknowledgements of replicas.
#[tokio::test]
async fn undo_never_overtakes_acquisition() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis: LockReplica = patient("order").transfer_timeout(LONG).connect(&proxy.url()).await.unwrap().into();
    let plain = LockName::new("plain");
    let lock = LockName::new("a").acknowledged_by(1, LONG);
    grant(&redis, &plain, ask("a", LONG)).await;
    let undo = Release { undo: true, ..back("a") };
    // Sends the acquisition, and drops it while Redis waits for replicas that do not exist.
    tokio::select! {
        biased;
        _ = redis.acquire(&lock, ask("a", LONG), None) => panic!("no replica acknowledges the lock"),
        () = until(1, async || server.run::<i64>(&["EXISTS", &lock_keys("order", "a")[0]]).await) => {}
    }
    // Other locks are served long before `WAIT` ends.
    let inspected = timeout(PATIENCE, redis.inspect(&plain)).await.expect("other locks do not wait");
    assert!(inspected.unwrap().is_some());
    let end_wait = until(true, async || {
        let clients: String = server.run(&["CLIENT", "LIST"]).await;
        let Some(waiting) = clients.lines().find(|client| client.contains("cmd=wait")) else { return false };
        server.run(&["CLIENT", "UNBLOCK", waiting.split(['=', ' ']).nth(1).unwrap()]).await
    });
    assert!(tokio::join!(redis.release(&lock, undo), end_wait).0.unwrap());
    let lock = lock.acknowledged_by(1, Duration::ZERO);
    assert!(!redis.raise(&lock, "a", Fence(1)).await.unwrap());
    assert_eq!(redis.extend(&lock, "a", Some(1), LONG).await.unwrap(), Extended::Gone);
    assert_eq!(redis.inspect(&lock).await.unwrap(), None);
    // Five scripts, three of which the server did not know.
    let waits = |on: &Traffic| on.commands.iter().any(|name| name == "WAIT");
    let waited: Vec<_> = proxy.traffic().into_iter().filter(waits).collect();
    let [on] = &waited[..] else { panic!("one connection uses WAIT: {waited:?}") };
    let count = |wanted: &str| on.commands.iter().filter(|name| *name == wanted).count();
    assert_eq!(["EVALSHA", "EVAL"].map(count), [5, 3], "{on:?}");
}
