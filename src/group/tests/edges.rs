//! Edge cases: calls right after an invalidation, long waits, and the longest durations.

use super::*;

/// Starts a flight whose work returns 1.
async fn running(group: &Group<u64>) -> JoinHandle<Result<u64, Infallible>> {
    let old = spawn_run(group, "key", 1, 100 * MS);
    settle().await;
    old
}

#[tokio::test(start_paused = true)]
async fn call_after_invalidate_gets_newer_value() {
    let group = group(&Memory::new()).ttl(Duration::from_secs(60));
    let old = running(&group).await;
    group.invalidate("key").await.unwrap();
    assert_eq!(group.run("key", || value(2, MS)).await, Ok(2));
    assert_eq!(old.await.unwrap(), Ok(1));
    assert_eq!(group.run("key", || value(3, MS)).await, Ok(2), "the older value was not stored");
}

#[tokio::test(start_paused = true)]
async fn call_after_put_gets_that_value() {
    let group = group(&Memory::new()).ttl(Duration::from_secs(60));
    let old = running(&group).await;
    group.put("key", &70).await.unwrap();
    assert_eq!(group.run("key", || value(2, MS)).await, Ok(70));
    assert_eq!(old.await.unwrap(), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn call_after_invalidate_gets_newer_value_without_store() {
    let group: Group<u64> = Group::new(unavailable(), "test");
    let old = running(&group).await;
    group.invalidate("key").await.unwrap();
    assert_eq!(group.run("key", || value(2, MS)).await, Ok(2));
    assert_eq!(old.await.unwrap(), Ok(1));
}

/// Fails if the input of the work has the wrong reason for missing coordination.
#[tokio::test(start_paused = true)]
async fn work_receives_reason_for_missing_coordination() {
    for (backend, expected) in [(Hooked::new(Memory::new()), None), (unavailable(), Some(Uncoordinated::Unavailable))] {
        let (sender, reason) = oneshot::channel();
        let work: Work<u64> = Box::new(move |start| {
            let _ = sender.send(start.uncoordinated);
            Box::pin(async { WorkResult::ForWaiters(7) })
        });
        let _ = engine(backend).coalesce(Key::builder("test").finish(), work, &Call::default()).await;
        assert_eq!(reason.await.unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn following_does_not_use_up_the_budget() {
    let memory = Memory::new();
    // The follower asks after each lease: 5 ms each time, of 250 ms in total.
    let [leading, following] = [memory.clone(), memory.replica()].map(|memory| {
        let backend = Hooked { begin: takes(5 * MS), ..Hooked::new(memory) };
        Group::<u64>::new(backend, "test").lease_ttl(50 * MS).wait_timeout(Duration::from_secs(60))
    });
    let leader = tokio::spawn(async move { leading.run("key", || value(1, Duration::from_secs(10))).await });
    sleep(20 * MS).await;
    let shared = following.run_with_source("key", || value(2, MS)).await.unwrap();
    assert_eq!(shared, Shared { value: 1, source: Source::JoinedElsewhere });
    assert_eq!(leader.await.unwrap(), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn longest_durations_do_not_overflow() {
    let memory = Memory::new();
    let on = |memory: &Memory| {
        let group = group(memory).lease_ttl(Duration::MAX).wait_timeout(Duration::MAX);
        group.ttl(Duration::MAX).stale_while_revalidate(Duration::MAX)
    };
    assert_eq!(on(&memory).run_with_source("key", || value(1, MS)).await.unwrap().source, Source::Led);
    let stored = on(&memory.replica()).run_with_source("key", || value(2, MS)).await.unwrap();
    assert_eq!(stored.value, 1);
    assert!(matches!(stored.source, Source::Hit { .. }), "{stored:?}");

    let engine = on(&memory).erased.engine.clone();
    for expected in ["not shared", "not shared"] {
        let work: Work<_> =
            Box::new(|_| Box::pin(async { WorkResult::Uncacheable { ttl: Duration::MAX, evicts: true } }));
        let answer = engine.coalesce(Key::builder("uncacheable").finish(), work, &Call::default()).await.0;
        let outcome = match answer {
            Answer::NotShared => "not shared",
            Answer::Uncoordinated(_, Uncoordinated::Uncacheable, None) => "uncoordinated",
            _ => "shared",
        };
        assert_eq!(outcome, expected);
    }
    settle().await;
    assert_eq!(engine.usage().flights, 0);
}

#[tokio::test(start_paused = true)]
async fn value_with_zero_ttl_leaves_stale_value_in_place() {
    let memory = Memory::new();
    let group = group(&memory).ttl(Duration::from_secs(1)).stale_while_revalidate(Duration::from_secs(60));
    let group = group.ttl_by(|value| (*value == 2).then_some(Duration::ZERO));
    assert_eq!(group.run("key", || value(1, MS)).await, Ok(1));
    sleep(Duration::from_secs(2)).await;
    for _ in 0..3 {
        let stale = group.run_with_source("key", || value(2, MS)).await.unwrap();
        assert_eq!(stale.value, 1);
        assert!(matches!(stale.source, Source::Stale { .. }), "{stale:?}");
        sleep(2 * MS).await;
    }
    assert_eq!(group.run("key", || value(3, MS)).await, Ok(1));
    sleep(2 * MS).await;
    assert_eq!(group.run("key", || value(4, MS)).await, Ok(3), "a value with a TTL replaces it");
}

/// Fails if callers wait one after the other for a result that cannot be shared, or if later callers wait at all.
///
/// One such result may depend on its request. So a second caller tries, and the others follow together.
#[tokio::test(start_paused = true)]
async fn uncacheable_result_releases_all_callers() {
    let memory = Memory::new();
    let engines = [memory.clone(), memory.replica()].map(engine);
    let runs = Arc::new(AtomicUsize::new(0));
    for (total, time) in [(20, 300 * MS), (40, 100 * MS)] {
        let start = Instant::now();
        let mut calls = JoinSet::new();
        for caller in 0..20 {
            let (engine, runs) = (engines[caller % 2].clone(), Arc::clone(&runs));
            let work: Work<u64> = Box::new(move |_| {
                Box::pin(async move {
                    runs.fetch_add(1, Relaxed);
                    sleep(100 * MS).await;
                    WorkResult::Uncacheable { ttl: Duration::from_secs(1), evicts: false }
                })
            });
            calls.spawn(async move {
                match engine.coalesce(Key::builder("test").finish(), work, &Call::default()).await.0 {
                    Answer::NotShared => {}
                    Answer::Uncoordinated(work, Uncoordinated::Uncacheable, None) => {
                        work(Start::without_flight()).await;
                    }
                    _ => panic!("the result was shared"),
                }
            });
        }
        calls.join_all().await;
        assert_eq!((runs.load(Relaxed), start.elapsed()), (total, time));
    }
}

/// Fails to compile if a write can no longer be awaited in a `BoxBody`, which needs `Sync`.
#[tokio::test(start_paused = true)]
async fn futures_of_writes_are_sync() {
    fn sync<F: Sync>(future: F) -> F {
        future
    }
    let group = group(&Memory::new()).ttl(Duration::from_secs(60));
    group.put("key", &1).await.unwrap();
    sync(group.invalidate("key")).await.unwrap();
    sync(group.purge_tag("tag")).await.unwrap();
    sync(group.purge_all()).await.unwrap();
    sync(group.write("key", async { Ok::<_, Infallible>(()) })).await.unwrap();
    assert_eq!(group.get("key").await.unwrap(), None);
}

/// Fails if a group receives the decoded value, or the flight, of a group with another type.
#[tokio::test(start_paused = true)]
async fn groups_of_one_name_keep_their_types_apart() {
    let memory = Memory::new();
    let numbers = Group::<u64>::new(memory.clone(), "same").ttl(Duration::from_secs(60));
    let floats = Group::<f64>::new(memory, "same").ttl(Duration::from_secs(60));
    let float = || floats.run("key", || async { Ok::<_, Infallible>(0.5) });

    assert_eq!(tokio::join!(biased; numbers.run("key", || value(7, 10 * MS)), float()), (Ok(7), Ok(7.0)));
    for _ in 0..2 {
        assert_eq!((numbers.run("key", || value(8, MS)).await, float().await), (Ok(7), Ok(7.0)));
    }
}
