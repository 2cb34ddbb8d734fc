//! Acquiring, extending and releasing.

use super::*;

#[tokio::test(start_paused = true)]
async fn taken_lock_reports_its_holder() {
    let memory = Memory::new();
    let mutex = Mutex::new(memory.clone(), "job").metadata("worker 7");
    let guard = mutex.lock().await.unwrap();
    tokio::time::advance(4 * MS).await;
    // Within one process, no node is asked.
    let Err(LockError::Taken(taken)) = mutex.try_lock().await else { panic!("the lock is held") };
    assert_eq!(
        (taken.holder.as_deref(), taken.expires_in, taken.nodes),
        (Some("worker 7"), Some(SURE - 4 * MS), vec![])
    );
    let mutex = Mutex::new(memory.replica(), "job");
    let Err(LockError::Taken(taken)) = mutex.try_lock().await else { panic!("the lock is held") };
    assert_eq!(
        (taken.holder.as_deref(), taken.expires_in, taken.nodes),
        (Some("worker 7"), Some(TTL - 4 * MS), vec![0])
    );
    let info = mutex.info().await.unwrap().unwrap();
    assert_eq!((info.metadata.as_deref(), info.expires_in, info.nodes), (Some("worker 7"), TTL - 4 * MS, vec![0]));
    assert_eq!(info.fence, guard.fence().await.unwrap());
    assert_eq!((guard.name(), mutex.is_locked().await.unwrap()), ("job", true));
    guard.unlock().await.unwrap();
    assert!(!mutex.is_locked().await.unwrap() && mutex.info().await.unwrap().is_none());
    mutex.try_lock().await.unwrap().unlock().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn dropped_guard_releases_in_background() {
    let mutex = Mutex::new(Memory::new(), "job");
    drop(mutex.lock().await.unwrap());
    settle().await;
    assert!(mutex.try_lock().await.is_ok());
}

#[test]
fn guard_can_be_dropped_outside_its_runtime() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let first = runtime();
    let node = Faulty::new();
    let mutex = Mutex::new(node.clone(), "job");
    let guard = first.block_on(mutex.lock()).unwrap();
    // On a thread without a runtime.
    std::thread::spawn(move || drop(guard)).join().unwrap();
    let guard = first.block_on(mutex.lock()).unwrap();
    // The node does not answer, and the timers of the runtime have stopped.
    node.set(Mode::Hung);
    drop(first);
    drop(guard);
    node.set(Mode::Up);
    let second = runtime();
    assert!(second.block_on(mutex.is_locked()).is_ok());
}

/// Fails if a release does not compare the token.
#[tokio::test(start_paused = true)]
async fn expired_guard_cannot_release_next_holder() {
    let mutex = Mutex::new(Memory::new(), "job");
    let first = mutex.lock().await.unwrap();
    tokio::time::advance(TTL).await;
    let second = mutex.try_lock().await.unwrap();
    assert!(matches!(first.unlock().await, Err(LockError::Expired)));
    assert!(mutex.is_locked().await.unwrap());
    second.extend().await.unwrap();

    drop(mutex.from_token(Token::random()).await.unwrap_err());
    assert!(is_taken(mutex.try_lock().await));
    second.unlock().await.unwrap();
}

/// Fails if two tasks of one process hold the lock with a fixed token.
#[tokio::test(start_paused = true)]
async fn fixed_token_excludes_within_process() {
    let mutex = Mutex::new(Memory::new(), "job").token("same".parse().unwrap());
    let _guard = mutex.lock().await.unwrap();
    assert!(mutex.lock_timeout(MS).await.is_err(), "`lock` waits in the local queue");
    assert!(is_taken(mutex.try_lock().await), "`try_lock` is refused");
    assert!(is_taken(mutex.clone().max_attempts(1).lock().await), "`lock` with one attempt is refused");
}

/// The next holder with the same token begins before the release is sent. Fails if the release is numbered when it is
/// sent.
#[tokio::test(start_paused = true)]
async fn dropped_guard_keeps_next_lock_with_same_token() {
    let mutex = Mutex::new(Memory::new(), "job").token("same".parse().unwrap());
    drop(mutex.lock().await.unwrap());
    let guard = mutex.lock().await.unwrap();
    settle().await;
    assert!(mutex.is_locked().await.unwrap());
    guard.extend().await.unwrap();
}

/// Fails if a request overtakes the release of a dropped guard. It would be refused, or the same token would keep the
/// lock while another process waits.
#[tokio::test(start_paused = true)]
async fn request_follows_release_of_dropped_guard() {
    let memory = Memory::new();
    let random = Mutex::new(memory.clone(), "job");
    let fixed = random.clone().token("same".parse().unwrap());
    for mutex in [&random, &fixed] {
        drop(mutex.lock().await.unwrap());
        let guard = mutex.try_lock().await.unwrap();
        let other = Mutex::new(memory.replica(), "job");
        let waiting = tokio::spawn(async move { other.lock().await.unwrap() });
        settle().await;
        drop(guard);
        assert!(is_taken(mutex.try_lock().await), "the lock was passed to the other process");
        waiting.await.unwrap().unlock().await.unwrap();
    }
}

