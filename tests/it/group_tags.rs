//! Purges of a group's values by tag.

use std::{convert::Infallible, time::Duration};

use fakes::Database;
use proptest::prelude::*;
use tokio::time::sleep;
use tower_singleflight::{
    Group,
    backend::{Backend, Memory, Purge},
};

use crate::histories::tags::{Replicas, expected, histories, on_backend};

const MS: Duration = Duration::from_millis(1);

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

type Product = (u64, u64);

fn products(memory: &Memory) -> Group<Product> {
    Group::new(memory.clone(), "products").ttl(secs(60)).tags(|(id, _)| [format!("product:{id}"), "product".to_owned()])
}

/// Fails if a replica returns a purged value, or runs work for one that was not purged.
#[tokio::test(start_paused = true)]
async fn purge_removes_values_with_the_tag_on_all_replicas() {
    let memory = Memory::new();
    let replicas = [products(&memory), products(&memory.replica())];
    let mut version = 0;
    let mut expect = async |purged: &[u64]| {
        version += 1;
        for group in &replicas {
            for id in [7, 8] {
                let new = (id, version);
                let found = group.run(id, move || async move { Ok::<_, Infallible>(new) }).await.unwrap();
                assert_eq!(found == new, purged.contains(&id), "{found:?}");
            }
        }
    };
    expect(&[7, 8]).await;
    replicas[0].purge_tag("product:7").await.unwrap();
    expect(&[7]).await;
    replicas[1].purge_tags(["other", "product"]).await.unwrap();
    expect(&[7, 8]).await;
    replicas[1].purge_all().await.unwrap();
    expect(&[7, 8]).await;
    replicas[1].purge_tag("other").await.unwrap();
    expect(&[]).await;
}

/// Fails if a caller receives a result that was purged before its call, or if a purge takes a result from earlier callers.
#[tokio::test(start_paused = true)]
async fn purged_work_is_not_shared_with_later_callers() {
    let memory = Memory::new();
    let (group, other) = (products(&memory), products(&memory.replica()));
    let call = |group: &Group<Product>, version| {
        let group = group.clone();
        tokio::spawn(async move {
            let work = move || async move {
                sleep(secs(1)).await;
                Ok::<_, Infallible>((7, version))
            };
            group.run(7, work).await.unwrap().1
        })
    };
    let mut calls = vec![call(&group, 1)];
    sleep(MS).await;
    calls.extend([call(&group, 2), call(&other, 3)]);
    // The first renewal of the lease confirms the second caller.
    sleep(300 * MS).await;
    other.purge_tag("product:7").await.unwrap();
    calls.extend([call(&group, 4), call(&other, 5), call(&group, 6)]);
    sleep(MS).await;
    // Also concerns the callers after the first purge, whose work has not started.
    group.purge_tag("product:7").await.unwrap();
    let mut versions = Vec::new();
    for call in calls {
        versions.push(call.await.unwrap());
    }
    assert_eq!(versions[..3], [1, 1, 1], "callers before the purge");
    assert!(versions[3..].iter().all(|version| *version == versions[3] && *version > 1), "{versions:?}");
    assert_eq!(group.get(7).await.unwrap().unwrap().value.1, versions[3]);
}

impl Replicas<Memory> for [Memory; 2] {
    fn backend(&self, replica: usize) -> &Memory {
        &self[replica]
    }

    async fn settle(&self, replica: usize) {
        self[replica].drain(secs(10)).await;
    }

    async fn deliver(&self) {}

    async fn lose(&self) {
        self[0].purge(Purge::All).await.unwrap();
    }

    async fn reconnect(&mut self, replica: usize) {
        self[replica] = self[replica].replica();
    }
}

proptest! {
    #[test]
    fn memory_agrees_with_the_list_of_purges(history in histories(60)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let results = runtime.block_on(async {
            let memory = Memory::new();
            on_backend(&mut [memory.replica(), memory], 0, &history).await
        });
        prop_assert_eq!(results, expected(&history));
    }
}

/// Fails if a caller that a write has sent to the next flight rejects its result because of a purge after that flight began.
#[tokio::test(start_paused = true)]
async fn rejoining_callers_ignore_a_later_purge() {
    let group = products(&Memory::new());
    let database = Database::default();
    let mut calls = Vec::new();
    for _ in 0..3 {
        let group = group.clone();
        let database = database.clone();
        let work = async move || {
            database.read(secs(1)).await;
            Ok::<_, Infallible>((1, 0))
        };
        calls.push(tokio::spawn(async move { group.run(1_u64, work).await }));
        sleep(10 * MS).await;
    }

    group.invalidate(1_u64).await.unwrap();
    sleep(10 * MS).await;
    group.purge_tag("product").await.unwrap();
    for call in calls {
        call.await.unwrap().unwrap();
    }
    assert_eq!(database.queries(), 2);
}
