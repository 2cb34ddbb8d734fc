//! Writes that Redis has not received, or has acknowledged and then lost.

use tokio::task::JoinSet;
use tower_singleflight::{
    Group,
    backend::{Backend, Redis},
};

use crate::log::Log;
use crate::support::{
    Proxy, Server,
    calls::{LONG, PATIENCE, key},
    cluster::Cluster,
    fleet::{APP, Job, answers, call, group, group_key, strict, until, until_stored},
    patient,
    sentinel::Sentinels,
};

/// The keys that [`write`] changes.
const WRITTEN: [&str; 3] = ["invalidated", "replaced", "tagged"];

async fn connect(url: &str) -> (Redis, Group<String>) {
    let redis = patient(APP).connect(url).await.unwrap();
    (redis.clone(), group(redis).ttl(LONG).lease_ttl(LONG))
}

/// Stores old values, and one that no write touches.
async fn fill(group: &Group<String>) {
    let old = "old".to_owned();
    for key in ["invalidated", "replaced", "untouched"] {
        group.put(key, &old).await.unwrap();
    }
    group.clone().tags(|_| ["tag"]).put("tagged", &old).await.unwrap();
}

async fn write(group: &Group<String>) {
    group.invalidate("invalidated").await.unwrap();
    group.put("replaced", &"new".to_owned()).await.unwrap();
    group.purge_tag("tag").await.unwrap();
}

