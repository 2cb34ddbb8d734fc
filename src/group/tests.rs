//! Tests that need access to the internals: the table of local flights, and the number of polls.

mod batch;
mod brief;
mod edges;
mod hits;
mod leaving;
mod limits;
mod overdue;
mod purged;
mod queued;
mod refreshed;

use std::{
    convert::Infallible,
    future::{pending, poll_fn},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use tokio::{
    runtime::{Builder, Runtime},
    sync::oneshot,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

use super::*;
use crate::{
    backend::{
        Backend, Memory, Purge, Tag,
        hooked::{Hook, Hooked, hook, takes},
    },
    engine::{
        Answer, Call, Start, Work, WorkResult,
        tests::{MS, engine, settle, start, unavailable},
    },
    key::Key,
};

fn group(memory: &Memory) -> Group<u64> {
    Group::new(memory.clone(), "test")
}

/// Calls `run` in a task, with work that returns `result` after `time`.
fn spawn_run(
    group: &Group<u64>,
    key: &'static str,
    result: u64,
    time: Duration,
) -> JoinHandle<Result<u64, Infallible>> {
    let group = group.clone();
    tokio::spawn(async move { group.run(key, move || value(result, time)).await })
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_time().build().expect("a runtime can be started")
}

async fn polls<F: Future>(future: F) -> (usize, F::Output) {
    let mut future = pin!(future);
    let mut polls = 0;
    let output = poll_fn(|cx| {
        polls += 1;
        future.as_mut().poll(cx)
    });
    let output = output.await;
    (polls, output)
}

/// Fails if flights without callers stay in the table, or exceed their limit.
#[tokio::test(start_paused = true)]
async fn aborted_callers_leave_an_empty_table() {
    let memory = Memory::new();
    let group = group(&memory);
    let mut leaders = JoinSet::new();
    for key in 0..10_000_u32 {
        let group = group.clone();
        leaders.spawn(async move { group.run(key.to_be_bytes(), pending::<Result<u64, Infallible>>).await });
    }
    settle().await;
    assert_eq!(group.erased.engine.usage().flights, 10_000);
    leaders.shutdown().await;
    settle().await;
    assert_eq!(group.erased.engine.usage().flights, 256, "the limit of work without callers");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(group.erased.engine.usage().flights, 0, "after its time limit");
}

#[tokio::test(start_paused = true)]
async fn finished_flight_leaves_the_table() {
    let memory = Memory::new();
    let groups = [group(&memory), group(&memory.replica())];
    let mut calls = JoinSet::new();
    for caller in 0..100 {
        let group = groups[caller % 2].clone();
        calls.spawn(async move { group.run("key", || seven(MS)).await });
    }
    calls.join_all().await;
    settle().await;
    assert_eq!(groups.map(|group| group.erased.engine.usage().flights), [0, 0]);
}

async fn value(value: u64, time: Duration) -> Result<u64, Infallible> {
    sleep(time).await;
    Ok(value)
}

fn seven(time: Duration) -> impl Future<Output = Result<u64, Infallible>> + Send {
    value(7, time)
}

#[tokio::test(start_paused = true)]
async fn waiting_caller_is_polled_twice() {
    let memory = Memory::new();
    let groups = [group(&memory), group(&memory.replica())];
    let leader = spawn_run(&groups[0], "key", 7, Duration::from_secs(4));
    settle().await;
    let mut waiting = JoinSet::new();
    for caller in 0..100 {
        let group = groups[caller % 2].clone();
        waiting.spawn(async move { polls(group.run("key", || seven(MS))).await });
    }
    for (polls, value) in waiting.join_all().await {
        assert_eq!((polls, value), (2, Ok(7)), "one poll to join, one for the answer");
    }
    assert_eq!(leader.await.unwrap(), Ok(7));
}

#[tokio::test(start_paused = true)]
async fn groups_share_flights_on_clones_of_one_handle() {
    let memory = Memory::new();
    let groups = [group(&memory), group(&memory), group(&memory.replica())];
    assert!(groups[0].erased.engine.shares_flights_with(&groups[1].erased.engine));
    assert!(!groups[0].erased.engine.shares_flights_with(&groups[2].erased.engine));
}

#[test]
fn callers_run_their_own_work_after_runtime_of_leader_is_shut_down() {
    let group = group(&Memory::new());
    let (first, second) = (runtime(), runtime());
    let (started, start) = std::sync::mpsc::channel();
    first.spawn({
        let group = group.clone();
        async move {
            let work = move || async move {
                let _ = started.send(());
                pending::<Result<u64, Infallible>>().await
            };
            group.run("key", work).await
        }
    });
    start.recv().unwrap();
    let (joined, join) = std::sync::mpsc::channel();
    let waits = second.spawn(async move {
        let mut call = pin!(group.run_with_source("key", || async { Ok::<_, Infallible>(8) }));
        let is_pending = poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx).is_pending())).await;
        joined.send(is_pending).unwrap();
        call.await
    });
    assert!(join.recv().unwrap(), "the caller waits for the work on the other runtime");
    first.shutdown_background();
    let shared = second.block_on(waits).unwrap().unwrap();
    assert_eq!(shared, Shared { value: 8, source: Source::Uncoordinated(Uncoordinated::Unavailable) });
}
