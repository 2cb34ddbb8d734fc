//! A held lock, and other callers.

use support::MS;
use tokio::time::Instant;
use tower_singleflight::mutex::Token;

use super::*;

/// Fails if the token belongs to the mutex instead of the guard.
#[tokio::test(start_paused = true)]
async fn expired_guard_cannot_release_next_holder() {
    let servers = servers::<3>();
    let mutex = process(&servers).await;
    let (short, long) = (mutex.clone().ttl(300 * MS).auto_renew(false), mutex.clone());
    let first = short.lock().await.unwrap();
    let waiting = tokio::spawn(async move { long.lock().await });
    let second = timeout(300 * MS + JITTER + MOMENT, waiting).await.expect("the first lease ends").unwrap().unwrap();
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

#[tokio::test(start_paused = true)]
async fn taken_lock_reports_holder_and_time() {
    let servers = servers::<3>();
    for nodes in [1, 3] {
        let servers = &servers[..nodes];
        warm(servers).await;
        let (mutex, other) = (process(servers).await, process(servers).await);
        let guard = mutex.clone().metadata("host a, since nine").lock().await.unwrap();
        let valid_until = guard.valid_until();
        for server in servers {
            until(Some(guard.token().to_string()), async || holder(server, NAME).await).await;
        }
        let refused = other.try_lock().await.unwrap_err();
        let LockError::Taken(taken) = &refused else { panic!("{refused}") };
        assert_eq!(taken.holder.as_deref(), Some("host a, since nine"));
        assert!(taken.expires_in.is_some_and(|left| left <= LEASE && left > LEASE - MOMENT), "{taken:?}");
        assert!(taken.nodes.len() > nodes / 2, "{taken:?}");
        assert!(refused.to_string().contains("host a, since nine"), "{refused}");
        let waited = other.lock_timeout(1000 * MS).await.unwrap_err();
        assert!(std::error::Error::source(&waited).is_some_and(|last| last.to_string().contains("host a")), "{waited}");
        let fence = guard.fence().await.unwrap();
        let info = other.info().await.unwrap().unwrap();
        assert!(info.fence >= fence, "a quorum has this fence");
        assert_eq!(info.metadata.as_deref(), Some("host a, since nine"));
        assert!(info.expires_in.abs_diff(LEASE - 1000 * MS) <= 2 * MOMENT && info.nodes.len() > nodes / 2, "{info:?}");
        assert!(valid_until > Instant::now());
        guard.unlock().await.unwrap();
        assert_eq!(other.info().await.unwrap(), None);
    }
}
