//! Guards that are dropped in unusual waiters. The drop must not block, and must release the lock.

use std::thread;

use tokio::{runtime, time::timeout};
use tower_singleflight::LockError;

use super::*;
use crate::support::{Proxy, calls::PATIENCE};

/// Fails if dropping a guard on a thread without a runtime panics, or waits for Redis.
#[tokio::test]
async fn guard_can_be_dropped_without_runtime() {
    let servers = servers::<1>();
    let mutex = process(&servers).await;
    for renew in [false, true] {
        let guard = mutex.clone().auto_renew(renew).lock().await.unwrap();
        servers[0].pause();
        let dropping = tokio::task::spawn_blocking(|| thread::spawn(|| drop(guard)).join());
        timeout(PATIENCE, dropping)
            .await
            .expect("the drop does not wait for Redis")
            .unwrap()
            .expect("the drop does not panic");
        servers[0].resume();
        gone(&servers, NAME).await;
    }
}

/// Fails if dropping a guard needs another thread of the runtime.
#[test]
fn guard_can_be_dropped_on_only_thread_of_runtime() {
    let servers = servers::<1>();
    let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mutex = runtime.block_on(process(&servers));
    let within = runtime.block_on(async {
        let guard = mutex.lock().await.unwrap();
        servers[0].pause();
        drop(guard);
        servers[0].resume();
        gone(&servers, NAME).await;
        mutex.lock().await.unwrap()
    });
    servers[0].pause();
    drop(within);
    servers[0].resume();
    runtime.block_on(gone(&servers, NAME));
}

/// Fails if a guard that is dropped during a panic does not release the lock.
#[tokio::test]
async fn guard_is_released_during_panic() {
    let servers = servers::<1>();
    let mutex = process(&servers).await;
    let task = tokio::spawn({
        let mutex = mutex.clone();
        async move {
            let _guard = mutex.lock().await.unwrap();
            panic!("on purpose");
        }
    });
    assert!(task.await.unwrap_err().is_panic());
    gone(&servers, NAME).await;
    mutex.try_lock().await.unwrap().unlock().await.unwrap();
}

/// Fails if dropping a guard after the end of its runtime panics or hangs. The lock can only expire.
#[test]
fn guard_can_be_dropped_after_runtime_ended() {
    let servers = servers::<1>();
    let runtime = || runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (ends, lives) = (runtime(), runtime());
    let guard = ends.block_on(async { process(&servers).await.auto_renew(true).lock().await.unwrap() });
    let token = Some(guard.token().to_string());
    // Waits for its thread, which could otherwise still send the release.
    drop(ends);
    lives.block_on(async {
        drop(guard);
        assert_eq!(holder(&servers[0], NAME).await, token);
    });
}

/// Fails if dropping a guard needs a timer of its runtime, which has ended, while the runtime of its connections
/// continues.
#[test]
fn guard_can_be_dropped_after_runtime_ended_while_connection_lives() {
    let servers = servers::<1>();
    let runtime = || runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (ends, lives) = (runtime(), runtime());
    let mutex = lives.block_on(process(&servers));
    let guard = ends.block_on(mutex.lock()).unwrap();
    drop(ends);
    drop(guard);
    assert!(lives.block_on(mutex.is_locked()).unwrap(), "no task releases the lock");
}

/// Fails if a release that failed during an outage is not repeated before the lease ends.
#[tokio::test]
async fn release_is_repeated_after_outage() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let mutex = mutex(&[Redis::connect(&proxy.url(), APP).await.unwrap()], NAME);
    for unlock in [false, true] {
        let guard = mutex.lock().await.unwrap();
        let token = Some(guard.token().to_string());
        proxy.refuse(true);
        proxy.cut();
        if unlock {
            let failed = guard.unlock().await;
            assert!(matches!(failed, Err(LockError::Quorum(_))), "{failed:?}");
        } else {
            drop(guard);
        }
        assert_eq!(holder(&server, NAME).await, token, "Redis still holds the lock");
        proxy.refuse(false);
        gone(std::slice::from_ref(&server), NAME).await;
        // The handle may refuse requests for a moment after an outage.
        until(true, async || mutex.try_lock().await.is_ok()).await;
        gone(std::slice::from_ref(&server), NAME).await;
    }
}

/// Fails if a time limit of zero ends before the answer to the first attempt, or waits for a holder.
#[tokio::test]
async fn zero_timeout_makes_one_attempt() {
    let servers = servers::<1>();
    let distant = Proxy::start(servers[0].port()).await;
    distant.delay(Duration::from_millis(5));
    let distant = mutex(&[Redis::connect(&distant.url(), APP).await.unwrap()], NAME);

    distant.lock_timeout(Duration::ZERO).await.unwrap().unlock().await.unwrap();
    distant.clone().wait_timeout(Duration::ZERO).with_lock(async || ()).await.unwrap();

    let _held = process(&servers).await.lock().await.unwrap();
    let error = distant.lock_timeout(Duration::ZERO).await.unwrap_err();
    let LockError::TimedOut { last: Some(last), .. } = error else { panic!("{error:?}") };
    assert!(matches!(*last, LockError::Taken(_)), "{last:?}");
}
