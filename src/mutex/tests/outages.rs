//! Callers that wait behind each other while the nodes fail.

use tokio::{task::JoinSet, time::sleep};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the error of a call that starts after `delay`, and the time that it took.
async fn failure_after(delay: Duration, mutex: Mutex) -> (LockError, Duration) {
    sleep(delay).await;
    let (outcome, took) = timed(mutex.lock()).await;
    (outcome.unwrap_err(), took)
}

/// Fails if callers give up in turn, if one gives up without its own retries, or if an inherited error lacks its cause.
#[tokio::test(start_paused = true)]
async fn waiting_callers_fail_in_the_time_of_their_own_retries() {
    // Eight attempts have seven delays, which are 1.8 to 3.6 s together. The first and the last failure can each be noticed one backoff
    // and one attempt late.
    for (mode, expected) in [(Mode::Failing, 1750..=5700), (Mode::Hung, 8750..=14_700)] {
        for gap in [Duration::ZERO, 300 * MS] {
            let mutex = Mutex::new(Faulty::with(mode), "job");
            let callers: JoinSet<_> = (0..50).map(|n| failure_after(n * gap, mutex.clone())).collect();
            for (error, took) in callers.join_all().await {
                let cause = if mode == Mode::Hung { "did not answer" } else { "the node is down: it was unplugged" };
                assert!(matches!(error, LockError::Quorum(_)) && error.to_string().contains(cause), "{error}");
                assert!(expected.contains(&took.as_millis()), "{mode:?}: {took:?}");
            }
        }
    }
}

/// Fails if a caller gives up by the settings of the caller in front of it.
#[tokio::test(start_paused = true)]
async fn patient_caller_survives_the_failures_of_others() {
    let node = Faulty::with(Mode::Failing);
    let mutex = Mutex::new(node.clone(), "job");
    let first = tokio::spawn(failure_after(Duration::ZERO, mutex.clone().retry(Retry::fixed(100 * MS))));
    let hasty = tokio::spawn(failure_after(MS, mutex.clone().fail_fast(true)));
    settle().await;
    let persistent = wait_for(mutex.clone().max_attempts(1000));
    let slow = wait_for(mutex.clone().retry(Retry::fixed(60 * SECOND)).max_attempts(2));

    assert_eq!(hasty.await.unwrap().1, 99 * MS);
    assert_eq!(first.await.unwrap().1, 700 * MS);
    sleep(30 * SECOND).await;
    node.set(Mode::Up);
    drop(persistent.await.unwrap());
    drop(slow.await.unwrap());
}

/// Fails if a caller inherits a timeout that its own longer limit would have avoided.
#[tokio::test(start_paused = true)]
async fn timeout_of_a_short_lease_is_not_inherited() {
    let mutex = Mutex::new(Faulty::with(Mode::AsksBack(200 * MS)), "job").fail_fast(true);
    let (short, long) = tokio::join!(biased; failure_after(Duration::ZERO, mutex.clone().ttl(SECOND)), mutex.lock());
    assert!(matches!(short.0, LockError::Quorum(_)) && long.is_ok(), "{short:?}, {long:?}");
}

/// Fails if the failures of two short outages add up for a caller that waits through both.
#[tokio::test(start_paused = true)]
async fn answer_of_the_nodes_ends_a_series_of_inherited_failures() {
    let node = Faulty::new();
    let holder = Mutex::new(node.replica(), "job").ttl(2 * SECOND);
    let guard = Mutex::new(node.memory.replica(), "job").ttl(2 * SECOND).auto_renew(true).lock().await.unwrap();
    let waiters = [wait_for(holder.clone()), wait_for(holder)];

    for _ in 0..20 {
        let asked = node.asked().acquire;
        node.set(Mode::Failing);
        while node.asked().acquire < asked + 3 {
            sleep(MS).await;
        }
        node.set(Mode::Up);
        sleep(5 * SECOND).await;
    }
    drop(guard);
    for waiter in waiters {
        drop(waiter.await.unwrap());
    }
}