/// Fails if an expired guard releases the next lock with the same token.
#[tokio::test(start_paused = true)]
async fn expired_guard_keeps_next_lock_with_same_token() {
    for (over, unlocks) in [(SURE, true), (SURE, false), (TTL, true), (TTL, false)] {
        let mutex = Mutex::new(Memory::new(), "job").token("same".parse().unwrap());
        let expired = mutex.lock().await.unwrap();
        tokio::time::advance(over).await;
        let guard = mutex.lock().await.unwrap();
        if unlocks {
            assert!(matches!(expired.unlock().await, Err(LockError::Expired)));
        } else {
            drop(expired);
        }
        settle().await;
        assert!(mutex.is_locked().await.unwrap());
        guard.extend().await.unwrap();
        guard.unlock().await.unwrap();
        assert!(!mutex.is_locked().await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn expired_guard_reports_expired() {
    let mutex = Mutex::new(Memory::new(), "job");
    for taken_over in [false, true] {
        let guard = mutex.lock().await.unwrap();
        tokio::time::advance(SURE).await;
        // The node still holds the lock during the drift, but the guard must not rely on it.
        assert!(matches!(guard.extend().await, Err(LockError::Expired)));
        tokio::time::advance(TTL - SURE).await;
        let next = if taken_over { Some(mutex.try_lock().await.unwrap()) } else { None };
        assert!(matches!(guard.extend().await, Err(LockError::Expired)));
        assert!(matches!(guard.extend_to(500 * MS).await, Err(LockError::Expired)));
        assert!(matches!(guard.unlock().await, Err(LockError::Expired)));
        assert_eq!(mutex.is_locked().await.unwrap(), taken_over);
        drop(next);
        settle().await;
    }
}

/// Fails if a time below a second is rounded down to zero.
#[tokio::test(start_paused = true)]
async fn extension_has_millisecond_precision() {
    let memory = Memory::new();
    let mutex = Mutex::new(memory.replica(), "job");
    let guard = Mutex::new(memory, "job").lock().await.unwrap();
    guard.extend_to(500 * MS).await.unwrap();
    assert_eq!(guard.valid_until() - Instant::now(), 493 * MS);
    tokio::time::advance(492 * MS).await;
    assert!(is_taken(mutex.try_lock().await));
    guard.extend_to(Duration::from_micros(2_500)).await.unwrap();
    assert!(is_taken(mutex.try_lock().await));
    tokio::time::advance(3 * MS).await;
    guard.extend_to(600 * MS).await.unwrap_err();
    assert!(mutex.try_lock().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn extension_counts_from_request() {
    let mutex = Mutex::new(Memory::new(), "job").auto_renew(false);
    let guard = mutex.lock().await.unwrap();
    let start = Instant::now();
    assert_eq!(guard.valid_until() - start, SURE);
    tokio::time::advance(Duration::from_secs(5)).await;
    guard.extend().await.unwrap();
    assert_eq!(guard.valid_until() - start, Duration::from_secs(5) + SURE);
    assert!(guard.is_valid());
    let ((), took) = timed(guard.lost()).await;
    assert!(took >= SURE && took <= SURE + MS, "{took:?}");
    assert!(!guard.is_valid());
}

#[tokio::test(start_paused = true)]
async fn fence_grows_with_every_holder() {
    let memory = Memory::new();
    let mutex = Mutex::new(memory.clone(), "job");
    let mut last = None;
    for round in 0..20 {
        let guard = Mutex::new(memory.clone(), "job").lock().await.unwrap();
        let fence = guard.fence().await.unwrap();
        assert!(last < Some(fence), "{last:?} then {fence:?}");
        assert_eq!(guard.fence().await.unwrap(), fence);
        last = Some(fence);
        if round % 2 == 0 {
            guard.unlock().await.unwrap();
        } else {
            std::mem::forget(guard);
            tokio::time::advance(TTL).await;
        }
    }
    assert!(!mutex.is_locked().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn with_lock_returns_value_after_release() {
    let memory = Memory::new();
    let mutex = Mutex::new(memory.clone(), "job");
    let mut counted = 0;
    let value = mutex
        .with_lock(async || {
            // Longer than the lease, which is renewed.
            tokio::time::sleep(5 * TTL).await;
            counted += 1;
            assert!(Mutex::new(memory.replica(), "job").is_locked().await.unwrap());
            "done".to_owned()
        })
        .await
        .unwrap();
    assert_eq!((value.as_str(), counted), ("done", 1));
    assert!(!mutex.is_locked().await.unwrap(), "the lock is released before the value is returned");
}

/// Fails if the work runs or the caller waits while another process holds the lock, or if the lock is not renewed.
#[tokio::test(start_paused = true)]
async fn try_with_lock_skips_work_while_lock_is_held() {
    let memory = Memory::new();
    let mutex = Mutex::new(memory.clone(), "job");
    let mut runs = 0;
    let other = Mutex::new(memory.replica(), "job").lock().await.unwrap();
    let (outcome, took) = timed(mutex.try_with_lock(async || runs += 1)).await;
    assert!(is_taken(outcome) && took.is_zero(), "{took:?}");
    other.unlock().await.unwrap();
    let work = async || {
        tokio::time::sleep(5 * TTL).await;
        runs += 1;
    };
    mutex.try_with_lock(work).await.unwrap();
    assert_eq!(runs, 1);
    assert!(!mutex.is_locked().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn with_lock_drops_work_when_lock_is_lost() {
    let memory = Memory::new();
    let token: Token = "known".parse().unwrap();
    let mutex = Mutex::new(memory.clone(), "job").token(token.clone());
    let work = async {
        let outcome = mutex.with_lock(async || std::future::pending::<()>().await).await;
        assert!(matches!(outcome, Err(LockError::NotHeld)), "{outcome:?}");
    };
    let thief = async {
        let other = Mutex::new(memory.replica(), "job");
        tokio::time::sleep(TTL).await;
        other.from_token(token.clone()).await.unwrap().unlock().await.unwrap();
    };
    let (_, took) = timed(async { tokio::join!(work, thief) }).await;
    assert!(took <= TTL + SURE / 3 + MS, "{took:?}");

    // Without renewal, the work is dropped at the end of the lease.
    let bare = Mutex::new(memory, "other").auto_renew(false);
    let (outcome, took) = timed(bare.with_lock(async || std::future::pending::<()>().await)).await;
    assert!(matches!(outcome, Err(LockError::Expired)) && took <= SURE + MS, "{outcome:?} after {took:?}");
}

#[tokio::test(start_paused = true)]
async fn with_lock_reports_lease_that_ended_while_work_blocked() {
    let mutex = Mutex::new(Memory::new(), "job").auto_renew(false);
    // The clock advances while the work blocks the thread.
    let outcome = mutex.with_lock(async || tokio::time::advance(TTL).await).await;
    assert!(matches!(outcome, Err(LockError::Expired)), "{outcome:?}");
}

/// Fails if a process that was paused continues its work after the end of the lease.
#[tokio::test(start_paused = true)]
async fn with_lock_reads_the_clock_before_it_continues_work() {
    let mutex = Mutex::new(Memory::new(), "job");
    let (event, mut continued) = (tokio::sync::Notify::new(), false);
    let work = mutex.with_lock(async || {
        event.notified().await;
        continued = true;
    });
    // The clock advances, and the event arrives, before any timer expires.
    let pause = async {
        event.notify_one();
        tokio::time::advance(TTL).await;
    };
    let (outcome, ()) = tokio::join!(work, pause);
    assert!(matches!(outcome, Err(LockError::Expired)), "{outcome:?}");
    assert!(!continued);
}

#[tokio::test(start_paused = true)]
async fn with_lock_releases_when_work_panics() {
    let mutex = Mutex::new(Memory::new(), "job");
    let task = tokio::spawn({
        let mutex = mutex.clone();
        async move { mutex.with_lock(async || panic!("on purpose")).await }
    });
    assert!(task.await.unwrap_err().is_panic());
    settle().await;
    assert!(!mutex.is_locked().await.unwrap());
}

/// Fails if a caller that does not wait overtakes the release of a guard that this process has dropped, however slow that release is.
#[tokio::test(start_paused = true)]
async fn lock_is_free_right_after_its_guard_is_dropped() {
    for delay in [Duration::ZERO, 5 * MS, 900 * MS] {
        for way in 0..3 {
            let node = Faulty::new();
            let guard = Mutex::new(node.clone(), "job").lock().await.unwrap();
            node.set(Mode::AsksBack(delay));
            drop(guard);
            settle().await;
            node.set(Mode::Up);

            let mutex = Mutex::new(node, "job");
            let (outcome, took) = timed(async {
                match way {
                    0 => mutex.try_lock().await,
                    1 => mutex.lock_timeout(Duration::ZERO).await,
                    _ => mutex.max_attempts(1).lock().await,
                }
            })
            .await;
            assert!(outcome.is_ok() && took == delay, "way {way}: {outcome:?} after {took:?}");
        }
    }
}

/// Fails if `try_lock` waits for a release that hangs for as long as the time limit of a long lease.
#[tokio::test(start_paused = true)]
async fn wait_for_a_hanging_release_is_bounded() {
    let node = Faulty::new();
    let mutex = Mutex::new(node.clone(), "job").ttl(360 * TTL);
    let guard = mutex.lock().await.unwrap();
    node.set(Mode::Hung);
    drop(guard);
    settle().await;
    node.set(Mode::Up);

    let (outcome, took) = timed(mutex.try_lock()).await;
    assert!(is_taken(outcome) && took == 1000 * MS, "{took:?}");
}

/// Fails if the release of a guard that was taken over from another process can be overtaken.
#[tokio::test(start_paused = true)]
async fn lock_is_free_right_after_a_guard_from_a_token_is_dropped() {
    let node = Faulty::new();
    let token = Mutex::new(node.replica(), "job").lock().await.unwrap().into_token();
    drop(Mutex::new(node.clone(), "job").from_token(token).await.unwrap());

    let outcome = Mutex::new(node, "job").try_lock().await;
    assert!(outcome.is_ok(), "{outcome:?}");
}
