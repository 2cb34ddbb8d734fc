//! `Group` with errors that its callers share, and with values that mean "not found".

use std::{convert::Infallible, sync::Arc};

use tokio::time::{Instant, sleep};
use tower_singleflight::{Group, backend::Memory, group::Source};

use crate::{
    group::{Counter, MS, replicas},
    http::support::join_all,
};

fn sharing(group: &Group<usize>, counter: &Counter) -> tokio::task::JoinHandle<Result<usize, Arc<usize>>> {
    let (group, work) = (group.clone(), counter.failing(1000 * MS));
    tokio::spawn(async move { group.run_sharing_errors("key", work).await })
}

/// Fails if callers that joined after the first one try again, or if a replica runs more than one execution.
#[tokio::test(start_paused = true)]
async fn shared_error_costs_one_execution_per_replica() {
    for (count, seconds) in [(1, 1), (2, 2), (5, 3)] {
        let (groups, counter, start) = (replicas(count), Counter::default(), Instant::now());
        let calls = groups.iter().flat_map(|group| (0..100).map(|_| sharing(group, &counter))).collect();
        let errors: Vec<_> = join_all(calls).await.into_iter().map(Result::unwrap_err).collect();

        assert_eq!((counter.runs(), start.elapsed()), (count, seconds * 1000 * MS));
        assert!(errors.chunks(100).all(|errors| errors.iter().all(|error| Arc::ptr_eq(error, &errors[0]))));
        assert_eq!(groups[0].run("key", counter.work(MS)).await, Ok(count + 1), "an error is not stored");
    }
}

/// The row may have been created by that write.
#[tokio::test(start_paused = true)]
async fn error_is_not_shared_with_caller_after_invalidation() {
    let (groups, counter) = (replicas(2), Counter::default());
    let early = sharing(&groups[0], &counter);
    sleep(500 * MS).await;
    groups[1].invalidate("key").await.unwrap();

    let late = sharing(&groups[0], &counter);
    assert_eq!(join_all(vec![early, late]).await, [Err(Arc::new(1)), Err(Arc::new(2))]);
}

#[tokio::test(start_paused = true)]
async fn caller_with_another_error_type_runs_its_own_work() {
    let (groups, counter) = (replicas(1), Counter::default());
    let failing = sharing(&groups[0], &counter);
    sleep(MS).await;

    let (plain, other) =
        tokio::join!(groups[0].run("key", counter.work(MS)), groups[0].run_sharing_errors("key", counter.work(MS)));
    assert!(failing.await.unwrap().is_err() && plain.is_ok() && other.is_ok());
    assert_eq!(counter.runs(), 3);
}

#[tokio::test(start_paused = true)]
async fn shared_error_keeps_stale_value() {
    let group: Group<usize> = Group::new(Memory::new(), "test").ttl(MS).stale_while_revalidate(10_000 * MS);
    let counter = Counter::default();
    group.run("key", counter.work(MS)).await.unwrap();
    for _ in 0..2 {
        sleep(2000 * MS).await;
        assert_eq!(sharing(&group, &counter).await.unwrap(), Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn absence_is_stored_for_negative_ttl() {
    let group: Group<Option<u8>> = Group::new(Memory::new(), "test").ttl(60_000 * MS).negative_ttl(1000 * MS);
    let is_hit = async |key: u8, value| {
        let shared = group.run_with_source(key, move || async move { Ok::<_, Infallible>(value) }).await.unwrap();
        matches!(shared.source, Source::Hit { .. })
    };
    for (pause, expected) in [(0, [false, false]), (900, [true, true]), (200, [false, true])] {
        sleep(pause * MS).await;
        assert_eq!([is_hit(1, None).await, is_hit(2, Some(7)).await], expected);
    }
}
