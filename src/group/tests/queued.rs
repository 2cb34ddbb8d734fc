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
