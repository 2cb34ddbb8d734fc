//! Replicas whose Redis is watched by Sentinels, while its primary is replaced.

use tower_singleflight::{
    Group,
    backend::{Backend, Redis},
};

use crate::support::{
    calls::{LONG, PATIENCE, key, record, until_ok},
    fleet::{APP, MS, group, until},
    forge,
    load::{Load, until_shared},
    proxy::Traffic,
    sentinel::{Sentinels, url_of},
};

/// Fails if replicas go on using the old primary, or if the change costs callers more than a moment.
#[tokio::test]
async fn primary_is_replaced_under_load() {
    for is_killed in [true, false] {
        let mut sentinels = Sentinels::start().await;
        let mut groups: Vec<Group<String>> = Vec::new();
        for _ in 0..2 {
            groups.push(group(Redis::connect(&sentinels.url(), APP).await.unwrap()));
        }
        let keys = ["a", "b", "c"].map(str::to_owned);
        let load = Load::start(&groups);
        until_shared(&groups, &keys).await;
        if is_killed {
            sentinels.servers[0].kill();
        } else {
            sentinels.switch().await;
        }
        sentinels.until_switched().await;
        let recovery = until_shared(&groups, &keys).await;
        let longest = load.stop().await.longest;
        println!("killed: {is_killed}, shared again after {recovery:?}, longest call {longest:?}");
        assert!(recovery < 2000 * MS && longest < 1000 * MS, "{recovery:?}, {longest:?}");
    }
}

/// Fails if a write counts as done that only the old primary has accepted.
#[tokio::test]
async fn returning_primary_receives_no_writes() {
    let sentinels = Sentinels::start().await;
    let redis = Redis::connect(&sentinels.url(), APP).await.unwrap();
    redis.put(&key("before"), record("x", LONG)).await.unwrap();
    let [old, new] = &sentinels.servers;
    old.pause();
    sentinels.until_switched().await;
    // The replica learns of the switch a moment after the Sentinels.
    until_ok(async || redis.put(&key("switched"), record("x", LONG)).await).await;
    // It still takes itself for the primary.
    old.resume();
    let mut written = Vec::new();
    for number in 0..500 {
        let key = key(&format!("after {number}"));
        if redis.put(&key, record("x", LONG)).await.is_ok() {
            written.push(forge::name(APP, &key, "r"));
        }
    }
    assert!(written.len() > 100, "{}", written.len());
    for name in written {
        assert!(new.run::<bool>(&["EXISTS", &name]).await, "{name} was written to the old primary");
    }
}

/// Fails if a replica connects to a Sentinel for each question: with TLS, that costs much more than the question.
/// The slow Sentinel answers after the majority, when its answer is no longer needed.
#[tokio::test]
async fn slow_sentinel_is_asked_again_on_the_same_connection() {
    let sentinels = Sentinels::start().await;
    let (slow, url) = sentinels.with_proxy().await;
    slow.delay(100 * MS);
    let _redis = Redis::connect(&url, APP).await.unwrap();
    let is_reused = |connection: &Traffic| connection.commands.iter().filter(|name| *name == "SENTINEL").count() > 1;
    until(true, async || slow.traffic().iter().any(is_reused)).await;
}

/// Fails if the default of the `redis` crate, 500 ms for each reply, applies instead of `connect_timeout`.
#[tokio::test]
async fn connect_timeout_applies_to_sentinels() {
    let sentinels = Sentinels::start().await;
    let (slow, _) = sentinels.with_proxy().await;
    slow.delay(600 * MS);
    Redis::builder(APP).connect_timeout(PATIENCE).connect(&url_of([slow.port()])).await.unwrap();
}
