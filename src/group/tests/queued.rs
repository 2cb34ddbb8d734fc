//! The queue for a permit while a stale value is served, and while the store hangs.

use super::*;

const MAX_WORK: Duration = Duration::from_millis(100);
const RENEWAL: Duration = Duration::from_millis(50);

/// Returns a group with one permit, and with the stale value 7 for "key".
async fn stale_group() -> Group<u64> {
    let backend = Hooked { renew: takes(RENEWAL), ..Hooked::new(Memory::new()) };
    let group = Group::new(backend, "test").ttl(10 * MS).stale_while_revalidate(Duration::from_secs(60));
    let group = group.max_executions(1);

    assert_eq!(group.run("key", || seven(MS)).await, Ok(7));
    sleep(20 * MS).await;
    group
}

/// Starts a refresh that never ends.
async fn hang_refresh(group: &Group<u64>, key: &'static str) {
    assert_eq!(group.run(key, pending::<Result<u64, Infallible>>).await, Ok(7));
    settle().await;
}

/// Starts a miss for each key, whose work takes `time`.
async fn start_misses(group: &Group<u64>, keys: &[&'static str], time: Duration) {
    for &key in keys {
        spawn_run(group, key, 7, time);
    }
    settle().await;
}

/// Returns a group whose queue is full, half a renewal before its refresh of "key" exceeds `max_work`.
async fn group_with_full_queue() -> Group<u64> {
    let group = stale_group().await;
    hang_refresh(&group.clone().max_work(MAX_WORK), "key").await;
    // One of them receives the permit of the overdue refresh, and the other one fills the queue.
    start_misses(&group, &["a", "b"], Duration::from_secs(1)).await;

    sleep(MAX_WORK - RENEWAL / 2).await;
    group.max_waiters(1)
}

/// Fails if the work of a waiting caller is queued as a refresh, which a full queue refuses. `run` has no error for that, and would panic.
#[tokio::test(start_paused = true)]
async fn waiting_caller_receives_stale_value_when_queue_is_full() {
    let group = group_with_full_queue().await;
    assert_eq!(group.run("key", || value(8, MS)).await, Ok(7));

    let group = group_with_full_queue().await;
    assert_eq!(group.run_sharing_errors("key", || value(8, MS)).await, Ok(7));
}

/// Fails if a refresh that nobody waits for exceeds the limit, or stays in a full queue.
#[tokio::test(start_paused = true)]
async fn refresh_is_dropped_when_queue_is_full() {
    let group = stale_group().await.max_waiters(1);
    start_misses(&group, &["a", "b"], 10 * MS).await;

    assert_eq!(group.run("key", || value(8, MS)).await, Ok(7));
    sleep(100 * MS).await;
    assert_eq!(group.get("key").await.unwrap().map(|shared| shared.value), Some(7));
}

/// Fails if a flight forgets its only caller when it would ask the store again, and finds its last begin still unanswered.
#[tokio::test(start_paused = true)]
async fn queued_work_runs_while_store_hangs() {
    let backend = Hooked { begin: takes(Duration::from_secs(30)), ..Hooked::new(Memory::new()) };
    let group: Group<u64> = Group::new(backend, "test").max_executions(1);
    start_misses(&group, &["a"], Duration::from_secs(3)).await;
    sleep(MS).await;

    let queued = timeout(Duration::from_secs(4), group.run("b", || seven(MS)));
    assert_eq!(queued.await, Ok(Ok(7)));
}

/// Fails if queued keys renew their leases, if a key runs on several replicas, or if a late caller waits for a value that is stored.
#[tokio::test(start_paused = true)]
async fn long_queue_sends_nothing_to_the_store() {
    let memory = Memory::new();
    let commands = Arc::new(AtomicUsize::new(0));
    let counted = || {
        let commands = Arc::clone(&commands);
        hook(move || {
            commands.fetch_add(1, Relaxed);
            async { Ok(()) }
        })
    };
    let groups = [(); 5].map(|()| {
        let backend = Hooked { begin: counted(), renew: counted(), ..Hooked::new(memory.replica()) };
        Group::<u64>::new(backend, "test").ttl(Duration::from_secs(3600)).max_executions(1)
    });
    for (group, key) in groups.iter().zip(["a", "b", "c", "d", "e"]) {
        spawn_run(group, key, 7, Duration::from_secs(30));
    }
    settle().await;

    let runs = Arc::new(AtomicUsize::new(0));
    let call = |group: &Group<u64>, key: u64| {
        let (group, runs) = (group.clone(), Arc::clone(&runs));
        let work = move || {
            runs.fetch_add(1, Relaxed);
            value(key, 10 * MS)
        };
        tokio::spawn(async move { assert_eq!(group.run(key, work).await, Ok(key)) })
    };
    let calls: Vec<_> = groups.iter().flat_map(|group| (0..1100).map(|key| call(group, key))).collect();
    sleep(Duration::from_secs(5)).await;
    let before = commands.load(Relaxed);
    sleep(Duration::from_secs(10)).await;
    let upkeep = commands.load(Relaxed) - before;
    assert!(upkeep <= 5 * 7, "{upkeep} commands, but only five executions run");

    Group::<u64>::new(memory.replica(), "test").ttl(Duration::from_secs(3600)).put(5_u64, &5).await.unwrap();
    timeout(MS, call(&groups[0], 5)).await.expect("a hit does not queue").unwrap();
    for call in calls {
        call.await.unwrap();
    }
    assert_eq!(runs.load(Relaxed), 1099);
}
