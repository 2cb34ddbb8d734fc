//! Jobs whose callers have left.

use std::time::Duration;

use fakes::job::{Job, answers, assert_all, call, strict};
use support::{LONG, log::Log};
use tokio::time::sleep;
use tower_singleflight::{Group, backend::Memory, group::Uncoordinated};

use super::assert_refused;
use crate::rig::{Endpoint, MOMENT, Server, group, replicas, takes};

const SECOND: Duration = Duration::from_secs(1);

const STILL_RUNS: &[&str] = &["WARN", "still runs a minute after", "timeout inside"];

const CANCELLED: &[&str] = &["WARN", "was cancelled", "`max_work`"];

fn local() -> Group<String> {
    Group::new(Memory::new(), "test").ttl(LONG)
}

/// Calls `run_strict`, and leaves after a moment.
async fn abandon(group: &Group<String>, key: &str, job: &Job) {
    let call = strict(group, key, job);
    sleep(MOMENT).await;
    call.abort();
    sleep(MOMENT).await;
}

/// Fails if the job loses its lease or is cancelled after a minute, if an impatient caller runs beside it, or if the log is silent.
#[tokio::test(start_paused = true)]
async fn job_keeps_its_lease_without_callers() {
    for has_permit in [false, true] {
        let server = Server::start();
        let groups = replicas(&server, 2, |group| if has_permit { group.max_executions(2) } else { group }).await;
        let log = Log::install();
        let job = Job::held();
        abandon(&groups[0], "key", &job).await;
        let elsewhere = strict(&groups[1], "key", &job);
        sleep(59 * SECOND).await;
        log.assert(&[]);
        sleep(11 * SECOND).await;
        log.assert(&[STILL_RUNS]);

        let impatient = call(&groups[0].clone().wait_timeout(SECOND), "key", &job);
        sleep(5 * SECOND).await;
        let here = strict(&groups[0], "key", &job);
        sleep(60 * SECOND).await;
        job.release();

        assert_all(&answers([impatient]).await, "run 1");
        for value in answers([here, elsewhere]).await {
            assert_eq!(value.unwrap(), "run 1");
        }
        assert_eq!(job.runs(), 1);
        log.assert(if has_permit { &[&["will not hold", "a timeout around the call"]] } else { &[] });
    }
}

/// Fails if the limit is wrong, or if retries extend it, whether they leave again or wait.
#[tokio::test(start_paused = true)]
async fn hung_job_frees_its_key_despite_retries() {
    for (max_work, limit) in [(None, 3600), (Some(59), 3600), (Some(60), 60), (Some(7200), 7200)] {
        let group = max_work.map_or_else(local, |seconds| local().max_work(seconds * SECOND));
        let log = Log::install();
        let job = Job::held();
        abandon(&group, "key", &job).await;
        sleep(10 * SECOND).await;
        abandon(&group, "key", &job).await;
        let _retry = strict(&group, "key", &job);

        sleep((limit - 11) * SECOND).await;
        assert_eq!(job.runs(), 1, "{max_work:?}");
        sleep(2 * SECOND).await;
        assert_eq!((job.runs(), job.peak()), (2, 1), "{max_work:?}");
        log.assert(if limit > 60 { &[STILL_RUNS, CANCELLED] } else { &[CANCELLED] });
    }
}

/// Fails if the limit starts when the job's own caller leaves, although another caller has waited with it.
#[tokio::test(start_paused = true)]
async fn job_has_no_limit_while_one_of_its_callers_waits() {
    let group = local();
    let job = Job::held();
    let [first, second] = [(); 2].map(|()| strict(&group, "key", &job));
    job.started(1).await;
    first.abort();

    sleep(2 * LONG).await;
    job.release();
    assert_eq!(second.await.unwrap().unwrap(), "run 1");
}

/// Fails if a job that refreshes a stale result has the time limit of other refreshes.
#[tokio::test(start_paused = true)]
async fn job_keeps_running_when_its_caller_has_a_stale_result() {
    let group = local().ttl(SECOND).stale_while_revalidate(LONG);
    let job = Job::held();
    group.put("key", &"old".to_owned()).await.unwrap();
    for _ in 0..3 {
        sleep(100 * SECOND).await;
        assert_eq!(strict(&group, "key", &job).await.unwrap().unwrap(), "old");
    }

    job.release();
    sleep(MOMENT).await;
    assert_eq!(group.get("key").await.unwrap().unwrap().value, "run 1");
}

/// Fails if started jobs are cancelled for other work, if they pile up without bound, or if a call that starts no job is refused.
#[tokio::test(start_paused = true)]
async fn new_jobs_are_refused_while_too_many_are_abandoned() {
    let group = local();
    let log = Log::install();
    let old = "old".to_owned();
    group.put("stored", &old).await.unwrap();
    group.clone().ttl(MOMENT).stale_while_revalidate(LONG).put("stale", &old).await.unwrap();
    let job = Job::held();
    let straggler = strict(&group, "256", &job);
    for key in 0..256 {
        abandon(&group, &key.to_string(), &job).await;
    }

    assert_refused(&answers([strict(&group, "new", &job)]).await, Uncoordinated::Overloaded, 0);
    straggler.abort();
    for key in ["stored", "stale"] {
        assert_eq!(strict(&group, key, &job).await.unwrap().unwrap(), old);
    }
    assert_all(&answers([call(&group, "read", &Job::quick())]).await, "run 1");
    log.assert(&[&["WARN", "are refused", "256 jobs"]]);

    let joined = strict(&group, "0", &job);
    job.release();
    joined.await.unwrap().unwrap();
    sleep(MOMENT).await;
    for key in 0..=256 {
        assert!(group.get(key.to_string()).await.unwrap().is_some(), "job {key} was cancelled");
    }
    assert_eq!(takes(..MOMENT, strict(&group, "new", &job)).await.unwrap().unwrap(), "run 258");
}

/// Fails if an explicit `max_detached` refuses jobs, or does not cancel those above it, or does so silently.
#[tokio::test(start_paused = true)]
async fn explicit_max_detached_cancels_jobs() {
    let group = local().max_detached(1);
    let log = Log::install();
    let job = Job::held();
    abandon(&group, "kept", &job).await;
    abandon(&group, "cancelled", &job).await;
    sleep(100 * SECOND).await;
    job.release();
    sleep(MOMENT).await;

    assert_eq!(job.runs(), 2);
    assert!(group.get("kept").await.unwrap().is_some());
    assert!(group.get("cancelled").await.unwrap().is_none());
    log.assert(&[CANCELLED, STILL_RUNS]);
}

/// Fails if `drain` returns while an abandoned job runs.
#[tokio::test(start_paused = true)]
async fn drain_waits_for_an_abandoned_job() {
    let server = Server::start();
    let redis = server.connect().await;
    let job = Job::held();
    abandon(&group(redis.clone()), "key", &job).await;

    takes(90 * SECOND.., redis.drain(90 * SECOND)).await;
    job.release();
    takes(..SECOND, redis.drain(90 * SECOND)).await;
}
