//! Settings, and their limits.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;

#[tokio::test(start_paused = true)]
async fn token_is_fixed_or_random() {
    let memory = Memory::new();
    let same = || Mutex::new(memory.replica(), "job").token("same".parse().unwrap());
    let (first, second) = (same().lock().await.unwrap(), same().lock().await.unwrap());
    assert_eq!((first.token().as_str(), second.token().as_str()), ("same", "same"), "equal tokens are one holder");
    let random = Mutex::new(Memory::new(), "job");
    let first = random.lock().await.unwrap().into_token();
    tokio::time::advance(TTL).await;
    assert_ne!(first, random.lock().await.unwrap().into_token());
}

#[tokio::test(start_paused = true)]
async fn prefix_and_name_separate_locks() {
    let memory = Memory::new();
    let mutex = |prefix: &str, name: &str| Mutex::new(memory.clone(), name).prefix(prefix);
    let _held = mutex("a:", "b").lock().await.unwrap();
    assert!(mutex("a:b", "b").try_lock().await.is_ok());
    assert!(mutex("a:", "c").try_lock().await.is_ok());
    assert!(mutex("a:", "b}").try_lock().await.is_ok());
    assert!(is_taken(mutex("a:", "b").try_lock().await));
    assert!(Mutex::new(memory.clone(), "b").try_lock().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn retry_policy_determines_delays() {
    let policies = [
        (Retry::fixed(100 * MS), 300),
        (Retry::exponential(100 * MS, Duration::from_secs(1)), 700),
        (Retry::custom(|failures| Some(failures * failures * 10 * MS)), 140),
    ];
    for (retry, whole) in policies {
        let node = Faulty::with(Mode::Failing);
        let mutex = Mutex::new(node.clone(), "job").max_attempts(4);
        let (outcome, took) = timed(mutex.clone().retry(retry.clone()).lock()).await;
        assert!(matches!(outcome, Err(LockError::Quorum(_))));
        assert_eq!((took, node.asked().acquire), (whole * MS, 4), "{retry:?}");
        let (_, took) = timed(mutex.retry(retry.clone().jittered(0.5)).lock()).await;
        assert!(took >= whole * MS / 2 && took <= (whole + 3) * MS, "{retry:?}: {took:?}");
    }
    let node = Faulty::with(Mode::Failing);
    let mutex = Mutex::new(node.clone(), "job").retry(Retry::custom(|failures| (failures < 3).then_some(MS)));
    assert!(matches!(mutex.lock().await, Err(LockError::Cancelled)));
    assert_eq!(node.asked().acquire, 3);
}

#[tokio::test(start_paused = true)]
async fn retry_accepts_endless_delay() {
    let mutex = Mutex::new(Faulty::with(Mode::Failing), "job").retry(Retry::fixed(Duration::MAX));
    let outcome = mutex.lock_timeout(Duration::from_secs(1)).await;
    assert!(matches!(outcome, Err(LockError::TimedOut { .. })));
}

/// Fails if a time limit is ignored while attempts fail at once without a delay.
#[tokio::test]
async fn lock_timeout_applies_without_retry_delay() {
    let node = Faulty::with(Mode::Failing);
    let mutex = Mutex::new(node.clone(), "job").retry(Retry::fixed(Duration::ZERO)).max_attempts(100_000);
    let outcome = mutex.lock_timeout(5 * MS).await;
    assert!(matches!(outcome, Err(LockError::TimedOut { .. })), "after {} attempts", node.asked().acquire);
}

#[tokio::test(start_paused = true)]
async fn ttl_can_be_a_few_milliseconds() {
    let mutex = Mutex::new(Memory::new(), "job").ttl(5 * MS);
    let guard = mutex.lock().await.unwrap();
    assert_eq!(guard.valid_until() - Instant::now(), Duration::from_micros(2_950));
    tokio::time::advance(4 * MS).await;
    assert!(is_taken(mutex.try_lock().await));
    tokio::time::advance(MS).await;
    assert!(mutex.try_lock().await.is_ok());
}

#[tokio::test]
async fn min_replicas_fails_on_memory() {
    let outcome = Mutex::new(Memory::new(), "job").min_replicas(1).try_lock().await;
    assert!(outcome.unwrap_err().to_string().contains("min_replicas"));
}

/// Fails if an attempt with wrong settings is repeated.
#[tokio::test(start_paused = true)]
async fn misconfiguration_fails_without_retry() {
    let (outcome, took) = timed(Mutex::new(Memory::new(), "job").min_replicas(1).lock()).await;
    assert!(outcome.is_err());
    assert_eq!(took, Duration::ZERO);
}

#[test]
fn invalid_settings_panic() {
    let mutex = || Mutex::new(Memory::new(), "job");
    let refused: [(&str, &dyn Fn()); 13] = [
        ("no nodes", &|| drop(Mutex::new(Vec::<Memory>::new(), "job"))),
        ("nodes 0 and 2 of the mutex are clones", &|| {
            let memory = Memory::new();
            drop(Mutex::new([memory.clone(), Memory::new(), memory], "job"));
        }),
        ("name of the mutex is empty", &|| drop(Mutex::new(Memory::new(), ""))),
        ("ttl is zero", &|| drop(mutex().ttl(Duration::ZERO))),
        ("30 years", &|| drop(mutex().ttl(Duration::MAX))),
        ("longer ttl", &|| drop(mutex().ttl(2 * MS))),
        ("max_attempts is zero", &|| drop(mutex().max_attempts(0))),
        ("drift_factor is 1", &|| drop(mutex().drift_factor(1.0))),
        ("drift_factor is NaN", &|| drop(mutex().drift_factor(f64::NAN))),
        ("drift_factor leaves no usable time", &|| drop(mutex().ttl(4 * MS).drift_factor(0.9))),
        ("prefix is empty", &|| drop(mutex().prefix(""))),
        ("brace", &|| drop(mutex().prefix("a{b"))),
        ("jittered is 2", &|| drop(Retry::fixed(MS).jittered(2.0))),
    ];
    for (expected, set) in refused {
        let panic = catch_unwind(AssertUnwindSafe(set)).expect_err(expected);
        let message = panic.downcast::<String>().map(|message| *message);
        let message =
            message.unwrap_or_else(|other| other.downcast::<&str>().expect("the message is text").to_string());
        assert!(message.contains(expected), "{expected}: {message}");
    }
}

#[test]
fn setting_does_not_affect_existing_clones() {
    let mutex = Mutex::new(Memory::new(), "job");
    let changed = mutex.clone().ttl(Duration::from_secs(3)).auto_renew(true);
    assert!(format!("{mutex:?}").contains("ttl: 10s") && format!("{changed:?}").contains("ttl: 3s"));
}
