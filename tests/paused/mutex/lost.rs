//! Locks that end before their release.

use support::{MS, log::Log};
use tokio::time::Instant;

use super::*;
use crate::rig::takes;

/// Removes a renewed lock from Redis, and returns the guard after it has noticed the loss.
async fn robbed(server: &Server, rob: impl AsyncFnOnce()) -> MutexGuard {
    let mutex = process(std::slice::from_ref(server)).await.ttl(RENEWED).auto_renew(true);
    let guard = mutex.lock().await.unwrap();
    rob().await;
    takes(..=RENEWED / 3 + MOMENT, guard.lost()).await;
    assert!(matches!(guard.extend().await, Err(LockError::NotHeld)), "the lock did not expire");
    guard
}

/// Fails if a refused renewal counts as a failed one, or if the previous holder releases the lock of the next one.
#[tokio::test(start_paused = true)]
async fn renewal_detects_deleted_lock() {
    let flushed = async {
        let server = Server::start();
        let guard = robbed(&server, async || server.flush()).await;
        let ended = guard.unlock().await.unwrap_err();
        assert!(matches!(ended, LockError::NotHeld), "{ended}");
        assert_eq!(server.keys().len(), 0, "a lost lock is not restored");
    };
    let replaced = async {
        let server = Server::start();
        let lock = &lock_keys(APP, NAME)[0];
        let by_hand = async || {
            let _: usize = server.run(&["UNLINK", lock]).await;
            server.run::<()>(&["SET", lock, "mine"]).await;
        };
        let guard = robbed(&server, by_hand).await;
        assert!(matches!(guard.unlock().await, Err(LockError::NotHeld)));
    };
    let taken = async {
        let server = Server::start();
        let thief = process(std::slice::from_ref(&server)).await;
        let mut stolen = None;
        let steal = async || {
            let lock = &lock_keys(APP, NAME)[0];
            let _: usize = server.run(&["UNLINK", lock, &format!("{lock}:c")]).await;
            stolen = Some(thief.try_lock().await.unwrap());
        };
        let guard = robbed(&server, steal).await;
        let stolen = stolen.unwrap();
        assert!(matches!(guard.extend_to(LEASE).await, Err(LockError::NotHeld)));
        assert!(matches!(guard.unlock().await, Err(LockError::NotHeld)));
        stolen.extend().await.unwrap();
        assert_eq!(holder(&server, NAME).await, Some(stolen.token().to_string()));
        stolen.unlock().await.unwrap();
    };
    tokio::join!(flushed, replaced, taken);
}

/// Fails if a lock is valid for longer than its lease, a fraction of a millisecond is cut off, or a waiting caller does
/// not notice the end of the lease.
#[tokio::test(start_paused = true)]
async fn lease_has_millisecond_precision() {
    let servers = servers::<1>();
    let (mutex, other) = (process(&servers).await, process(&servers).await);
    warm(&servers).await;
    for (micros, millis) in [(60_000, 60), (250_500, 251), (500_000, 500), (1_000_001, 1_001), (1_500_000, 1_500)] {
        let (asked, lease) = (Instant::now(), Duration::from_micros(micros));
        let guard = mutex.clone().ttl(lease).auto_renew(false).try_lock().await.unwrap();
        let left: u32 = servers[0].run(&["PTTL", &lock_keys(APP, NAME)[0]]).await;
        assert_eq!(left * MS + asked.elapsed(), millis * MS);
        let next = timeout(lease + JITTER + MOMENT, other.lock()).await.expect("the lease has ended").unwrap();
        let waited = asked.elapsed();
        assert!(waited >= lease && guard.valid_until() <= Instant::now(), "{lease:?}: {waited:?}");
        assert!(matches!(guard.unlock().await, Err(LockError::Expired)));
        next.unlock().await.unwrap();
    }
}

/// Fails if half a second is rounded down to zero, which would delete the lock.
#[tokio::test(start_paused = true)]
async fn extension_can_be_half_a_second() {
    let servers = servers::<1>();
    let (mutex, other) = (process(&servers).await.auto_renew(false), process(&servers).await);
    warm(&servers).await;
    let lock = &lock_keys(APP, NAME)[0];
    for lease in [LEASE, 50 * MS] {
        let guard = mutex.lock().await.unwrap();
        for extension in [500 * MS, Duration::from_micros(499_999), 500 * MS] {
            let asked = Instant::now();
            guard.extend_to(extension).await.unwrap();
            let left: u32 = servers[0].run(&["PTTL", lock]).await;
            assert_eq!(left * MS + asked.elapsed(), 500 * MS);
        }
        if lease == LEASE {
            guard.extend().await.unwrap();
            assert!(servers[0].run::<i64>(&["PTTL", lock]).await > 60_000);
            guard.unlock().await.unwrap();
        } else {
            let sent = guard.valid_until();
            let next =
                timeout(500 * MS + JITTER + MOMENT, other.lock()).await.expect("half a second has passed").unwrap();
            assert!(Instant::now() >= sent);
            next.unlock().await.unwrap();
        }
    }
}

/// Fails if the warning does not say which lock was lost, or if it blames only `auto_renew` for an outage.
#[tokio::test(start_paused = true)]
async fn warning_names_each_lost_lock_and_more_than_one_remedy() {
    let server = Server::start();
    let nodes = handles(std::slice::from_ref(&server)).await;
    let names = ["report:7", "report:8"];
    let mut guards = Vec::new();
    for name in names {
        guards.push(mutex(&nodes, name).ttl(RENEWED).auto_renew(true).lock().await.unwrap());
    }

    server.pause();
    sleep(RENEWED).await;
    let log = Log::install();
    drop(guards);
    let [first, second] = names.map(|name| [name, "was lost", "Redis was unreachable", "spawn_blocking"]);
    log.assert(&[&first, &second]);
}
