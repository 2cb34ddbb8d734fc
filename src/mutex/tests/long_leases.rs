//! Leases that are much longer than the default.

use std::mem::forget;

use tokio::time::sleep;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

/// Fails if a long lease is renewed so rarely that its holder would not notice a deletion.
#[tokio::test(start_paused = true)]
async fn long_lease_is_renewed_as_often_as_the_default() {
    for (ttl, extended) in [(HOUR, None), (TTL, Some(HOUR))] {
        let node = Faulty::new();
        let guard = Mutex::new(node.clone(), "job").ttl(ttl).auto_renew(true).lock().await.unwrap();
        if let Some(ttl) = extended {
            guard.extend_to(ttl).await.unwrap();
        }

        for _ in 0..100 {
            let before = node.asked().extend;
            sleep(3301 * MS).await;
            assert!((1..=2).contains(&(node.asked().extend - before)));
        }
    }
}

/// Fails if a renewal shortens the lease of `extend_to` here or on the node, or if that length stays for ever.
#[tokio::test(start_paused = true)]
async fn renewal_keeps_the_end_of_a_longer_lease() {
    for drift in [0.0, 0.01, 0.5] {
        let node = Faulty::new();
        let mutex = Mutex::new(node.clone(), "job").drift_factor(drift).auto_renew(true);
        let guard = mutex.lock().await.unwrap();
        guard.extend_to(HOUR).await.unwrap();
        let until = guard.valid_until();

        while Instant::now() + 2 * TTL < until {
            assert!((until..until + SECOND).contains(&guard.valid_until()), "drift {drift}");
            assert!(Instant::now() + mutex.info().await.unwrap().unwrap().expires_in >= until);
            sleep(TTL).await;
        }
        sleep(4 * TTL).await;
        assert!(guard.is_valid() && mutex.info().await.unwrap().unwrap().expires_in <= TTL);
    }
}

/// Fails if a waiter sleeps until the end of a lease that was shortened, or beside a lock whose release it has missed.
#[tokio::test(start_paused = true)]
async fn waiter_notices_that_a_long_lease_has_ended_early() {
    for is_released in [false, true] {
        let node = Faulty::new();
        node.drop_messages();
        let guard = Mutex::new(node.clone(), "job").ttl(HOUR).lock().await.unwrap();
        let waiter = wait_for(Mutex::new(node.replica(), "job").max_attempts(2));
        sleep(HOUR / 2 + SECOND).await;

        let ended = Instant::now();
        if is_released {
            // The node passes the lock on, and that lease ends unused.
            drop(guard);
        } else {
            forget(Mutex::new(node.replica(), "job").auto_renew(false).from_token(guard.into_token()).await.unwrap());
        }
        let took = waiter.await.unwrap().1 - ended;
        assert!(took <= TTL + 52 * MS, "{took:?}");
    }
}

/// Fails if looks use up `max_attempts`, or if renewals keep the caller from ever reaching it.
#[tokio::test(start_paused = true)]
async fn looks_do_not_count_as_attempts() {
    let node = Faulty::new();
    let _guard = Mutex::new(node.clone(), "job").ttl(60 * SECOND).auto_renew(true).lock().await.unwrap();
    let (outcome, took) = timed(Mutex::new(node.replica(), "job").max_attempts(3).lock()).await;
    assert!(is_taken(outcome) && (110..=120).contains(&took.as_secs()), "{took:?}");
    assert!((12..=15).contains(&node.asked().acquire), "{:?}", node.asked());
}

/// Fails if a look during an outage ends the wait of any caller, or if the first one is not woken by a later release.
#[tokio::test(start_paused = true)]
async fn failed_looks_do_not_end_a_wait() {
    for mode in [Mode::Failing, Mode::Hung, Mode::Mute] {
        let node = Faulty::new();
        let guard = Mutex::new(node.clone(), "job").ttl(HOUR).lock().await.unwrap();
        let other = Mutex::new(node.replica(), "job").fail_fast(true);
        let first = wait_for(other.clone());
        let second = wait_for(other);
        settle().await;

        node.set(mode);
        sleep(600 * SECOND).await;
        node.set(Mode::Up);
        sleep(TTL + 2 * SECOND).await;
        assert_eq!(handover_time(guard, first).await, Duration::ZERO, "{mode:?}");
        drop(second.await.unwrap());
    }
}
