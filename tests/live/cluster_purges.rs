//! The list of purges on a cluster: how hits read it, and through which nodes a replica hears of writes.

use std::{collections::BTreeMap, time::Duration};

use tower_singleflight::{Group, backend::redis::RedisBuilder, group::Source};

use crate::support::{
    LONG, PATIENCE, Proxy, Server,
    cluster::Cluster,
    fleet::{Job, answers, call, group, group_key},
    forge, patient,
    server::acl_without_info,
    until,
};

/// The list of this application is on the first node of a cluster with up to three primaries.
const APP: &str = "shop";

const LIST: &str = "{shop}";

async fn start(primaries: usize, replicas: usize) -> Cluster {
    let cluster = Cluster::start(primaries, replicas).await;
    assert_eq!(cluster.owner(LIST).await, 0);
    let acl = acl_without_info();
    let acl: Vec<_> = acl.iter().map(String::as_str).chain(["+cluster|slots", "+asking"]).collect();
    for server in &cluster.servers {
        let () = server.run(&acl).await;
    }
    cluster
}

async fn connect(cluster: &Cluster, builder: RedisBuilder) -> Group<String> {
    let redis = builder.connect(&cluster.url().replace("://", "://shop:password@")).await.unwrap();
    until(true, async || redis.check().await.is_ok()).await;
    group(redis).ttl(LONG)
}

/// Connects through a proxy for each node.
async fn proxied(cluster: &Cluster, builder: RedisBuilder) -> (Vec<Proxy>, Group<String>) {
    let mut proxies = Vec::new();
    let mut ports = BTreeMap::new();
    for server in &cluster.servers {
        let proxy = Proxy::start(server.port()).await;
        ports.insert(server.port(), proxy.port());
        proxies.push(proxy);
    }
    (proxies, connect(cluster, builder.address_map(move |host, port| (host.into(), ports[&port]))).await)
}

/// Stores a value on the second node, and returns its key.
async fn put(cluster: &Cluster, writer: &Group<String>, tag: Option<&'static str>) -> String {
    let mut key = tag.unwrap_or("untagged").to_owned();
    while cluster.owner(&forge::name(APP, &group_key(&key), "s")).await != 1 {
        key.push('x');
    }
    writer.clone().tags(move |_| tag).put(&key, &"old".to_owned()).await.unwrap();
    key
}

async fn is_old(reader: &Group<String>, key: &str) -> bool {
    answers([call(reader, key, &Job::quick())]).await[0].value == "old"
}

/// Returns how many connections to each server receive the messages of a channel.
async fn listeners(servers: &[Server], channel: &str) -> Vec<u64> {
    let mut counts = Vec::new();
    for server in servers {
        let (_, count): (String, u64) = server.run(&["PUBSUB", "NUMSUB", &format!("sf2:{APP}:inbox:{channel}")]).await;
        counts.push(count);
    }
    counts
}

/// Fails if each hit reads the head of the list.
#[tokio::test]
async fn concurrent_hits_share_a_read_of_the_head() {
    const HITS: u8 = 30;

    let cluster = start(2, 0).await;
    let group = connect(&cluster, patient(APP)).await.tags(|_| ["tag"]);
    let reads = async || cluster.servers[0].calls("get").await + cluster.servers[1].calls("get").await;
    for key in 0..HITS {
        group.put([key].as_slice(), &"old".to_owned()).await.unwrap();
    }

    // The first hit of a record runs a script, and later hits do not.
    for _ in 0..2 {
        let before = reads().await;
        let hits = answers((0..HITS).map(|key| call(&group, [key], &Job::quick())).collect::<Vec<_>>()).await;
        assert!(hits.iter().all(|hit| matches!(hit.source, Source::Hit { .. })), "{hits:?}");
        let heads = reads().await - before - u64::from(HITS);
        assert!((1..=10).contains(&heads), "{heads} reads of the head");
    }
}

/// Fails if a hit relies on a read of the head that was sent before it arrived, and so before a purge.
#[tokio::test]
async fn hit_after_a_purge_shares_no_earlier_read_of_the_head() {
    let cluster = start(2, 0).await;
    let writer = connect(&cluster, patient(APP)).await;
    let (proxies, reader) = proxied(&cluster, patient(APP)).await;
    let keys = [put(&cluster, &writer, Some("kept")).await, put(&cluster, &writer, Some("purged")).await];
    for key in &keys {
        assert!(is_old(&reader, key).await);
    }
    proxies.iter().for_each(|proxy| proxy.drop_messages(true));
    proxies[0].mute(true);

    let mut calls = Vec::new();
    for key in &keys {
        let before = cluster.servers[0].calls("get").await;
        calls.push(call(&reader, key, &Job::quick()));
        until(true, async || cluster.servers[0].calls("get").await > before).await;
        writer.purge_tag("purged").await.unwrap();
    }
    proxies[0].mute(false);

    let values: Vec<_> = answers(calls).await.into_iter().map(|shared| shared.value).collect();
    assert_eq!(values, ["old", "run 1"]);
}

