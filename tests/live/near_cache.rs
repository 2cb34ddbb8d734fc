//! Copies of results in the memory of a replica: on a cluster, and with restricted permissions.

use std::{convert::Infallible, slice, time::Duration};

use tower_singleflight::Group;

use crate::support::{
    Server,
    calls::LONG,
    cluster::Cluster,
    fleet::{APP, until},
    log::Log,
    patient,
    server::acl_without_info,
};

async fn replica(url: &str) -> Group<String> {
    let redis = patient(APP).near_cache(1 << 20).near_cache_lag(Duration::ZERO).connect(url).await.unwrap();
    Group::new(redis, "near").ttl(LONG).tags(|value: &String| [value.clone()])
}

async fn run(group: &Group<String>, value: &'static str) -> String {
    group.run("key", move || async move { Ok::<_, Infallible>(value.to_owned()) }).await.unwrap()
}

/// Fails if copies are not used on a cluster, or if a change or a purge does not end them.
#[tokio::test]
async fn copies_on_a_cluster_end_with_each_change() {
    let cluster = Cluster::start(3, 0).await;
    let [one, other] = [replica(&cluster.url()).await, replica(&cluster.url()).await];
    for change in ["invalidate", "tag"] {
        assert_eq!(run(&one, "old").await, "old");
        for _ in 0..100 {
            assert_eq!(run(&other, "other").await, "old");
        }
        if change == "tag" {
            one.purge_tag("old").await.unwrap();
        } else {
            one.invalidate("key").await.unwrap();
        }
        assert_eq!(run(&one, "new").await, "new");
        until("new".to_owned(), async || run(&other, "other").await).await;
        one.invalidate("key").await.unwrap();
        until(None, async || other.get("key").await.unwrap()).await;
    }
}

/// Waits until a hit needs no read of its record.
async fn until_near_hit(servers: &[Server], group: &Group<String>, value: &str) {
    let reads = async || {
        let mut reads = 0;
        for server in servers {
            // With a single server, each proof needs a `GET` too.
            let read = if servers.len() == 1 { "mget" } else { "get" };
            reads += server.calls(read).await + server.calls("evalsha").await;
        }
        reads
    };
    until(0, async || {
        let before = reads().await;
        assert_eq!(run(group, "other").await, value);
        reads().await - before
    })
    .await;
}

/// Fails if the probe of the channels needs memory or a new permission, or if it overlooks a permission that is revoked and returns.
#[tokio::test]
async fn copies_need_the_permission_to_publish_and_no_free_memory() {
    let server = Server::start();
    let () = server.run(&acl_without_info().iter().map(String::as_str).collect::<Vec<_>>()).await;
    let connect = async |url: &str| {
        let redis = patient("shop").near_cache(1 << 20).connect(url).await.unwrap();
        Group::<String>::new(redis, "near").ttl(LONG)
    };
    let writer = connect(&server.url()).await;
    writer.put("key", &"old".to_owned()).await.unwrap();
    let () = server.run(&["CONFIG", "SET", "maxmemory", "1"]).await;

    let log = Log::install();
    let reader = connect(&server.url().replace("://", "://shop:password@")).await;
    until_near_hit(slice::from_ref(&server), &reader, "old").await;
    log.assert(&[]);

    let () = server.run(&["CONFIG", "SET", "maxmemory", "0"]).await;
    let () = server.run(&["ACL", "SETUSER", "shop", "-publish"]).await;
    let is_named = |line: &String| line.contains("cannot PUBLISH") && line.contains("ACL LOG");
    until(true, async || log.take().iter().any(is_named)).await;
    let () = server.run(&["ACL", "SETUSER", "shop", "+publish"]).await;
    until(true, async || log.take().iter().any(|line| line.contains("can publish again"))).await;
    until_near_hit(slice::from_ref(&server), &reader, "old").await;
}

/// Fails if near hits end without a word while the slot in which a replica probes its node stays in migration.
#[tokio::test]
async fn copies_are_served_while_the_slot_of_the_probes_migrates() {
    let cluster = Cluster::start(2, 0).await;
    let purges = format!("{{{APP}}}");
    let from = cluster.owner(&purges).await;
    let writer = replica(&cluster.url()).await;
    assert_eq!(run(&writer, "old").await, "old");
    let slot = cluster.slot(&purges).await.to_string();
    let () = cluster.servers[1 - from].run(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &cluster.id(from).await]).await;
    let () = cluster.servers[from].run(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &cluster.id(1 - from).await]).await;

    let reader = replica(&cluster.url()).await;
    until_near_hit(&cluster.servers, &reader, "old").await;
    writer.invalidate("key").await.unwrap();
    until("new".to_owned(), async || run(&reader, "new").await).await;
}
