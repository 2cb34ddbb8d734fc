//! Copies of results in the memory of a replica: on a cluster, and with restricted permissions.

use std::convert::Infallible;

use tower_singleflight::Group;

use crate::support::{
    Server,
    calls::LONG,
    cluster::Cluster,
    fleet::{APP, until},
    log::Log,
    patient,
    server::released_acl,
};

async fn replica(url: &str) -> Group<String> {
    let redis = patient(APP).near_cache(1 << 20).connect(url).await.unwrap();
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
async fn until_near_hit(server: &Server, group: &Group<String>, value: &str) {
    until(0, async || {
        let before = server.calls("mget").await + server.calls("evalsha").await;
        assert_eq!(run(group, "other").await, value);
        server.calls("mget").await + server.calls("evalsha").await - before
    })
    .await;
}

/// Fails if the probe of the channels needs memory or a new permission, or if it overlooks a permission that is revoked and returns.
#[tokio::test]
async fn copies_need_the_permission_to_publish_and_no_free_memory() {
    let server = Server::start();
    let () = server.run(&released_acl().iter().map(String::as_str).collect::<Vec<_>>()).await;
    let connect = async |url: &str| {
        let redis = patient("shop").near_cache(1 << 20).connect(url).await.unwrap();
        Group::<String>::new(redis, "near").ttl(LONG)
    };
    let writer = connect(&server.url()).await;
    writer.put("key", &"old".to_owned()).await.unwrap();
    let () = server.run(&["CONFIG", "SET", "maxmemory", "1"]).await;

    let log = Log::install();
    let reader = connect(&server.url().replace("://", "://shop:password@")).await;
    until_near_hit(&server, &reader, "old").await;
    log.assert(&[]);

    let () = server.run(&["CONFIG", "SET", "maxmemory", "0"]).await;
    let () = server.run(&["ACL", "SETUSER", "shop", "-publish"]).await;
    let is_named = |line: &String| line.contains("cannot PUBLISH") && line.contains("ACL LOG");
    until(true, async || log.take().iter().any(is_named)).await;
    let () = server.run(&["ACL", "SETUSER", "shop", "+publish"]).await;
    until_near_hit(&server, &reader, "old").await;
}
