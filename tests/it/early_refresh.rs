//! Values that are refreshed before they expire, so that no caller waits for the work.

use std::{convert::Infallible, time::Duration};

use axum::{Router, routing};
use http::{HeaderMap, StatusCode};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tower_singleflight::{
    Group, HttpCaching, SingleflightLayer,
    backend::Memory,
    group::{Shared, Source},
};

use crate::{
    fleet::Fleet,
    group::{Counter, MS},
    http::{
        origin::{get, is_hit, respond, respond_numbered, text},
        support::{self, Calls, URI, millis, secs, send},
    },
};

/// The work takes 300 ms.
const WORK: Duration = Duration::from_millis(300);

/// Returns two replicas that store values for a second.
fn replicas(configure: impl Fn(Group<usize>) -> Group<usize>) -> [Group<usize>; 2] {
    let memory = Memory::new();
    [memory.replica(), memory].map(|memory| configure(Group::new(memory, "test").ttl(secs(1))))
}

/// Sends a call every `interval` for a minute, to both replicas in turn. Returns the number of calls that waited, after those that
/// waited for the first execution.
async fn waits(groups: &[Group<usize>; 2], counter: &Counter, interval: Duration) -> usize {
    let (start, mut calls) = (Instant::now(), JoinSet::new());
    for group in groups.iter().cycle() {
        if start.elapsed() >= secs(60) {
            break;
        }
        let (group, work) = (group.clone(), counter.work(WORK));
        calls.spawn(async move {
            let called = Instant::now();
            group.run("key", work).await.unwrap();
            called >= start + WORK && called.elapsed() > Duration::ZERO
        });
        sleep(interval).await;
    }
    calls.join_all().await.into_iter().filter(|has_waited| *has_waited).count()
}

/// Fails if a caller waits for the work of a key that is in use, or if replicas refresh it more often than needed.
#[tokio::test(start_paused = true)]
async fn hot_key_makes_no_caller_wait() {
    let counter = Counter::default();
    let waited = waits(&replicas(|group| group), &counter, 5 * MS).await;
    assert_eq!((waited, counter.runs()), (0, 70), "one execution in 0.86 s");

    let counter = Counter::default();
    let waited = waits(&replicas(|group| group.max_detached(0)), &counter, 5 * MS).await;
    assert_eq!((waited, counter.runs()), (2740, 47), "without early refreshes");
}

/// Fails if a key that is requested once per TTL runs its work for each request.
#[tokio::test(start_paused = true)]
async fn cold_key_is_not_refreshed_early() {
    for configure in [|group: Group<usize>| group, |group: Group<usize>| group.max_detached(0)] {
        let counter = Counter::default();
        waits(&replicas(configure), &counter, 900 * MS).await;
        assert_eq!(counter.runs(), 34);
    }
}

/// Fails if work that takes longer than the TTL runs all the time.
#[tokio::test(start_paused = true)]
async fn slow_work_is_not_refreshed_in_first_half_of_its_ttl() {
    let group: Group<usize> = Group::new(Memory::new(), "test").ttl(secs(1));
    let counter = Counter::default();
    group.run("key", counter.work(secs(5))).await.unwrap();
    for _ in 0..49 {
        group.run("key", counter.work(secs(5))).await.unwrap();
        sleep(10 * MS).await;
    }
    assert_eq!(counter.runs(), 1);
    sleep(30 * MS).await;
    for _ in 0..2 {
        group.run("key", counter.work(secs(5))).await.unwrap();
    }
    sleep(MS).await;
    assert_eq!(counter.runs(), 2);
}

/// Fails if work is started early although it would be cancelled, because it takes too long without a caller.
#[tokio::test(start_paused = true)]
async fn work_of_a_minute_is_not_started_early() {
    for (time, runs) in [(59, 2), (60, 1)] {
        let group: Group<usize> = Group::new(Memory::new(), "test").ttl(secs(1000));
        let counter = Counter::default();
        group.run("key", counter.work(secs(time))).await.unwrap();
        sleep(secs(950)).await;
        for _ in 0..2 {
            assert_eq!(group.run("key", counter.work(secs(time))).await, Ok(1));
        }
        sleep(MS).await;
        assert_eq!(counter.runs(), runs, "work of {time} s");
    }
}

