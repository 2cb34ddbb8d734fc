//! Renewal, and detection of a lost lock.

use super::*;

/// Returns the time after which a guard detects that its lock was released by another process.
async fn stolen_after(renew: bool, held: Duration) -> Duration {
    let memory = Memory::new();
    let token: Token = "known".parse().unwrap();
    let mutex = Mutex::new(memory.clone(), "job").token(token.clone()).auto_renew(renew);
    let guard = mutex.lock().await.unwrap();
    tokio::time::sleep(held).await;
    Mutex::new(memory.replica(), "job").from_token(token).await.unwrap().unlock().await.unwrap();
    let ((), took) = timed(guard.lost()).await;
    let outcome = guard.unlock().await;
    assert_eq!(matches!(outcome, Err(LockError::NotHeld)), renew, "{outcome:?}");
    took
}

#[tokio::test(start_paused = true)]
async fn renewal_detects_lost_lock() {
    for held in [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(30)] {
        let took = stolen_after(true, held).await;
        assert!(took <= SURE / 3 + MS, "after {held:?}: {took:?}");
    }
    let took = stolen_after(false, Duration::from_secs(3)).await;
    assert!(took >= Duration::from_secs(6), "without renewal, no node is asked: {took:?}");
}

#[tokio::test(start_paused = true)]
async fn renewed_lock_is_held_until_released() {
    let node = Faulty::new();
    let mutex = Mutex::new(node.clone(), "job").auto_renew(true);
    let guard = mutex.lock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(guard.valid_until() > Instant::now() + SURE / 2);
    // One renewal per third of the validity time, or up to an eighth earlier because of the common grid.
    let renewed = node.asked().extend;
    assert!((180..=230).contains(&renewed), "{renewed}");
    guard.unlock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(node.asked().extend, renewed, "renewals end with the release");
}

/// Fails if a short lease is not renewed more often.
#[tokio::test(start_paused = true)]
async fn short_lease_is_renewed() {
    for ttl in [10, 20, 50, 100] {
        let mutex = Mutex::new(Memory::new(), "job").ttl(ttl * MS).auto_renew(true);
        let guard = mutex.lock().await.unwrap();
        let lost = tokio::time::timeout(Duration::from_secs(5), guard.lost()).await;
        assert!(lost.is_err(), "{ttl} ms");
    }
}

/// Fails if locks that were acquired at different times are renewed at different times.
#[tokio::test(start_paused = true)]
async fn renewals_of_a_process_are_sent_together() {
    let node = Faulty::new();
    let mut guards = Vec::new();
    for number in 0..100 {
        tokio::time::sleep(17 * MS).await;
        let mutex = Mutex::new(node.clone(), format!("job {number}")).auto_renew(true);
        guards.push(mutex.lock().await.unwrap());
    }
    let (mut moments, mut last) = (0, node.asked().extend);
    for _ in 0..10_000 {
        tokio::time::sleep(MS).await;
        let now = node.asked().extend;
        moments += usize::from(now > last);
        last = now;
    }
    assert!(last >= 300 && moments <= 15, "{last} renewals at {moments} times");
}

#[tokio::test(start_paused = true)]
async fn failed_extension_keeps_lock_and_refused_one_ends_it() {
    let node = Faulty::new();
    let mutex = Mutex::new(node.clone(), "job");
    let guard = mutex.lock().await.unwrap();
    let until = guard.valid_until();
    for mode in [Mode::Hung, Mode::Mute, Mode::Failing] {
        node.set(mode);
        let outcome = guard.extend().await;
        assert!(matches!(outcome, Err(LockError::Quorum(_))), "{outcome:?}");
        assert_eq!(guard.valid_until(), until, "the validity has not changed");
    }
    node.set(Mode::Up);
    guard.extend().await.unwrap();
    assert!(guard.valid_until() > until);
    // A shorter lease counts without an answer, because it may have taken effect.
    node.set(Mode::Mute);
    guard.extend_to(3 * Duration::from_secs(1)).await.unwrap_err();
    assert!(guard.valid_until() < until);
    node.set(Mode::Up);
    guard.extend().await.unwrap();
    mutex.from_token(guard.token().clone()).await.unwrap().unlock().await.unwrap();
    assert!(matches!(guard.extend().await, Err(LockError::NotHeld)));
    assert!(guard.valid_until() <= Instant::now());
    let ((), took) = timed(guard.lost()).await;
    assert_eq!(took, Duration::ZERO);
    assert!(matches!(guard.extend().await, Err(LockError::NotHeld)));
}

