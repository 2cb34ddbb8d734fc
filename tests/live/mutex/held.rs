//! A held lock, and other callers.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tokio::time::{Instant, timeout};
use tower_singleflight::{LockError, mutex::Token};

use super::*;
use crate::support::{calls::PATIENCE, fleet::MS};

/// Fails if the token belongs to the mutex instead of the guard.
#[tokio::test]
async fn expired_guard_cannot_release_next_holder() {
    let servers = servers::<3>();
    let mutex = process(&servers).await;
    let (short, long) = (mutex.clone().ttl(300 * MS), mutex.clone());
    let first = short.lock().await.unwrap();
    let waiting = tokio::spawn(async move { long.lock().await });
    let second = timeout(PATIENCE, waiting).await.expect("the first lease ends").unwrap().unwrap();
    assert!(matches!(first.unlock().await, Err(LockError::Expired)));
    // A caller that has given up cannot release the lock either.
    assert!(matches!(mutex.lock_timeout(20 * MS).await, Err(LockError::TimedOut { .. })));
    assert!(is_taken(mutex.try_lock().await));
    assert!(matches!(mutex.from_token(Token::random()).await, Err(LockError::NotHeld)));
    // One node may have refused the second lock, because the first lease ended there a moment later.
    let (token, mut held) = (second.token().to_string(), 0);
    for server in &servers {
        held += usize::from(holder(server, NAME).await.as_ref() == Some(&token));
    }
    assert!(held >= 2, "{held} of 3 nodes hold the second lock");
    second.unlock().await.unwrap();
    empty(&servers).await;
}

/// Fails if the mutex accepts a lease that Redis does not support.
#[tokio::test]
async fn longest_ttl_is_supported_by_redis() {
    let servers = servers::<1>();
    let mutex = process(&servers).await;
    let years = |years: u64| Duration::from_secs(years * 366 * 24 * 3600);
    let longest = |ttl| catch_unwind(AssertUnwindSafe(|| mutex.clone().ttl(ttl)));
    assert!(longest(years(35)).is_err());
    let mutex = longest(years(30)).unwrap();
    let guard = mutex.lock().await.unwrap();
    let sure = guard.valid_until() - Instant::now();
    assert!(mutex.info().await.unwrap().unwrap().expires_in > sure);
    guard.unlock().await.unwrap();
}

#[tokio::test]
async fn token_transfers_lock_to_another_process() {
    let servers = servers::<3>();
    let (mutex, other, third) = (process(&servers).await, process(&servers).await, process(&servers).await);
    // An acquisition that is still on its way to the last node could arrive after the release by the other process.
    let guard = lock_on_every_node(&mutex.clone().metadata("host a"), &servers).await;
    let fence = guard.fence().await.unwrap();
    let text = guard.into_token().to_string();
    assert!(is_taken(third.try_lock().await), "the lock was not released");
    let guard = other.from_token(text.parse().unwrap()).await.unwrap();
    // The fence is the same, or a greater one of a node that had not answered before.
    assert!(guard.fence().await.unwrap() >= fence);
    assert_eq!(guard.token().as_str(), text);
    // The requests of this process count, although the previous process may have used greater numbers.
    for _ in 0..3 {
        guard.extend().await.unwrap();
    }
    assert_eq!(third.info().await.unwrap().unwrap().metadata.as_deref(), Some("host a"));
    guard.unlock().await.unwrap();
    gone(&servers, NAME).await;
    assert!(matches!(mutex.from_token(text.parse().unwrap()).await, Err(LockError::NotHeld)));
    let next = third.try_lock().await.unwrap();
    assert!(next.fence().await.unwrap() > fence);
}

#[tokio::test]
async fn taken_lock_reports_holder_and_time() {
    let servers = servers::<3>();
    for nodes in [1, 3] {
        let servers = &servers[..nodes];
        warm(servers).await;
        let (mutex, other) = (process(servers).await, process(servers).await);
        let guard = mutex.clone().metadata("host a, since nine").lock().await.unwrap();
        let until = guard.valid_until();
        for server in servers {
            crate::support::fleet::until(Some(guard.token().to_string()), async || holder(server, NAME).await).await;
        }
        let refused = other.try_lock().await.unwrap_err();
        let LockError::Taken(taken) = &refused else { panic!("{refused}") };
        assert_eq!(taken.holder.as_deref(), Some("host a, since nine"));
        assert!(taken.expires_in.is_some_and(|left| left <= LEASE && left > LEASE / 2), "{taken:?}");
        assert!(taken.nodes.len() > nodes / 2, "{taken:?}");
        assert!(refused.to_string().contains("host a, since nine"), "{refused}");
        let waited = other.lock_timeout(1000 * MS).await.unwrap_err();
        assert!(std::error::Error::source(&waited).is_some_and(|last| last.to_string().contains("host a")), "{waited}");
        let fence = guard.fence().await.unwrap();
        let info = other.info().await.unwrap().unwrap();
        assert!(info.fence >= fence, "a quorum has this fence");
        assert_eq!(info.metadata.as_deref(), Some("host a, since nine"));
        assert!(info.expires_in <= LEASE && info.expires_in > LEASE / 2 && info.nodes.len() > nodes / 2, "{info:?}");
        assert!(until > Instant::now());
        guard.unlock().await.unwrap();
        assert_eq!(other.info().await.unwrap(), None);
    }
}

/// Fails if an operation does not succeed after Redis has forgotten its scripts.
#[tokio::test]
async fn operations_succeed_after_script_flush() {
    let servers = servers::<1>();
    let (mutex, other) = (process(&servers).await, process(&servers).await);
    let forget = async || servers[0].run::<()>(&["SCRIPT", "FLUSH"]).await;
    for _ in 0..3 {
        forget().await;
        let guard = mutex.lock().await.unwrap();
        let waiter = tokio::spawn({
            let other = other.clone();
            async move { other.lock().await }
        });
        waiting(&servers[0], NAME, 1).await;
        forget().await;
        guard.extend().await.unwrap();
        forget().await;
        guard.unlock().await.unwrap();
        let next = timeout(PATIENCE, waiter).await.expect("the lock was released").unwrap().unwrap();
        forget().await;
        drop(next);
        gone(&servers, NAME).await;
    }
}
