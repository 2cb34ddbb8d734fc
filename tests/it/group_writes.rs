//! Writes to a group while its work runs, on two replicas.

use std::{
    convert::Infallible,
    num::NonZeroUsize,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tower_singleflight::{
    Group,
    backend::Memory,
    group::{Shared, Source},
};

const MS: Duration = Duration::from_millis(1);

const HOUR: Duration = Duration::from_secs(3600);

fn group(memory: &Memory) -> Group<u64> {
    Group::new(memory.replica(), "test").ttl(HOUR).tags(|_| ["tag"])
}

/// Starts a call whose work returns `value` after `time`.
fn call(group: &Group<u64>, value: u64, time: Duration) -> JoinHandle<Shared<u64>> {
    let group = group.clone();
    let work = move || async move {
        sleep(time).await;
        Ok::<_, Infallible>(value)
    };
    tokio::spawn(async move { group.run_with_source("key", work).await.unwrap() })
}

/// Fails if a follower begins again although it was confirmed for a flight, if a later caller receives that flight, or if its result is
/// stored.
#[tokio::test(start_paused = true)]
async fn follower_receives_the_superseded_flight_that_it_was_confirmed_for() {
    for (write, work) in ["invalidate", "put", "purge_tag", "purge_all"]
        .into_iter()
        .flat_map(|write| [(write, 300 * MS), (write, 20_000 * MS)])
    {
        let memory = Memory::new();
        let (leader, follower, writer) = (group(&memory), group(&memory), group(&memory));
        let start = Instant::now();
        let led = call(&leader, 1, work);
        sleep(MS).await;
        let confirmed = call(&follower, 2, work);
        sleep(MS).await;

        let written = match write {
            "invalidate" => writer.invalidate("key").await,
            "put" => writer.put("key", &3).await,
            "purge_tag" => writer.purge_tag("tag").await,
            _ => writer.purge_all().await,
        };
        written.unwrap();
        let later = call(&follower, 3, work);

        assert_eq!(confirmed.await.unwrap(), Shared { value: 1, source: Source::JoinedElsewhere }, "{write}");
        assert_eq!((led.await.unwrap().value, start.elapsed()), (1, work), "{write}");
        assert_eq!(later.await.unwrap().value, 3, "{write}");
        assert_eq!(writer.get("key").await.unwrap().unwrap().value, 3, "{write}");
    }
}

/// Fails if a follower waits for a superseded flight that has failed.
#[tokio::test(start_paused = true)]
async fn follower_runs_its_own_work_when_the_superseded_flight_fails() {
    let memory = Memory::new();
    let (leader, follower) = (group(&memory), group(&memory));
    let start = Instant::now();
    let failing = leader.run("key", || async {
        sleep(100 * MS).await;
        Err("expected")
    });

    let (failed, followed) = tokio::join!(failing, async {
        sleep(MS).await;
        let followed = call(&follower, 2, 100 * MS);
        sleep(MS).await;
        follower.invalidate("key").await.unwrap();
        followed.await.unwrap()
    });

    assert_eq!((failed, followed), (Err("expected"), Shared { value: 2, source: Source::Led }));
    assert_eq!(start.elapsed(), 200 * MS);
}

/// Fails if a job runs again because everything was purged, or because the store was full, while it ran or after it.
#[tokio::test(start_paused = true)]
async fn strict_job_survives_purge_all_and_a_full_store() {
    let memory = Memory::with_capacity(NonZeroUsize::new(16).unwrap());
    let (jobs, runs) = (group(&memory).ttl(HOUR / 2), Arc::new(AtomicU64::new(0)));
    let job = |jobs: Group<u64>| {
        let runs = Arc::clone(&runs);
        let work = move || async move {
            sleep(1000 * MS).await;
            Ok::<_, Infallible>(runs.fetch_add(1, SeqCst))
        };
        tokio::spawn(async move { jobs.run_strict("night", work).await.unwrap() })
    };
    let disturb = async || {
        let other = group(&memory);
        for key in 0..100 {
            other.put(key, &0).await.unwrap();
        }
        other.purge_all().await.unwrap();
    };

    let first = job(jobs.clone());
    sleep(MS).await;
    disturb().await;
    let second = job(group(&memory));
    assert_eq!((first.await.unwrap(), second.await.unwrap()), (0, 0));
    disturb().await;

    assert_eq!(job(jobs).await.unwrap(), 0);
    assert!(memory.len() <= 16, "{memory:?}");
}

/// Fails if a write during a rolling deploy leaves the value of the other version, or touches a version that was not named.
#[tokio::test(start_paused = true)]
async fn write_reaches_the_other_versions_that_it_names() {
    let memory = Memory::new();
    let writer = group(&memory).version(1).also_invalidate_versions([1, 2]);
    let versions = [1, 2, 3].map(|version| group(&memory).version(version));
    let stored = async || {
        let mut values = Vec::new();
        for group in &versions {
            values.push(group.get("key").await.unwrap().map(|found| found.value));
            group.put("key", &0).await.unwrap();
        }
        values
    };
    stored().await;

    writer.invalidate("key").await.unwrap();
    assert_eq!(stored().await, [None, None, Some(0)]);
    writer.put("key", &7).await.unwrap();
    assert_eq!(stored().await, [Some(7), None, Some(0)]);
}
