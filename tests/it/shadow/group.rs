//! The modes of a group.

use std::{collections::HashMap, convert::Infallible};

use serde_json::json;
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{Group, Mode, backend::Memory, group::Source};

use super::finding;
use crate::http::support::{Calls, secs};

fn group(memory: &Memory, mode: Mode) -> Group<u64> {
    Group::new(memory.clone(), "users").ttl(secs(60)).mode(mode)
}

async fn slow(value: u64) -> Result<u64, Infallible> {
    sleep(secs(1)).await;
    Ok(value)
}

/// Fails if a caller receives another's value, if anything is stored for replicas that are on, or if a write does not reach them.
#[tokio::test(start_paused = true)]
async fn callers_run_their_own_work_and_writes_invalidate() {
    for mode in [Mode::Off, Mode::Shadow] {
        let memory = Memory::new();
        let (unshared, on) = (group(&memory, mode), group(&memory.replica(), Mode::On));

        let (one, two) = tokio::join!(unshared.run_with_source(7, || slow(1)), unshared.run(7, || slow(2)));
        assert_eq!((one.unwrap().value, one.unwrap().source, two), (1, Source::Bypassed(mode), Ok(2)));
        assert_eq!(unshared.run(7, || async { Err("own error") }).await, Err("own error"));
        assert_eq!(on.run(7, || slow(3)).await, Ok(3));
        assert_eq!(unshared.get(7).await.unwrap(), None);
        let load = |ids: Vec<u64>| async move { Ok::<_, Infallible>(ids.into_iter().chain([9]).map(|id| (id, 4))) };
        assert_eq!(unshared.run_many([7, 8], load).await, Ok(HashMap::from([(7, 4), (8, 4)])));

        unshared.put(7, &5).await.unwrap();
        assert_eq!((on.get(7).await.unwrap(), on.get(8).await.unwrap()), (None, None));
        unshared.clone().set_mode(Mode::On);
        assert_eq!((unshared.current_mode(), unshared.run(7, || slow(6)).await), (Mode::On, Ok(6)));
        assert_eq!(on.run(7, || slow(7)).await, Ok(6));
    }
}

/// Fails if switching a group off lets a job run twice.
#[tokio::test(start_paused = true)]
async fn strict_job_runs_once_in_every_mode() {
    let (memory, calls) = (Memory::new(), Calls::default());
    for mode in [Mode::Off, Mode::Shadow, Mode::On] {
        let calls = calls.clone();
        assert_eq!(group(&memory, mode).run_strict("job", move || slow(calls.next() as u64)).await.unwrap(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn shadow_mode_predicts_and_compares_values() {
    let (log, memory) = (Log::install(), Memory::new());
    let (one, other) = (group(&memory, Mode::Shadow), group(&memory.replica(), Mode::Shadow));
    let _ = tokio::join!(one.run(7, || slow(1)), other.run(7, || slow(1)), other.run(7, || slow(2)));
    sleep(secs(1)).await;
    let load = |ids: Vec<u64>| async move { Ok::<_, Infallible>(ids.into_iter().map(|id| (id, 1))) };
    one.run_many([7, 8], load).await.unwrap();

    let row = finding(&memory).await;
    assert_eq!(
        (&row["requests"], &row["executions"], &row["comparisons"]),
        (&json!(5), &json!({ "miss": 2 }), &json!(3))
    );
    assert_eq!((&row["concurrent"], &row["over_time"]), (&json!(1), &json!(0)));
    log.assert(&[&["shadow mode of \"users\": concurrent calls would share a value", "to the key"]]);
}