/// Fails if a replica hears of each write from every node, or if an idle one does not follow the list to its next node.
#[tokio::test]
async fn replica_listens_where_the_list_is() {
    let mut cluster = start(3, 1).await;
    let reader = connect(&cluster, patient(APP).near_cache(1 << 20).near_cache_lag(Duration::ZERO)).await;
    let assert_listens = async |cluster: &Cluster, first: usize, expected: [u64; 3]| {
        for channel in ["all", "near"] {
            until(expected.to_vec(), async || listeners(&cluster.servers[first..first + 3], channel).await).await;
        }

        let writer = connect(cluster, patient(APP)).await;
        let key = put(cluster, &writer, Some("tag")).await;
        // A local hit learns of a purge only by message.
        until(true, async || {
            let before = cluster.servers[1].calls("get").await;
            is_old(&reader, &key).await && cluster.servers[1].calls("get").await == before
        })
        .await;
        writer.purge_tag("tag").await.unwrap();
        until(false, async || is_old(&reader, &key).await).await;
    };

    assert_listens(&cluster, 0, [1, 0, 0]).await;
    // An election needs a short node timeout, with which a busy machine could replace the other primaries too.
    cluster.servers[0].kill();
    let () = cluster.servers[3].run(&["CLUSTER", "FAILOVER", "TAKEOVER"]).await;
    until(3, async || cluster.owner(LIST).await).await;
    assert_listens(&cluster, 1, [0, 0, 1]).await;
    cluster.move_slot(LIST, 2, async || {}).await;
    assert_listens(&cluster, 1, [0, 1, 0]).await;
}

/// Fails if a replica that cannot reach the list's node keeps serving a purged copy, or listens twice after that node is back.
#[tokio::test]
async fn purge_reaches_a_replica_that_is_cut_off_from_the_list() {
    let cluster = start(2, 0).await;
    let writer = connect(&cluster, patient(APP)).await;
    let (proxies, reader) = proxied(&cluster, patient(APP).outage_cache(LONG, 1 << 20)).await;
    let key = put(&cluster, &writer, Some("tag")).await;
    assert!(is_old(&reader, &key).await);

    proxies[0].refuse(true);
    proxies[0].cut();
    until(vec![1, 1], async || listeners(&cluster.servers, "all").await).await;
    writer.purge_tag("tag").await.unwrap();
    until(false, async || is_old(&reader, &key).await).await;

    proxies[0].refuse(false);
    until(vec![2, 0], async || listeners(&cluster.servers, "all").await).await;
}

/// Fails if a purge that a replica misses before it listens on another node hides the later ones, or costs hits after the outage.
#[tokio::test]
async fn missed_purge_ends_the_copies_of_a_replica_that_is_cut_off() {
    let cluster = start(2, 0).await;
    let writer = connect(&cluster, patient(APP)).await;
    let (proxies, reader) = proxied(&cluster, patient(APP).outage_cache(LONG, 1 << 20)).await;
    let kept = put(&cluster, &writer, Some("kept")).await;
    let keys = [put(&cluster, &writer, Some("missed")).await, put(&cluster, &writer, Some("later")).await];
    for key in &keys {
        assert!(is_old(&reader, key).await);
    }

    proxies[0].mute(true);
    writer.purge_tag("missed").await.unwrap();
    proxies[0].refuse(true);
    proxies[0].cut();
    until(vec![1, 1], async || listeners(&cluster.servers, "all").await).await;
    writer.purge_tag("later").await.unwrap();
    for key in &keys {
        until(false, async || is_old(&reader, key).await).await;
    }

    proxies[0].mute(false);
    proxies[0].refuse(false);
    until(true, async || reader.get(&kept).await.is_ok_and(|found| found.is_some())).await;
}

/// Fails if results without tags, which never read the list, depend on its node to learn of `purge_all`.
#[tokio::test]
async fn purge_of_everything_arrives_through_every_node() {
    let cluster = start(2, 0).await;
    let writer = connect(&cluster, patient(APP)).await;
    let (proxies, reader) = proxied(&cluster, patient(APP)).await;
    let key = put(&cluster, &writer, None).await;
    assert!(is_old(&reader, &key).await);

    // The replica does not notice that its subscription has fallen silent, and cannot read the list either.
    proxies[0].drop_messages(true);
    proxies[0].close_upon(&["EVALSHA", "GET"]);
    writer.purge_tag("missed").await.unwrap();
    writer.purge_all().await.unwrap();
    until(false, async || is_old(&reader, &key).await).await;
}

/// Fails if a near cache hears of an invalidation only through the cluster bus, which can lose it unnoticed.
#[tokio::test]
async fn invalidation_is_published_to_the_near_caches_on_its_own_node() {
    let cluster = start(2, 0).await;
    let writer = connect(&cluster, patient(APP)).await;
    let (_proxies, _reader) = proxied(&cluster, patient(APP).near_cache(1 << 20).near_cache_lag(Duration::ZERO)).await;
    let node = &cluster.servers[1];
    let [channel]: [String; 1] = node.run(&["PUBSUB", "CHANNELS", "*:near*"]).await;
    let mut connection = redis::Client::open(node.url()).unwrap().get_connection().unwrap();
    let mut messages = connection.as_pubsub();
    messages.set_read_timeout(Some(PATIENCE)).unwrap();
    messages.subscribe(channel).unwrap();

    let key = put(&cluster, &writer, None).await;
    writer.invalidate(&key).await.unwrap();
    writer.expiring().invalidate(&key).await.unwrap();
    for _ in 0..3 {
        let message: String = messages.get_message().unwrap().get_payload().unwrap();
        assert_eq!(message, format!("\n{}0", group_key(&key).digest()));
    }
}
