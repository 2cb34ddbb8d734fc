//! Attempts and releases leave no state on the nodes.

use tokio::time::{sleep, timeout};

use super::*;

/// Returns the number of entries on each node.
fn left<const N: usize>(nodes: &[Faulty; N]) -> [usize; N] {
    nodes.each_ref().map(|node| node.memory.len())
}

/// Fails if a dropped attempt is not undone, or is undone before its request has arrived.
#[tokio::test(start_paused = true)]
async fn cancelled_attempt_leaves_no_state() {
    for mode in [Mode::Up, Mode::Mute, Mode::AsksBack(100 * MS), Mode::Late(100 * MS), Mode::Late(400 * MS)] {
        for nodes in [1, 3] {
            let faulty: Vec<_> = (0..nodes).map(|_| Faulty::with(mode)).collect();
            let mutex = Mutex::new(faulty.clone(), "job");
            let cancelled = timeout(50 * MS, mutex.lock()).await;
            assert_eq!(cancelled.is_err(), mode != Mode::Up);
            let held = cancelled.is_ok();
            drop(cancelled);
            // Requests that have begun keep their mode.
            faulty.iter().for_each(|node| node.set(Mode::Up));
            sleep(Duration::from_secs(1)).await;
            let left: Vec<_> = faulty.iter().map(|node| node.memory.len()).collect();
            // A lock that was held leaves its fence floor.
            let fence = usize::from(held && nodes == 1);
            assert_eq!(left, vec![fence; nodes], "{mode:?}");
            assert!(!mutex.is_locked().await.unwrap());
        }
    }
}

/// Fails if a request that the quorum did not need is sent after the release, as happens when its connection is replaced.
#[tokio::test(start_paused = true)]
async fn delayed_acquisition_is_not_sent_after_release() {
    let nodes = Faulty::three();
    nodes[0].set(Mode::AsksBack(800 * MS));
    let guard = Mutex::new(nodes.clone(), "job").lock().await.unwrap();
    nodes[0].set(Mode::Up);

    guard.unlock().await.unwrap();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(left(&nodes), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_wait_leaves_no_state() {
    let nodes = Faulty::three();
    let mutex = Mutex::new(nodes.clone(), "job");
    let other = Mutex::new(nodes.each_ref().map(Faulty::replica), "job");
    let guard = mutex.lock().await.unwrap();
    assert!(other.lock_timeout(Duration::from_secs(1)).await.is_err());
    guard.unlock().await.unwrap();
    sleep(MS).await;
    assert_eq!(left(&nodes), [0; 3], "neither a lock nor a ticket");
}

/// Fails if a node that granted the lock still holds it a second after the attempt failed on the others.
#[tokio::test(start_paused = true)]
async fn failed_attempt_leaves_no_state() {
    for broken in [Mode::Hung, Mode::Failing, Mode::Mute, Mode::AsksBack(300 * MS), Mode::Late(300 * MS)] {
        let nodes = Faulty::three();
        nodes[1..].iter().for_each(|node| node.set(broken));
        let mutex = Mutex::new(nodes.clone(), "job").ttl(Duration::from_secs(2));
        let outcome = mutex.try_lock().await;
        assert!(matches!(outcome, Err(LockError::Quorum(_))), "{outcome:?}");
        nodes[1..].iter().for_each(|node| node.set(Mode::Up));
        sleep(Duration::from_secs(1)).await;
        assert_eq!(left(&nodes), [0; 3], "{broken:?}");
    }
}

/// Fails if a caller keeps the grants of a failed attempt until its next one.
#[tokio::test(start_paused = true)]
async fn failed_attempt_is_undone_before_the_next() {
    let nodes = Faulty::three();
    nodes[1..].iter().for_each(|node| node.set(Mode::Failing));
    let mutex = Mutex::new(nodes.clone(), "job").retry(Retry::fixed(Duration::from_secs(3600)));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    sleep(100 * MS).await;
    assert_eq!((nodes[0].asked().acquire, left(&nodes)), (1, [0; 3]));
    waiter.abort();
}

/// Fails if a request that timed out counts as refused.
#[tokio::test(start_paused = true)]
async fn grant_with_lost_reply_is_found_by_next_attempt() {
    let node = Faulty::with(Mode::Mute);
    let mutex = Mutex::new(node.clone(), "job");
    let waiter = wait_for(mutex.clone());
    // The attempt times out after a tenth of the TTL.
    sleep(Duration::from_millis(1001)).await;
    node.set(Mode::Up);
    let (guard, took) = timed(waiter).await;
    assert!(took <= 60 * MS, "waited for its own lease: {took:?}");
    guard.unwrap().0.unlock().await.unwrap();
    assert!(!mutex.is_locked().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn release_is_repeated_until_it_succeeds() {
    for broken in [Mode::Hung, Mode::Failing, Mode::Mute, Mode::Late(700 * MS)] {
        let nodes = Faulty::three();
        let mutex = Mutex::new(nodes.clone(), "job");
        let guard = mutex.lock().await.unwrap();
        settle().await;
        nodes.iter().for_each(|node| node.set(broken));
        let (outcome, took) = timed(guard.unlock()).await;
        if matches!(broken, Mode::Late(_)) {
            outcome.unwrap();
        } else {
            assert!(matches!(outcome, Err(LockError::Quorum(_))), "{outcome:?}");
        }
        assert!(took <= Duration::from_secs(1), "{took:?}");
        nodes.iter().for_each(|node| node.set(Mode::Up));
        sleep(Duration::from_secs(2)).await;
        assert!(!mutex.is_locked().await.unwrap(), "{broken:?}");
        let seen = nodes.each_ref().map(|node| node.asked().release);
        assert!(seen.iter().all(|asked| (1..8).contains(asked)), "{seen:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn cleanup_ends_with_lease() {
    let node = Faulty::new();
    let mutex = Mutex::new(node.clone(), "job").ttl(Duration::from_secs(2));
    let guard = mutex.lock().await.unwrap();
    node.set(Mode::Failing);
    drop(guard);
    sleep(Duration::from_secs(3)).await;
    let asked = node.asked().release;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(node.asked().release, asked);
}

/// Fails if a request that was not sent is undone.
#[tokio::test(start_paused = true)]
async fn node_that_is_down_is_not_cleaned_up() {
    let nodes = Faulty::three();
    nodes[2].set(Mode::Failing);
    let mutex = Mutex::new(nodes.clone(), "job");
    for _ in 0..100 {
        mutex.lock().await.unwrap().unlock().await.unwrap();
    }
    sleep(Duration::from_secs(20)).await;
    assert_eq!(nodes[2].asked().release, 100, "once for each lock");
}

/// Fails if the undo of an earlier attempt affects the next one.
#[tokio::test(start_paused = true)]
async fn late_undo_keeps_next_attempt() {
    let node = Faulty::with(Mode::Late(Duration::from_millis(1200)));
    let mutex = Mutex::new(node.clone(), "job").max_attempts(2);
    let waiter = wait_for(mutex.clone());
    // The attempt has timed out. Its undo is as late as its request.
    sleep(Duration::from_millis(1010)).await;
    node.set(Mode::Up);
    let (guard, _) = waiter.await.unwrap();
    sleep(Duration::from_secs(3)).await;
    assert!(mutex.is_locked().await.unwrap());
    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();
}