/// Fails if a value is no longer refreshed early because too many others were refreshed at its first requests.
#[tokio::test(start_paused = true)]
async fn refresh_above_the_limit_is_tried_again() {
    let group: Group<usize> = Group::new(Memory::new(), "test").ttl(secs(1)).max_detached(1);
    let counters = [(); 2].map(|()| Counter::default());
    let run = |key: usize| group.run(key as u64, counters[key].work(WORK));
    assert_eq!(tokio::join!(run(0), run(1)), (Ok(1), Ok(1)));
    sleep(600 * MS).await;
    for (key, runs) in [(0, [2, 1]), (1, [2, 1]), (1, [2, 2])] {
        for _ in 0..2 {
            assert_eq!(run(key).await, Ok(1));
        }
        sleep(MS).await;
        assert_eq!([0, 1].map(|key| counters[key].runs()), runs);
        if key == 1 {
            sleep(WORK).await;
        }
    }
}

/// Calls `run` often enough for an early refresh of a value that has just been stored, until shortly before it expires.
async fn use_until_end(mut run: impl AsyncFnMut()) {
    sleep(600 * MS).await;
    for _ in 0..39 {
        run().await;
        sleep(10 * MS).await;
    }
}

/// Fails if work runs although its caller has not asked for it: a strict caller, the caller of a batch, or one with stale values.
#[tokio::test(start_paused = true)]
async fn work_of_some_callers_is_not_run_early() {
    let [group, _] = replicas(|group| group);
    let counter = Counter::default();
    group.run("strict", counter.work(WORK)).await.unwrap();
    use_until_end(async || {
        group.run_strict("strict", counter.work(WORK)).await.unwrap();
    })
    .await;
    assert_eq!(counter.runs(), 1);

    let load = |ids: Vec<u64>| async {
        sleep(WORK).await;
        Ok::<_, Infallible>(ids.into_iter().map(|id| (id, 0)).collect::<Vec<_>>())
    };
    group.run_many([7, 8], load).await.unwrap();
    let fails = |_: Vec<u64>| async { Err::<Vec<(u64, usize)>, _>("it was called") };
    use_until_end(async || {
        group.run_many([7, 8], fails).await.unwrap();
    })
    .await;

    group.put("put", &7).await.unwrap();
    use_until_end(async || {
        group.run("put", counter.work(WORK)).await.unwrap();
    })
    .await;
    assert_eq!(counter.runs(), 1);

    let stale = group.stale_while_revalidate(secs(1));
    stale.run("stale", counter.work(WORK)).await.unwrap();
    use_until_end(async || {
        stale.run("stale", counter.work(WORK)).await.unwrap();
    })
    .await;
    assert_eq!(counter.runs(), 2);
}

/// Fails if an early refresh that fails deletes the value, or if each caller repeats it.
#[tokio::test(start_paused = true)]
async fn failed_refresh_leaves_value_in_place() {
    let [group, _] = replicas(|group| group);
    let counter = Counter::default();
    group.run("key", counter.work(WORK)).await.unwrap();
    use_until_end(async || {
        let run = counter.work(10 * MS);
        let fails = move || async { Err::<usize, _>(run().await) };
        let shared = group.run_with_source("key", fails).await.unwrap();
        assert!(matches!(shared, Shared { value: 1, source: Source::Hit { .. } }), "{shared:?}");
    })
    .await;
    assert_eq!(counter.runs(), 2, "a replica tries once");
}

