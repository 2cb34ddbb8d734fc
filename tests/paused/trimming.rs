//! The list of purges loses the entries that no result can need, and no others.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use redis::Value;
use tokio::time::sleep;
use tower_singleflight::Group;

use crate::rig::{APP, Endpoint, MOMENT, Server};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The number of entries that always stay, and a number of purges above it.
const KEPT: usize = 5000;
const PURGES: usize = 6000;

fn list() -> String {
    format!("sf2:{APP}:{{{APP}}}:q")
}

fn entries(server: &Server) -> usize {
    let Value::Array(entries) = server.call(&["ZRANGEBYSCORE", &list(), "(0", "+inf"]) else { panic!("no list") };
    entries.len()
}

/// Returns a replica whose values are their own tags.
async fn replica(server: &Server, ttl: Duration) -> Group<String> {
    Group::new(server.connect().await, "test").ttl(ttl).tags(|value: &String| [value.clone()])
}

async fn purge_many(group: &Group<String>) {
    group.purge_tags((0..PURGES).map(|order| format!("order:{order}"))).await.unwrap();
}

async fn is_cached(server: &Server, key: &str) -> bool {
    replica(server, SECOND).await.get(key).await.unwrap().is_some()
}

/// Fails if a full Redis stays full for lack of another purge, or if the trim costs a later value or revives a purged one.
#[tokio::test(start_paused = true)]
async fn list_shrinks_when_its_results_have_expired() {
    let server = Server::start();
    let group = replica(&server, 2 * SECOND).await;
    purge_many(&group).await;
    sleep(4 * SECOND).await;
    assert_eq!(entries(&server), PURGES, "a window may be open");

    for key in ["kept", "purged"] {
        group.put(key, &key.to_owned()).await.unwrap();
    }
    group.purge_tag("purged").await.unwrap();
    server.set_full(true);
    sleep(SECOND + SECOND / 2).await;
    assert_eq!(entries(&server), KEPT);
    assert_eq!([is_cached(&server, "kept").await, is_cached(&server, "purged").await], [true, false]);
}

/// Fails if the replica that trims goes by its own TTL, if a flush loses a hold for good, or if a hold never ends.
#[tokio::test(start_paused = true)]
async fn result_holds_the_list_after_its_replica_has_left() {
    let server = Server::start();
    let job = replica(&server, 2 * MINUTE).await;
    job.put("report", &"report".to_owned()).await.unwrap();
    server.flush();
    assert!(job.get("report").await.unwrap().is_none());
    job.put("report", &"report".to_owned()).await.unwrap();
    sleep(MOMENT).await;
    drop(job);

    let group = replica(&server, SECOND).await;
    purge_many(&group).await;
    sleep(2 * MINUTE - 5 * SECOND).await;
    assert_eq!((entries(&server), is_cached(&server, "report").await), (PURGES, true));

    sleep(MINUTE).await;
    assert_eq!(entries(&server), KEPT);
}

/// Fails if work that takes longer than any TTL counts as purged when it ends.
#[tokio::test(start_paused = true)]
async fn running_work_holds_the_list() {
    let server = Server::start();
    let group = replica(&server, 2 * SECOND).await;
    let runs = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&runs);
    let work = async move || {
        counted.fetch_add(1, Relaxed);
        sleep(40 * SECOND).await;
        Ok::<_, Infallible>("report".to_owned())
    };

    let purges = async {
        sleep(SECOND).await;
        purge_many(&group).await;
        sleep(30 * SECOND).await;
        // It starts with a copy of the list that has the watermark.
        replica(&server, SECOND).await
    };
    let (report, late) = tokio::join!(group.run("report", work), purges);
    sleep(MOMENT).await;
    assert_eq!((report.unwrap().as_str(), runs.load(Relaxed)), ("report", 1));
    assert!(late.get("report").await.unwrap().is_some());
}

/// Fails if the list is trimmed although results may lack their holds, or never again once an overflow has passed those.
#[tokio::test(start_paused = true)]
async fn list_without_holds_is_trimmed_only_after_an_overflow() {
    let server = Server::start();
    let group = replica(&server, SECOND).await;
    group.purge_tag("first").await.unwrap();
    server.call(&["ZREMRANGEBYSCORE", &list(), "-inf", "(0"]);
    purge_many(&group).await;
    sleep(2 * MINUTE).await;
    assert_eq!(entries(&server), PURGES + 1);

    // What an overflow leaves, with the watermark in the head. Without a summary, the head counts.
    let scores: Vec<(Vec<u8>, u64)> = server.run(&["ZRANGEBYSCORE", &list(), "(0", "+inf", "WITHSCORES"]).await;
    group.purge_tag("last").await.unwrap();
    let head = list().replace("}:q", "}:p");
    let watermark = scores.last().unwrap().1;
    server.call(&[&b"SETRANGE"[..], head.as_bytes(), b"0", &watermark.to_be_bytes()]);
    server.call(&["ZREMRANGEBYSCORE", &list(), "0", &watermark.to_string()]);

    purge_many(&group).await;
    sleep(10 * SECOND).await;
    assert_eq!(entries(&server), KEPT);
}
