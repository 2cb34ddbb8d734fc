//! Keys whose work needs each other.

use std::{convert::Infallible, pin::Pin};

use tokio::time::{Instant, sleep};
use tower_singleflight::{Group, backend::Memory};

use crate::{
    group::{MS, replicas},
    http::support::join_all,
};

/// Loads `key` from one of the groups. Its work needs the next of `keys`, unless it is itself needed by other work.
fn load(groups: [Group<u8>; 2], key: u8, keys: u8, is_outer: bool) -> Pin<Box<dyn Future<Output = u8> + Send>> {
    let group = groups[usize::from(key % 2)].clone();
    let work = move || async move {
        sleep(100 * MS).await;
        Ok::<_, Infallible>(if is_outer { load(groups, (key + 1) % keys, keys, false).await } else { key })
    };
    Box::pin(async move { group.run(key, work).await.unwrap() })
}

/// Fails if the flights wait for each other until `max_work`.
#[tokio::test(start_paused = true)]
async fn cycle_of_keys_is_broken_immediately() {
    for keys in [2, 3, 6] {
        let groups = ["even", "odd"].map(|name| Group::new(Memory::new(), name));
        let start = Instant::now();
        join_all((0..keys).map(|key| tokio::spawn(load(groups.clone(), key, keys, true))).collect()).await;
        assert_eq!(start.elapsed(), 200 * MS, "{keys} keys");
    }
}

#[tokio::test(start_paused = true)]
async fn cycle_through_a_batch_is_broken_immediately() {
    let groups = ["even", "odd"].map(|name| Group::new(Memory::new(), name));
    let (start, inner) = (Instant::now(), groups.clone());
    let batch = groups[0].run_many([0, 2], move |ids: Vec<u8>| {
        let groups = inner.clone();
        async move {
            sleep(100 * MS).await;
            let value = load(groups, 1, 2, false).await;
            Ok::<_, Infallible>(ids.into_iter().map(move |id| (id, value)))
        }
    });

    let (values, _) = tokio::join!(batch, load(groups.clone(), 1, 2, true));
    assert_eq!((values.unwrap().len(), start.elapsed()), (2, 200 * MS));
}

/// Fails if work that waits for itself in another task blocks its key for longer than `max_work` and the rest of its lease.
#[tokio::test(start_paused = true)]
async fn cycle_through_another_task_ends_after_max_work() {
    for (replica, seconds) in [(0, 60..=60), (1, 60..=65)] {
        let groups = replicas(2);
        let inner = groups[replica].clone();
        let start = Instant::now();
        let nested = async move { inner.run("key", async || Ok::<_, Infallible>(7)).await };

        let value = groups[0].run("key", async move || tokio::spawn(nested).await.unwrap()).await;

        assert_eq!(value, Ok(7));
        assert!(seconds.contains(&start.elapsed().as_secs()), "replica {replica}: {:?}", start.elapsed());
    }
}
