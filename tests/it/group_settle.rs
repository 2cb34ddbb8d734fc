//! The windows after writes, and expiry instead of removal, in a `Group`.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::sleep;
use tower_singleflight::{Group, RecentWrite, backend::Memory, settings::GroupSettings};

use crate::http::support::secs;

/// The number of an execution, and the milliseconds since the write that it was told of.
type Value = (u64, Option<u128>);

fn group(memory: &Memory) -> Group<Value> {
    let settings: GroupSettings = serde_json::from_str(r#"{ "settle": "10s" }"#).unwrap();
    Group::new(memory.replica(), "users").ttl(secs(3600)).tags(|_| ["users"]).settings(&settings)
}

#[derive(Clone, Default)]
struct Work(Arc<AtomicU64>);

impl Work {
    async fn run(self) -> Result<Value, Infallible> {
        Ok((self.0.fetch_add(1, Ordering::Relaxed), RecentWrite::current().map(|write| write.elapsed().as_millis())))
    }

    async fn load(&self, group: &Group<Value>) -> Value {
        let work = self.clone();
        group.run(7, || work.run()).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn value_is_provisional_after_an_invalidation_or_a_purge() {
    for by_key in [true, false] {
        let memory = Memory::new();
        let work = Work::default();
        let reader = group(&memory);
        assert_eq!(work.load(&reader).await, (0, None));

        // The writer is gone immediately.
        if by_key { group(&memory).invalidate(7).await } else { group(&memory).purge_tag("users").await }.unwrap();
        sleep(secs(1)).await;
        assert_eq!(work.load(&reader).await, (1, by_key.then_some(1000)));
        sleep(secs(1)).await;
        assert_eq!(work.load(&reader).await.0, 1);

        sleep(secs(9)).await;
        assert_eq!(work.load(&reader).await, (2, None));
        sleep(secs(3000)).await;
        assert_eq!(work.load(&reader).await.0, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn strict_job_runs_once_in_a_window() {
    let group = group(&Memory::new());
    let work = Work::default();
    group.invalidate(7).await.unwrap();
    group.purge_tag("users").await.unwrap();
    for _ in 0..3 {
        let work = work.clone();
        assert_eq!(group.run_strict(7, || work.run()).await.unwrap().0, 0);
        sleep(secs(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn expired_value_is_returned_within_its_stale_window_only() {
    for (by_key, pause, first) in [(true, 0, 0), (false, 0, 0), (true, 61, 1), (false, 61, 1)] {
        let group = group(&Memory::new()).settle(Duration::ZERO).stale_while_revalidate(secs(60));
        let work = Work::default();
        work.load(&group).await;

        let soft = group.expiring();
        if by_key { soft.invalidate(7).await } else { soft.purge_tags(["users"]).await }.unwrap();
        sleep(secs(pause)).await;
        assert_eq!(work.load(&group).await.0, first, "{by_key} {pause}");
        sleep(secs(1)).await;
        assert_eq!(work.load(&group).await.0, 1, "{by_key} {pause}");
    }
}

/// Fails if `expiring` changes the group that it is called on, or softens `purge_all`.
#[tokio::test(start_paused = true)]
async fn expiring_clone_leaves_other_invalidations_hard() {
    let group = group(&Memory::new()).settle(Duration::ZERO).stale_while_revalidate(secs(60));
    let soft = group.expiring();
    let work = Work::default();
    work.load(&group).await;

    group.invalidate(7).await.unwrap();
    assert_eq!(work.load(&group).await.0, 1);

    soft.purge_all().await.unwrap();
    assert_eq!(work.load(&group).await.0, 2);
}
