//! Two builds whose results have different types.

use std::{convert::Infallible, time::Duration};

use fakes::{
    forge::group_key,
    job::{Job, at_once, call, strict},
};
use support::{LONG, log::Log};
use tokio::time::sleep;
use tower_singleflight::{
    Group,
    group::{Source, StrictError, Uncoordinated},
};

use crate::rig::{Endpoint, MOMENT, Server, group, until_followed};

async fn builds(server: &Server, ttl: Duration) -> (Group<String>, Group<u64>) {
    (group(server.connect().await).ttl(ttl), Group::new(server.connect().await, "test").ttl(ttl))
}

async fn seven() -> Result<u64, Infallible> {
    Ok(7)
}

async fn assert_undecodable(new: Group<u64>) {
    let error = new.run_strict("key", seven).await.unwrap_err();
    assert!(matches!(error, StrictError::Refused(Uncoordinated::Undecodable)), "{error}");
    assert!(!error.to_string().contains("version"));
}

fn assert_advice_for_jobs(log: &Log) {
    let lines = log.take().concat();
    assert!(lines.contains("result of a job") && !lines.contains("version"), "{lines}");
}

/// Fails if any call removes the result, or if the log advises `version`. The job would run again in both cases.
#[tokio::test(start_paused = true)]
async fn result_is_kept_if_it_cannot_be_decoded() {
    let server = Server::start();
    let (old, new) = builds(&server, LONG).await;
    let log = Log::install();
    let job = Job::quick();
    for _ in 0..3 {
        assert_eq!(strict(&old, "key", &job).await.unwrap().unwrap(), "run 1");
        assert_undecodable(new.clone()).await;
        assert_eq!(new.get("key").await.unwrap(), None);
        let read = new.run_with_source("key", seven).await.unwrap();
        assert_eq!(read.source, Source::Uncoordinated(Uncoordinated::Undecodable));
    }
    assert_advice_for_jobs(&log);

    new.invalidate("key").await.unwrap();
    assert_eq!(new.run_strict("key", seven).await.unwrap(), 7);
}

/// The stored result of a job may lack its tag, like one of `run`.
///
/// Fails if a follower runs the job again after a notice that it cannot decode.
#[tokio::test(start_paused = true)]
async fn follower_is_refused_if_it_cannot_decode_the_result() {
    for (ttl, is_tagged) in [(LONG, true), (Duration::ZERO, true), (LONG, false)] {
        let server = Server::start();
        let (old, new) = builds(&server, ttl).await;
        let log = Log::install();
        let job = Job::held();
        if is_tagged {
            drop(strict(&old, "key", &job));
        } else {
            drop(call(&old, "key", &job));
        }
        job.started(1).await;
        let follower = at_once(assert_undecodable(new));
        until_followed(&server, &group_key("key"), 1).await;
        sleep(MOMENT).await;

        job.release();
        follower.await.unwrap();
        assert_advice_for_jobs(&log);
    }
}

/// Fails if the advice for other values leads to two versions that miss each other's writes.
#[tokio::test(start_paused = true)]
async fn other_value_is_replaced_with_advice_on_versions() {
    let server = Server::start();
    let (old, new) = builds(&server, LONG).await;
    let log = Log::install();
    old.put("key", &"old".to_owned()).await.unwrap();

    assert_eq!(new.run_with_source("key", seven).await.unwrap().source, Source::Led);
    log.assert(&[&["cannot decode", "`also_invalidate_versions`", "`skip_serializing`"]]);
}
