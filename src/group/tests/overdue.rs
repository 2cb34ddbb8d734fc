//! A time limit that expires while a caller that has joined a refresh waits one renewal for the stale value.

use super::*;

const MAX_WORK: Duration = Duration::from_millis(100);
const RENEWAL: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);

/// Returns a group whose refresh of the stale value 7 has just started, and never ends. The value stays usable for `window`.
async fn hanging_refresh(memory: &Memory, window: Duration, max_work: Duration) -> Group<u64> {
    let backend = Hooked { renew: takes(RENEWAL), ..Hooked::new(memory.clone()) };
    let group = Group::new(backend, "test").ttl(10 * MS).stale_while_revalidate(window + 10 * MS);
    let group = group.max_work(max_work).tags(|_| ["tag"]);

    assert_eq!(group.run("key", || seven(MS)).await, Ok(7));
    sleep(20 * MS).await;
    assert_eq!(group.run("key", pending::<Result<u64, Infallible>>).await, Ok(7));
    group
}

/// Purges the value in the store only, so that its flight continues.
async fn purge(memory: &Memory) {
    settle().await;
    memory.purge(Purge::Tags(vec![Tag::new("tag")])).await.expect("`Memory` can purge");
}

/// Fails if `max_work` starts the work of the caller, which then cannot join another flight and receives the purged value.
#[tokio::test(start_paused = true)]
async fn caller_skips_purged_value_when_refresh_is_overdue() {
    let memory = Memory::new();
    let group = hanging_refresh(&memory, 60 * SECOND, MAX_WORK).await;
    purge(&memory).await;

    sleep(MAX_WORK - RENEWAL / 2).await;
    assert_eq!(group.run("key", || value(8, 80 * MS)).await, Ok(8));
}

/// Fails if `wait_timeout` starts the work of the caller, and it receives the purged value.
#[tokio::test(start_paused = true)]
async fn caller_skips_purged_value_when_its_wait_times_out() {
    let memory = Memory::new();
    let group = hanging_refresh(&memory, 60 * SECOND, 60 * SECOND).await;
    purge(&memory).await;

    assert_eq!(group.wait_timeout(RENEWAL / 2).run("key", || value(8, 80 * MS)).await, Ok(8));
}

/// Fails if the caller runs its own work, or if the lease ends and the renewal that it waits for is ignored.
#[tokio::test(start_paused = true)]
async fn caller_receives_stale_value_when_refresh_is_overdue() {
    let group = hanging_refresh(&Memory::new(), 60 * SECOND, MAX_WORK).await;
    sleep(MAX_WORK - RENEWAL / 2).await;

    let joined = Instant::now();
    assert_eq!(group.run("key", || value(8, MS)).await, Ok(7));
    assert_eq!(joined.elapsed(), RENEWAL);
}

/// Fails if a caller that has missed the stale value waits another `max_work` for a refresh that is already overdue.
#[tokio::test(start_paused = true)]
async fn caller_replaces_overdue_refresh_when_stale_window_ends() {
    let group = hanging_refresh(&Memory::new(), MAX_WORK + 10 * MS, MAX_WORK).await;
    sleep(MAX_WORK - RENEWAL / 2).await;

    let joined = Instant::now();
    assert_eq!(group.run("key", || value(8, MS)).await, Ok(8));
    assert!(joined.elapsed() < RENEWAL, "{:?}", joined.elapsed());
}

/// Fails if the 60 s limit of the refresh cancels the work of a waiting caller. The flight would choose that caller again, and panic.
#[tokio::test(start_paused = true)]
async fn work_outlives_limit_of_refresh_when_its_caller_missed_stale_window() {
    let group = hanging_refresh(&Memory::new(), SECOND, 40 * SECOND).await;
    sleep(SECOND - RENEWAL / 2).await;

    assert_eq!(group.run("key", || value(8, 30 * SECOND)).await, Ok(8));
}
