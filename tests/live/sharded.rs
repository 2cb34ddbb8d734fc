//! A sharded database behind one address, which refuses scripts with keys of several slots.

use std::{thread, time::Instant};

use tower_singleflight::{Group, backend::Backend};

use crate::log::Log;
use crate::support::{
    Server,
    calls::{LONG, PATIENCE, key, record, until_ok},
    fleet::{APP, Job, MS, answers, call, group, group_key, strict, until, until_followed, until_renewed},
    forge, patient,
    shards::Shards,
};

async fn connect(port: u16) -> Group<String> {
    let url = format!("redis://127.0.0.1:{port}");
    group(patient(APP).connect(&url).await.unwrap())
}

/// Fails if leases lapse once a replica has enough flights to renew them in batches, or if the log reports an outage.
#[tokio::test]
async fn many_flights_keep_their_leases() {
    let (log, _guard) = Log::install();
    tokio::join!(assert_leases_are_kept(true), assert_leases_are_kept(false));
    assert!(!log.lines().contains("several slots"), "{}", log.lines());
}

async fn assert_leases_are_kept(is_sharded: bool) {
    const FLIGHTS: usize = 150;

    let server = Server::start_with(&[]);
    let relays = [Shards::start(server.port()), Shards::start(server.port())];
    let ports = relays.each_ref().map(|relay| if is_sharded { relay.port() } else { server.port() });
    let (leader, follower) = (connect(ports[0]).await, connect(ports[1]).await);
    let keys = || (0..FLIGHTS).map(|key| key.to_string());
    let last = (FLIGHTS - 1).to_string();

    // Strict calls have their whole lease from the start, so a stall of this thread loses none.
    let (first, second) = (Job::held(), Job::quick());
    let _leading: Vec<_> = keys().map(|key| strict(&leader, key, &first)).collect();
    first.started(FLIGHTS).await;
    let following: Vec<_> = keys().map(|key| call(&follower, key, &second)).collect();
    until_followed(&server, &group_key(&last), 1).await;
    until(is_sharded, async || relays.iter().all(|relay| relay.refused() > 0)).await;
    until_renewed(&server, &last).await;
    until_renewed(&server, &last).await;

    first.release();
    answers(following).await;
    assert_eq!((first.runs(), second.runs()), (FLIGHTS, 0));
}

/// Fails if the replay after a restart gives up on a script with several keys, or skips some of them. Without `INFO`, nothing else notices.
#[tokio::test]
async fn lost_invalidations_are_replayed_with_and_without_shards() {
    for is_sharded in [false, true] {
        let mut server = Server::start_with(&["--user", "default", "on", "nopass", "~*", "&*", "+@all", "-info"]);
        let shards = Shards::start(server.port());
        let url = format!("redis://127.0.0.1:{}", if is_sharded { shards.port() } else { server.port() });
        let writer = patient(APP).connect(&url).await.unwrap();
        let keys = [key("a"), key("b").variant("de"), key("c"), key("d").variant("da"), key("untouched")];
        for key in &keys {
            writer.put(key, record("old", LONG)).await.unwrap();
        }
        // A `put` is replayed too, and must remove nothing here.
        let () = server.run(&["SAVE"]).await;
        for key in &keys[..4] {
            writer.invalidate(key).await.unwrap();
        }

        server.kill();
        server.restart().await;
        until(1, async || server.run::<Vec<String>>(&["KEYS", "*:r"]).await.len()).await;
        assert!(until_ok(async || writer.get(&keys[4]).await).await.is_some());
        assert_eq!(shards.refused() > 0, is_sharded);
    }
}

/// Fails if the thread that renews leases for a blocked runtime keeps sending them in one script.
#[tokio::test]
async fn blocked_runtime_keeps_its_leases() {
    const FLIGHTS: usize = 50;

    let server = Server::start_with(&[]);
    let shards = Shards::start(server.port());
    let group = connect(shards.port()).await.lease_ttl(4500 * MS);
    let job = Job::held();
    let _leading: Vec<_> = (0..FLIGHTS).map(|key| strict(&group, key.to_string(), &job)).collect();
    job.started(FLIGHTS).await;

    // From here on, the runtime is blocked. One renewal may be on its way already.
    let state = forge::name(APP, &group_key((FLIGHTS / 2).to_string()), "s");
    let deadline = || server.ask::<u64>(&["HGET", &state, "d"]);
    for _ in 0..2 {
        let (before, start) = (deadline(), Instant::now());
        while deadline() == before {
            assert!(start.elapsed() < PATIENCE, "the lease is not renewed");
            thread::park_timeout(20 * MS);
        }
    }
    assert!(shards.refused() > 0);
}
