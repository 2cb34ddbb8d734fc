//! A Redis that answers reads and refuses writes: it is full, has too few replicas, or cannot save.

use std::time::Duration;

use tower_singleflight::{
    Group, Mutex,
    backend::{Backend, Owner, Reason, Redis, Renewed},
    group::Source,
};

use crate::support::{
    Server,
    calls::{LONG, follow, key, lead, next_notice},
    cluster::Cluster,
    fleet::{APP, Job, answers, call, group, until},
    patient,
};

async fn connect(url: &str, near_cache: usize) -> Redis {
    let builder = patient(APP).breaker_pause(LONG);
    builder.near_cache(near_cache).connect(url).await.unwrap()
}

async fn is_hit(group: &Group<String>, key: &str) -> bool {
    matches!(answers([call(group, key, &Job::quick())]).await[0].source, Source::Hit { .. })
}

async fn fill(server: &Server) {
    let () = server.run(&["CONFIG", "SET", "maxmemory", "1"]).await;
}

/// Fails if a full Redis refuses a purge or an invalidation, or if refused misses turn off the hits of other keys.
#[tokio::test]
async fn full_server_accepts_purges_and_serves_hits() {
    let server = Server::start();
    let [a, b] = [connect(&server.url(), 0).await, connect(&server.url(), 0).await]
        .map(|redis| group(redis).ttl(LONG).tags(|value: &String| [value.clone()]));
    for key in ["purged", "invalidated", "unrelated"] {
        a.put(key, &key.to_owned()).await.unwrap();
    }

    fill(&server).await;
    a.purge_tag("purged").await.unwrap();
    a.invalidate("invalidated").await.unwrap();
    for miss in 0..20 {
        assert!(!is_hit(&b, &format!("miss {miss}")).await);
    }
    for (key, is_stored) in [("unrelated", true), ("purged", false), ("invalidated", false)] {
        assert_eq!(is_hit(&b, key).await, is_stored, "{key}");
    }

    a.purge_all().await.unwrap();
    assert!(!is_hit(&b, "unrelated").await);
}

/// Fails if a full Redis takes a lock or a lease from its holder, or leaves followers waiting for work that has failed.
#[tokio::test]
async fn full_server_renews_locks_and_leases() {
    let servers = [Server::start(), Server::start()];
    let (leader, follower) = (connect(&servers[0].url(), 0).await, connect(&servers[0].url(), 0).await);
    let nodes = [leader.clone(), connect(&servers[1].url(), 0).await];
    let guard = Mutex::new(nodes, "job").ttl(LONG).lock().await.unwrap();
    let _leading = lead(&leader, &key("a"), 1).await;
    let (_, mut watch) = follow(&follower, &key("a"), 2).await;

    for server in &servers {
        fill(server).await;
    }
    guard.extend().await.unwrap();
    guard.fence().await.unwrap();
    guard.unlock().await.unwrap();
    assert_eq!(leader.renew(&key("a"), Owner(1), Duration::from_secs(60)).await.unwrap(), Renewed::Held);
    leader.abort(&key("a"), Owner(1), Reason::Retry).await.unwrap();
    next_notice(&mut watch).await;
}

/// Fails if a replica with nothing but hits goes on serving a value whose invalidation Redis refuses, or does not resume.
async fn assert_hits_end(url: &str, refuse: impl AsyncFn(bool)) {
    let writer = group(connect(url, 0).await).ttl(LONG);
    let readers = [group(connect(url, 0).await).ttl(LONG), group(connect(url, 1 << 20).await).ttl(LONG)];
    for key in ["changed", "unrelated"] {
        writer.put(key, &"old".to_owned()).await.unwrap();
    }
    for reader in &readers {
        assert!(is_hit(reader, "changed").await);
    }

    refuse(true).await;
    writer.invalidate("changed").await.unwrap_err();
    for reader in &readers {
        until(false, async || is_hit(reader, "changed").await).await;
    }

    refuse(false).await;
    for reader in &readers {
        until(true, async || is_hit(reader, "unrelated").await).await;
        until(false, async || {
            reader.get("changed").await.is_ok_and(|found| found.is_some_and(|found| found.value == "old"))
        })
        .await;
    }
}

async fn require_replica(server: &Server, is_required: bool) {
    let () = server.run(&["CONFIG", "SET", "min-replicas-to-write", if is_required { "1" } else { "0" }]).await;
}

/// Fails if the guides are wrong about the versions that apply this setting to scripts.
///
/// Repeated on: versions.
#[tokio::test]
async fn min_replicas_to_write_stops_scripts_from_redis_7() {
    let server = Server::start_with(&["--min-replicas-to-write", "1"]);
    let is_redis_6 = server.run::<String>(&["INFO", "server"]).await.contains("redis_version:6.");
    assert_eq!(connect(&server.url(), 0).await.invalidate(&key("a")).await.is_ok(), is_redis_6);
}

#[tokio::test]
async fn hits_end_without_enough_replicas() {
    let server = Server::start();
    assert_hits_end(&server.url(), async |refuses| require_replica(&server, refuses).await).await;
}

#[tokio::test]
async fn hits_end_without_enough_replicas_on_a_cluster() {
    let cluster = Cluster::start(2, 0).await;
    assert_hits_end(&cluster.url(), async |refuses| {
        for server in &cluster.servers {
            require_replica(server, refuses).await;
        }
    })
    .await;
}

/// Such a node fails the writes of a script with a plain `ERR`.
#[tokio::test]
async fn hits_end_on_a_failed_cluster_that_allows_reads() {
    let cluster = Cluster::start(1, 0).await;
    let node = &cluster.servers[0];
    for setting in ["cluster-allow-reads-when-down", "cluster-require-full-coverage"] {
        let () = node.run(&["CONFIG", "SET", setting, "yes"]).await;
    }

    assert_hits_end(&cluster.url(), async |fails| {
        let () = node.run(&["CLUSTER", if fails { "DELSLOTS" } else { "ADDSLOTS" }, "16383"]).await;
        until(fails, async || node.run::<String>(&["CLUSTER", "INFO"]).await.contains("cluster_state:fail")).await;
    })
    .await;
}

#[tokio::test]
async fn hits_end_while_snapshots_fail() {
    let server = Server::start_with(&["--save", "3600 1", "--stop-writes-on-bgsave-error", "no"]);
    let (_, directory): (String, String) = server.run(&["CONFIG", "GET", "dir"]).await;
    std::fs::create_dir(format!("{directory}/dump.rdb")).unwrap();
    let () = server.run(&["BGSAVE"]).await;
    until(true, async || server.run::<String>(&["INFO", "persistence"]).await.contains("bgsave_status:err")).await;

    assert_hits_end(&server.url(), async |refuses| {
        let () =
            server.run(&["CONFIG", "SET", "stop-writes-on-bgsave-error", if refuses { "yes" } else { "no" }]).await;
    })
    .await;
}
