//! Callers that leave, and what remains of their flights.

use super::*;

/// Checks that another replica can lead immediately, because no lease is left.
async fn assert_no_lease(memory: &Memory) {
    let before = Instant::now();
    let shared = group(&memory.replica()).run_with_source("key", || value(9, MS)).await.unwrap();
    assert_eq!(shared, Shared { value: 9, source: Source::Led });
    assert_eq!(before.elapsed(), MS);
}

#[tokio::test(start_paused = true)]
async fn lease_without_callers_is_returned() {
    let memory = Memory::new();
    let backend = Hooked { begin: takes(10 * MS), abort: takes(10 * MS), ..Hooked::new(memory.clone()) };
    let group: Group<u64> = Group::new(backend, "test");
    let mut call = Box::pin(group.run_with_source("key", || value(1, MS)));
    start(&mut call).await;
    drop(call);
    sleep(30 * MS).await;
    assert_eq!(group.erased.engine.usage().flights, 0);
    assert_no_lease(&memory).await;
}

#[tokio::test(start_paused = true)]
async fn caller_after_wait_timeout_runs_its_own_work() {
    let memory = Memory::new();
    let long = group(&memory);
    let leader = long.clone();
    let leader = tokio::spawn(async move {
        let fails = || async {
            sleep(100 * MS).await;
            Err::<u64, _>("no")
        };
        leader.run("key", fails).await
    });
    settle().await;
    let short = long.clone().wait_timeout(50 * MS);
    let alone = short.run_with_source("key", || value(2, Duration::from_secs(1))).await.unwrap();
    assert_eq!(alone, Shared { value: 2, source: Source::Led });
    assert_eq!(leader.await.unwrap(), Err("no"));
    settle().await;
    assert_eq!(long.erased.engine.usage().flights, 0);
    assert_no_lease(&memory).await;
}

#[tokio::test(start_paused = true)]
async fn invalidated_flight_removes_only_itself_from_the_table() {
    let group = group(&Memory::new());
    let call = |result, time| {
        let group = group.clone();
        tokio::spawn(async move { group.run_with_source("key", move || value(result, time)).await.unwrap() })
    };
    let old = call(1, 100 * MS);
    settle().await;
    group.invalidate("key").await.unwrap();
    let new = call(2, 300 * MS);
    assert_eq!(old.await.unwrap().value, 1);
    settle().await;
    assert_eq!(call(3, MS).await.unwrap(), Shared { value: 2, source: Source::JoinedHere });
    assert_eq!(new.await.unwrap().value, 2);
}

#[tokio::test(start_paused = true)]
async fn detached_work_frees_its_place_when_it_ends() {
    let group = group(&Memory::new()).max_detached(256);
    let ended = Arc::new(AtomicUsize::new(0));
    for key in 0..600_u32 {
        let ended = Arc::clone(&ended);
        let mut call = Box::pin(group.run_with_source(key.to_be_bytes(), move || async move {
            sleep(10 * MS).await;
            ended.fetch_add(1, Relaxed);
            Ok::<_, Infallible>(1)
        }));
        start(&mut call).await;
        settle().await;
        drop(call);
        if key % 100 == 99 {
            sleep(20 * MS).await;
        }
    }
    assert_eq!(ended.load(Relaxed), 600);
    assert_eq!(group.erased.engine.usage().flights, 0);
}

/// After two failures, two calls run at once. Fails if the slower work is not counted when its caller leaves.
#[tokio::test(start_paused = true)]
async fn overtaken_work_without_callers_is_limited() {
    let (group, running) = (group(&Memory::new()), Arc::new(()));
    for key in 0..300_u32 {
        let (mut calls, started) = (JoinSet::new(), Arc::new(AtomicUsize::new(0)));
        for _ in 0..4 {
            let (group, started, running) = (group.clone(), Arc::clone(&started), Arc::clone(&running));
            let work = move || async move {
                let _running = running;
                let call = started.fetch_add(1, Relaxed);
                sleep(if call < 3 { MS } else { Duration::from_secs(3600) }).await;
                if call < 2 { Err("no") } else { Ok(1) }
            };
            calls.spawn(async move { group.run(key.to_be_bytes(), work).await });
        }
        sleep(10 * MS).await;
        calls.shutdown().await;
    }
    settle().await;
    assert_eq!(Arc::strong_count(&running) - 1, 256);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(Arc::strong_count(&running) - 1, 0);
}

/// Fails if work that began without a lease reaches other replicas: an invalidation before the lease would go unnoticed.
#[tokio::test(start_paused = true)]
async fn late_lease_is_given_back() {
    let begins = AtomicUsize::new(0);
    let late_once = hook(move || takes(if begins.fetch_add(1, Relaxed) == 0 { 300 * MS } else { Duration::ZERO })());
    let memory = Memory::new();
    let backend = Hooked { begin: late_once, ..Hooked::new(memory.clone()) };
    let group: Group<u64> = Group::new(backend, "test").ttl(Duration::from_secs(60));
    let other: Group<u64> = Group::new(memory.replica(), "test");
    let (slow, later) = tokio::join!(group.run_with_source("key", || value(1, 500 * MS)), async {
        sleep(400 * MS).await;
        other.run_with_source("key", || value(2, MS)).await
    });

    assert_eq!(slow.unwrap(), Shared { value: 1, source: Source::Uncoordinated(Uncoordinated::Unavailable) });
    assert_eq!(later.unwrap(), Shared { value: 2, source: Source::Led });
    settle().await;
    assert!(memory.get(&group.erased.key(&"key")).await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn record_contains_cost_and_age() {
    let memory = Memory::new();
    let backend = Hooked { get_if_known_fresh: Some(takes(MS)), ..Hooked::new(memory.clone()) };
    let group: Group<u64> = Group::new(backend, "test").ttl(Duration::from_secs(60));
    group.run_strict("key", || value(1, 40 * MS)).await.unwrap();
    let found = memory.get(&group.erased.key(&"key")).await.unwrap().expect("the result is stored");
    assert_eq!(found.cost, 40 * MS);
    sleep(Duration::from_secs(30)).await;
    let hit = group.run_with_source("key", || value(2, MS)).await.unwrap();
    assert_eq!(hit.source, Source::Hit { age: Duration::from_secs(30) + MS });
}