#[tokio::test(start_paused = true)]
async fn renewed_lock_survives_short_outage() {
    for (away, survives) in [(Duration::from_secs(5), true), (Duration::from_secs(12), false)] {
        let node = Faulty::new();
        let mutex = Mutex::new(node.clone(), "job").auto_renew(true);
        let guard = mutex.lock().await.unwrap();
        tokio::time::sleep(Duration::from_secs(20)).await;
        node.set(Mode::Hung);
        tokio::time::sleep(away).await;
        node.set(Mode::Up);
        let lost = tokio::time::timeout(3 * TTL, guard.lost()).await.is_ok();
        assert_eq!(lost, !survives, "an outage of {away:?}");
        let asked = node.asked().extend;
        assert!(asked < 60, "{asked} attempts");
    }
}

/// Fails if a late extension shortens a newer, longer lease.
#[tokio::test(start_paused = true)]
async fn late_extension_does_not_shorten_lease() {
    let node = Faulty::new();
    let mutex = Mutex::new(node.clone(), "job");
    let guard = mutex.lock().await.unwrap();
    node.set(Mode::Late(Duration::from_millis(1100)));
    guard.extend_to(Duration::from_secs(3)).await.unwrap_err();
    node.set(Mode::Up);
    guard.extend().await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(is_taken(Mutex::new(node.replica(), "job").try_lock().await));
}

#[tokio::test(start_paused = true)]
async fn late_confirmation_does_not_revive_lock() {
    let node = Faulty::new();
    let mutex = with_node_timeout(Mutex::new(node.clone(), "job").auto_renew(false), TTL);
    let guard = mutex.lock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    // The node extends the lease in time, but its answer arrives after the validity has ended.
    node.set(Mode::Late(Duration::from_millis(4_950)));
    let (outcome, ()) = tokio::join!(guard.extend(), async {
        let ((), took) = timed(guard.lost()).await;
        assert!(took <= SURE - Duration::from_secs(5) + MS, "{took:?}");
    });
    assert!(matches!(outcome, Err(LockError::Expired)), "{outcome:?}");
    assert!(guard.valid_until() <= Instant::now());
}

/// Fails if an extension waits for a node that cannot change the result.
#[tokio::test(start_paused = true)]
async fn extension_returns_as_soon_as_result_is_certain() {
    for failing in [0, 2] {
        let nodes = Faulty::three();
        let guard = Mutex::new(nodes.clone(), "job").lock().await.unwrap();
        settle().await;
        nodes[..failing].iter().for_each(|node| node.set(Mode::Failing));
        nodes[2].set(Mode::Hung);
        let (outcome, took) = timed(guard.extend()).await;
        assert_eq!((outcome.is_ok(), took), (failing == 0, Duration::ZERO), "{failing} nodes fail");
    }
}

/// Fails if the holder trusts a lease that no quorum has renewed for more than 9.9 s, or gives it up earlier.
#[tokio::test(start_paused = true)]
async fn lock_is_lost_after_its_last_renewal_without_a_quorum() {
    for (count, down, mode) in [(1, 1, Mode::Failing), (1, 1, Mode::Hung), (2, 1, Mode::Failing), (3, 2, Mode::Hung)] {
        let nodes: Vec<_> = (0..count).map(|_| Faulty::new()).collect();
        let guard = Mutex::new(nodes.clone(), "job").auto_renew(true).lock().await.unwrap();
        while nodes[0].asked().extend == 0 {
            tokio::time::sleep(MS).await;
        }

        nodes[..down].iter().for_each(|node| node.set(mode));
        let ((), took) = timed(guard.lost()).await;
        assert!((9_895..=9_900).contains(&took.as_millis()), "{down} of {count} nodes, {mode:?}: {took:?}");
    }
}

/// Fails if a holder that continues after a pause still trusts its lock, or if a resource cannot tell it from its successor.
#[tokio::test(start_paused = true)]
async fn paused_holder_loses_its_lock_to_a_greater_fence() {
    let memory = Memory::new();
    let paused = Mutex::new(memory.clone(), "job").auto_renew(true).lock().await.unwrap();
    let fence = paused.fence().await.unwrap();

    // No renewal runs during the jump.
    tokio::time::advance(TTL).await;
    tokio::time::timeout(MS, paused.lost()).await.expect("the holder knows of its loss");

    let successor = Mutex::new(memory.replica(), "job").try_lock().await.unwrap();
    assert!(successor.fence().await.unwrap() > fence);
}
