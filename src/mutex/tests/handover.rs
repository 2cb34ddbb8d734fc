//! Locks that another process takes over.

use super::*;
use crate::backend::lock::LockBackend;

#[tokio::test(start_paused = true)]
async fn token_transfers_lock_to_another_process() {
    let nodes = Faulty::three();
    let (here, there) = (Mutex::new(nodes.clone(), "job"), Mutex::new(elsewhere(&nodes), "job"));
    let guard = here.lock().await.unwrap();
    let fence = guard.fence().await.unwrap();
    let text = guard.into_token().to_string();
    tokio::time::advance(TTL / 2).await;
    assert!(is_taken(there.try_lock().await), "the lock was not released");
    let guard = there.from_token(text.parse().unwrap()).await.unwrap();
    assert_eq!(guard.fence().await.unwrap(), fence);
    assert_eq!(guard.valid_until() - Instant::now(), SURE);
    tokio::time::advance(TTL / 2 + MS).await;
    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();
    assert!(!here.is_locked().await.unwrap());
}

/// Fails if a ticket stays in a queue after its token was handed over.
#[tokio::test(start_paused = true)]
async fn handover_leaves_queues() {
    let nodes = Faulty::three();
    let other = Mutex::new(nodes[2].replica(), "job");
    let stranger = other.lock().await.unwrap();
    let mutex = Mutex::new(nodes.clone(), "job");
    let guard = mutex.lock().await.unwrap();
    let token = guard.into_token();
    settle().await;
    let adopted = Mutex::new(elsewhere(&nodes), "job").from_token(token).await.unwrap();
    adopted.unlock().await.unwrap();
    stranger.unlock().await.unwrap();
    assert!(!other.is_locked().await.unwrap());
}

/// Fails if an extension that was sent before the handover shortens the lease of the new holder. Two holders would be
/// valid then.
#[tokio::test(start_paused = true)]
async fn late_extension_does_not_affect_new_holder() {
    let memory = Memory::new();
    let (slow, quick) = (Faulty::on(memory.replica()), Faulty::on(memory.replica()));
    let guard = Mutex::new(slow.clone(), "job").lock().await.unwrap();
    slow.set(Mode::Late(100 * MS));
    // The caller has given up, and the request is still in flight. The same can happen to a renewal.
    let given_up = tokio::time::timeout(10 * MS, guard.extend()).await;
    assert!(given_up.is_err());
    let token = guard.into_token();
    let there = Mutex::new(quick, "job").ttl(Duration::from_secs(60));
    let guard = there.from_token(token).await.unwrap();
    tokio::time::sleep(TTL + 200 * MS).await;
    let third = Mutex::new(memory.replica(), "job").try_lock().await;
    assert!(guard.valid_until() > Instant::now());
    assert!(third.is_err(), "two processes hold the lock");
}

/// A takeover makes the request numbers of the whole process jump. Fails if the extensions of other locks jump too, past the
/// number with which their next holder starts.
#[tokio::test(start_paused = true)]
async fn late_extension_does_not_affect_new_holder_after_takeovers_of_other_locks() {
    let memory = Memory::new();
    let take_over_another = async || {
        let other = Mutex::new(memory.replica(), "other");
        let token = other.lock().await.unwrap().into_token();
        other.from_token(token).await.unwrap().unlock().await.unwrap();
    };

    for (name, was_taken_over) in [("acquired", false), ("taken over", true)] {
        let slow = Faulty::on(memory.replica());
        let here = Mutex::new(slow.clone(), name);
        let mut guard = here.lock().await.unwrap();
        take_over_another().await;
        take_over_another().await;
        if was_taken_over {
            guard = here.from_token(guard.into_token()).await.unwrap();
        }

        slow.set(Mode::Late(100 * MS));
        assert!(tokio::time::timeout(10 * MS, guard.extend()).await.is_err());
        let there = Mutex::new(memory.replica(), name).ttl(Duration::from_secs(60));
        let guard = there.from_token(guard.into_token()).await.unwrap();
        tokio::time::sleep(TTL + 200 * MS).await;

        assert!(guard.valid_until() > Instant::now());
        assert!(Mutex::new(memory.replica(), name).try_lock().await.is_err(), "{name}: two processes hold the lock");
    }
}

/// Fails if a node that answers the takeover late ignores the release.
#[tokio::test(start_paused = true)]
async fn taken_over_lock_is_released_on_late_nodes() {
    let nodes = Faulty::three();
    let mutex = Mutex::new(nodes.clone(), "job");
    let guard = mutex.lock().await.unwrap();
    settle().await;
    // Only this node has received the last extension of the previous process, whose requests have greater numbers.
    nodes[2].memory.extend(&mutex.config.key, guard.token().text(), Some(1 << 40), TTL).await.unwrap();
    let token = guard.into_token();
    nodes[2].set(Mode::Late(5 * MS));
    let guard = Mutex::new(elsewhere(&nodes), "job").from_token(token).await.unwrap();
    nodes[2].set(Mode::Up);
    guard.unlock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!Mutex::new(nodes[2].clone(), "job").is_locked().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn from_token_fails_for_unknown_token() {
    let mutex = Mutex::new(Faulty::three(), "job");
    assert!(matches!(mutex.from_token(Token::random()).await, Err(LockError::NotHeld)));
    let guard = mutex.lock().await.unwrap();
    assert!(matches!(mutex.from_token(Token::random()).await, Err(LockError::NotHeld)));
    let token = guard.into_token();
    tokio::time::advance(TTL).await;
    assert!(matches!(mutex.from_token(token).await, Err(LockError::NotHeld)));
}

#[test]
fn token_converts_to_text_and_debug_hides_it() {
    let token = Token::random();
    assert_eq!((token.as_str().len(), token.to_string().parse().unwrap()), (32, token.clone()));
    assert!(!format!("{token:?}").contains(&token.as_str()[4..]));
    assert_eq!("".parse::<Token>().unwrap_err().to_string(), "the token is empty; use a unique text");
    let long = "x".repeat(257).parse::<Token>().unwrap_err();
    assert_eq!(long.to_string(), "the token has 257 bytes; use at most 256");
    assert!("x".repeat(256).parse::<Token>().is_ok());
}