/// Returns the keys among these that have their old value.
async fn old(group: &Group<String>, keys: &[&'static str]) -> Vec<&'static str> {
    let mut old = Vec::new();
    for key in keys {
        if !group.get(key).await.is_ok_and(|found| found.is_none_or(|found| found.value != "old")) {
            old.push(*key);
        }
    }
    old
}

/// Fails if removed values return with a snapshot, although their writer lives. Without `INFO`, only the replay can notice.
#[tokio::test]
async fn writer_replays_what_a_snapshot_has_lost() {
    let mut server = Server::start_with(&["--user", "default", "on", "nopass", "~*", "&*", "+@all", "-info"]);
    let (_, writer) = connect(&server.url()).await;
    fill(&writer).await;
    let () = server.run(&["SAVE"]).await;
    write(&writer).await;

    server.kill();
    server.restart().await;
    let (_, reader) = connect(&server.url()).await;
    until(Vec::new(), async || old(&reader, &WRITTEN).await).await;
    assert_eq!(old(&reader, &["untouched"]).await, ["untouched"]);
}

/// Fails if the first read after a restart returns a removed value, although no replica remembers the write, or if a job is forgotten.
#[tokio::test]
async fn restart_from_a_snapshot_purges_everything_but_jobs() {
    let mut server = Server::start_with(&[]);
    let (redis, writer) = connect(&server.url()).await;
    fill(&writer).await;
    answers([strict(&writer, "job", &Job::quick())]).await.remove(0).unwrap();
    let () = server.run(&["SAVE"]).await;
    write(&writer).await;
    drop((redis, writer));

    server.kill();
    server.restart().await;
    let (_, reader) = connect(&server.url()).await;
    assert_eq!(old(&reader, &WRITTEN).await, [""; 0]);
    assert!(reader.get("job").await.unwrap().is_some());

    reader.put("later", &"old".to_owned()).await.unwrap();
    assert_eq!(old(&connect(&server.url()).await.1, &["later"]).await, ["later"], "the next replica purges again");
}

/// Writes after a snapshot, and restarts the server from it when no replica remembers the writes.
async fn lose_writes(server: &mut Server, url: &str) {
    let (redis, writer) = connect(url).await;
    fill(&writer).await;
    let () = server.run(&["SAVE"]).await;
    write(&writer).await;
    drop((redis, writer));

    server.kill();
    server.restart().await;
}

/// Fails if the first read that succeeds finds a removed value.
async fn assert_purged_before_any_read(reader: &Group<String>) {
    for key in WRITTEN {
        until(true, async || reader.get(key).await.inspect(|found| assert!(found.is_none(), "{key}")).is_ok()).await;
    }
}

/// Fails if the restart check is dropped after `NOREPLICAS`, or if the snapshot is served meanwhile.
#[tokio::test]
async fn restart_check_waits_for_enough_replicas() {
    let mut server = Server::start_with(&[]);
    let url = server.url();
    lose_writes(&mut server, &url).await;
    let () = server.run(&["CONFIG", "SET", "min-replicas-to-write", "1"]).await;

    // These reads begin before the connection is made.
    let lazy = || group(patient(APP).connect_lazy(&url).unwrap()).ttl(LONG);
    let reader = lazy();
    assert!(!reader.get("invalidated").await.is_ok_and(|found| found.is_some()));
    assert_eq!(answers([call(&lazy(), "untouched", &Job::quick())]).await[0].value, "run 1");

    let () = server.run(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await;
    assert_purged_before_any_read(&reader).await;
}

/// Fails if the restart check is dropped after `CLUSTERDOWN`, with which a node answers for its first two seconds.
#[tokio::test]
async fn restart_check_waits_for_the_cluster() {
    let mut cluster = Cluster::start(1, 0).await;
    let url = cluster.url();
    lose_writes(&mut cluster.servers[0], &url).await;
    assert_purged_before_any_read(&connect(&url).await.1).await;
}

/// Fails if a write that overlaps a replay starts the whole replay again, which the next write then overlaps.
#[tokio::test]
async fn replay_ends_while_writes_overlap() {
    const WRITERS: usize = 8;
    const WRITES: usize = 1600;

    let server = Server::start_with(&[]);
    let proxy = Proxy::start(server.port()).await;
    let redis = patient(APP).connect(&proxy.url()).await.unwrap();
    let scripts = || proxy.commands().iter().filter(|name| *name == "EVALSHA").count();
    let writer = |writer| {
        let redis = redis.clone();
        async move {
            for number in 0..WRITES / WRITERS {
                // A write can fail while the connection is replaced.
                let _ = redis.invalidate(&key(&format!("{writer} {number}"))).await;
            }
        }
    };

    let writers: JoinSet<()> = (0..WRITERS).map(writer).collect();
    until(true, async || scripts() > WRITERS).await;
    proxy.cut();
    writers.join_all().await;
    redis.drain(PATIENCE).await;

    // Each connection may replay each write once.
    let connections = proxy.traffic().len();
    assert!(scripts() <= connections * WRITES, "{} scripts on {connections} connections", scripts());
}

/// Fails if writes that only the old primary has acknowledged are undone, or if the failover empties the cache.
#[tokio::test]
async fn writer_replays_what_a_failover_has_lost() {
    let sentinels = Sentinels::start().await;
    let [primary, replica] = &sentinels.servers;
    let (_, writer) = connect(&sentinels.url()).await;
    fill(&writer).await;
    until_stored(replica, &group_key("tagged")).await;

    sentinels.cut_replication().await;
    write(&writer).await;
    assert!(primary.run::<String>(&["INFO", "replication"]).await.contains("connected_slaves:0"));
    sentinels.switch().await;
    sentinels.until_switched().await;

    let (_, reader) = connect(&replica.url()).await;
    until(Vec::new(), async || old(&reader, &WRITTEN).await).await;
    assert_eq!(old(&reader, &["untouched"]).await, ["untouched"]);
}

/// A reader knows a late purge of its server, which then takes over the data of another primary and is promoted again.
///
/// Fails if the same process counts as proof that the reader has missed no earlier purge.
#[tokio::test]
async fn reader_learns_the_purges_that_its_server_has_replicated() {
    let [first, second] = [(); 2].map(|()| Server::start_with(&[]));
    let proxy = Proxy::start(first.port()).await;
    let (_, reader) = connect(&proxy.url()).await;
    fill(&reader).await;
    let (_, elsewhere) = connect(&second.url()).await;
    fill(&elsewhere).await;
    elsewhere.purge_tag("tag").await.unwrap();
    reader.purge_tag("later").await.unwrap();

    proxy.refuse(true);
    proxy.cut();
    let () = first.run(&["REPLICAOF", "127.0.0.1", &second.port().to_string()]).await;
    until(true, async || first.run::<String>(&["INFO", "replication"]).await.contains("link_status:up")).await;
    let () = first.run(&["REPLICAOF", "NO", "ONE"]).await;
    proxy.refuse(false);

    until(vec!["untouched"], async || old(&reader, &["tagged", "untouched"]).await).await;
}

/// Fails if the replay after a mere reconnect removes what came after the writes.
#[tokio::test]
async fn replay_changes_nothing_if_nothing_was_lost() {
    let server = Server::start_with(&[]);
    let proxy = Proxy::start(server.port()).await;
    let ((redis, writer), (_, other)) = (connect(&proxy.url()).await, connect(&server.url()).await);
    write(&writer).await;
    writer.purge_all().await.unwrap();
    writer.put("replaced", &"new".to_owned()).await.unwrap();
    answers([call(&other.clone().tags(|_| ["tag"]), "tagged", &Job::quick())]).await;
    until_stored(&server, &group_key("tagged")).await;
    let job = Job::held();
    let running = strict(&other, "invalidated", &job);
    job.started(1).await;

    proxy.cut();
    let is_replayed = || proxy.traffic().iter().skip(2).any(|new| new.commands.iter().any(|name| name == "EVALSHA"));
    until(true, async || is_replayed()).await;
    redis.drain(PATIENCE).await;
    job.release();

    assert_eq!(answers([running]).await.remove(0).unwrap(), job.value(1));
    for key in WRITTEN {
        assert!(other.get(key).await.unwrap().is_some(), "{key}");
    }
}

/// Fails if `drain` returns while a write of any kind waits for its retry.
#[tokio::test]
async fn drain_waits_for_failed_writes() {
    let server = Server::start_with(&[]);
    let proxy = Proxy::start(server.port()).await;
    let ((redis, writer), (_, reader)) = (connect(&proxy.url()).await, connect(&server.url()).await);
    fill(&reader).await;

    proxy.refuse(true);
    proxy.cut();
    writer.invalidate("invalidated").await.unwrap_err();
    writer.put("replaced", &"new".to_owned()).await.unwrap_err();
    writer.purge_tag("tag").await.unwrap_err();
    proxy.refuse(false);
    redis.drain(PATIENCE).await;

    assert_eq!(old(&reader, &WRITTEN).await, [""; 0]);
    assert_eq!(old(&reader, &["untouched"]).await, ["untouched"]);
}

/// Fails if an invalidation for which the retry queue has no room is dropped, or if that happens silently.
#[tokio::test]
async fn full_retry_queue_purges_everything() {
    let (log, _guard) = Log::install();
    let server = Server::start_with(&[]);
    let proxy = Proxy::start(server.port()).await;
    let ((redis, writer), (_, reader)) = (connect(&proxy.url()).await, connect(&server.url()).await);
    fill(&reader).await;

    proxy.refuse(true);
    proxy.cut();
    writer.purge_tags((0..9_999).map(|number| number.to_string())).await.unwrap_err();
    writer.invalidate("invalidated").await.unwrap_err();
    writer.invalidate("replaced").await.unwrap_err();
    proxy.refuse(false);
    redis.drain(PATIENCE).await;

    assert_eq!(old(&reader, &["invalidated", "replaced"]).await, [""; 0]);
    assert_eq!(log.lines().matches("the whole cache will be purged").count(), 1, "{}", log.lines());
}