/// Fails if early refreshes without a result count as failures of the key, so that replicas no longer wait for each other.
#[tokio::test(start_paused = true)]
async fn failed_refreshes_of_three_replicas_do_not_poison_the_key() {
    let memory = Memory::new();
    let groups = [(); 4].map(|()| Group::<usize>::new(memory.replica(), "test").ttl(secs(1)));
    let counter = Counter::default();
    groups[0].run("key", counter.work(WORK)).await.unwrap();
    sleep(600 * MS).await;
    for group in &groups[..3] {
        for _ in 0..2 {
            let run = counter.work(10 * MS);
            assert_eq!(group.run("key", move || async { Err::<usize, _>(run().await) }).await, Ok(1));
        }
        sleep(20 * MS).await;
    }
    assert_eq!(counter.runs(), 4);
    sleep(secs(1)).await;
    let calls = groups.map(|group| {
        let work = counter.work(WORK);
        tokio::spawn(async move { group.run("key", work).await })
    });
    for call in calls {
        assert_eq!(call.await.unwrap(), Ok(5));
    }
}

/// Fails if the result of work that began before an invalidation is stored, or if a caller after it receives the old value.
#[tokio::test(start_paused = true)]
async fn invalidation_during_refresh_is_not_undone() {
    let groups = replicas(|group| group);
    for invalidating in 0..2 {
        let counter = Counter::default();
        groups[0].run("key", counter.work(WORK)).await.unwrap();
        sleep(600 * MS).await;
        for _ in 0..2 {
            assert_eq!(groups[0].run("key", counter.work(WORK)).await, Ok(1));
        }
        sleep(100 * MS).await;
        assert_eq!(counter.runs(), 2, "the refresh runs");
        groups[invalidating].invalidate("key").await.unwrap();
        for group in &groups {
            assert_eq!(group.run("key", counter.work(WORK)).await, Ok(3));
        }
        sleep(secs(10)).await;
    }
}

/// Fails if the response of an early refresh is requested without the condition of the cached one, or if another client than
/// the one that caused it waits.
#[tokio::test(start_paused = true)]
async fn response_is_revalidated_early_by_one_request() {
    let fleet = Fleet::with_http_caching(|request, call| {
        let headers = [("cache-control", "max-age=10"), ("etag", "\"1\"")];
        let is_confirmed = request.headers().get("if-none-match").is_some_and(|tag| tag == "\"1\"");
        if is_confirmed { respond(304, &headers, "") } else { respond_numbered(call, &headers) }
    });
    fleet.get(0).await.unwrap();
    for (round, condition) in (2..20).zip([None, Some("\"1\"")].into_iter().cycle()) {
        sleep(millis(8600)).await;
        let start = Instant::now();
        let visit = async |replica| {
            let received = match condition {
                None => fleet.get(replica).await,
                Some(tag) => fleet.send(replica, get(&[("if-none-match", tag)])).await,
            };
            let waited = start.elapsed();
            assert_eq!(is_hit(&received), waited.is_zero());
            let status = received.as_ref().unwrap().status();
            assert_eq!(status == StatusCode::NOT_MODIFIED, condition.is_some());
            if condition.is_none() {
                assert_eq!(text(received).await, "call 1");
            }
            waited.as_secs()
        };
        let waits = <[_; 4]>::from(tokio::join!(visit(0), visit(0), visit(1), visit(1)));
        assert_eq!(waits.iter().sum::<u64>(), 1, "{waits:?}");
        assert_eq!(fleet.calls.count(), round);
    }
}

/// Fails if a quick 304 lets the next refresh start too late for a whole response.
#[tokio::test(start_paused = true)]
async fn confirmed_response_is_refreshed_as_early_as_before() {
    let calls = Calls::default();
    let counted = calls.clone();
    let handler = routing::get(async move |headers: HeaderMap| {
        counted.next();
        let is_confirmed = headers.contains_key("if-none-match");
        sleep(if is_confirmed { MS } else { secs(2) }).await;
        let status = if is_confirmed { StatusCode::NOT_MODIFIED } else { StatusCode::OK };
        (status, [("cache-control", "max-age=10"), ("etag", "\"1\"")], "")
    });
    let layer = SingleflightLayer::new(Memory::new(), "test").http_caching(HttpCaching::new());
    let app = Router::new().route("/report", handler).layer(layer);
    send(&app, support::get(URI)).await;
    for count in 2..5 {
        sleep(millis(7500)).await;
        assert!(support::is_hit(&send(&app, support::get(URI)).await));
        send(&app, support::get(URI)).await;
        assert_eq!(calls.count(), count);
    }
}
