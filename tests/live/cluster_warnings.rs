//! What the log and the metrics say about the nodes and slots of a cluster.

use std::time::{Duration, Instant};

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use tower_singleflight::Group;

use crate::support::{
    LONG, PATIENCE, Server,
    cluster::Cluster,
    fleet::{APP, Job, answers, call, group, group_key},
    forge,
    log::Log,
    patient, until,
};

/// An ordinary resharding moves a slot much faster than this.
const STUCK: Duration = Duration::from_secs(3);

async fn connect(cluster: &Cluster) -> Group<String> {
    group(patient(APP).connect(&cluster.url()).await.unwrap()).ttl(LONG)
}

fn address(cluster: &Cluster, node: usize) -> String {
    format!("127.0.0.1:{}", cluster.servers[node].port())
}

/// Returns a key of the group with the name of its state, which is on this node.
async fn key_on(cluster: &Cluster, node: usize) -> (String, String) {
    let mut key = String::new();
    loop {
        let state = forge::name(APP, &group_key(&key), "s");
        if cluster.owner(&state).await == node {
            return (key, state);
        }
        key.push('x');
    }
}

/// Waits for a line with all of these parts.
async fn until_logged(log: &Log, parts: &[&str]) {
    until(true, async || log.take().iter().any(|line| parts.iter().all(|part| line.contains(part)))).await;
}

fn refusals(recorder: &PrometheusRecorder) -> u64 {
    let text = recorder.handle().render();
    let count =
        text.lines().find_map(|line| line.strip_prefix("singleflight_backend_failures_total{kind=\"refused\"} "));
    count.unwrap().parse().unwrap()
}

/// Fails if a slot that stays open is neither logged nor counted, or if that happens as early as an ordinary resharding could cause it.
#[tokio::test]
async fn slot_is_reported_once_it_stays_in_migration() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recorder = metrics::set_default_local_recorder(&recorder);
    let cluster = Cluster::start(2, 0).await;
    let log = Log::install();
    let redis = patient(APP).connect(&cluster.url()).await.unwrap();
    let group = group(redis.clone()).ttl(LONG);
    let (key, state) = key_on(&cluster, 0).await;
    let slot = format!("slot {} ", cluster.slot(&state).await);

    // The second migration must not count from the start of the first.
    for from in [0, 1] {
        let opened = Instant::now();
        let mut miss = None;
        let remedy = format!("`redis-cli --cluster fix {}`", address(&cluster, from));
        cluster
            .move_slot(&state, 1 - from, async || {
                miss = Some(call(&group, &key, &Job::quick()));
                until_logged(&log, &["WARN", &slot, &remedy]).await;
            })
            .await;
        assert!(opened.elapsed() >= STUCK);
        answers(miss).await;
        assert_eq!(refusals(&recorder), from as u64 + 1, "each operation counts once");

        // Only a command without a redirect shows that the replica has the new map.
        let errors = async || cluster.servers[from].run::<String>(&["INFO", "errorstats"]).await;
        until(true, async || {
            let before = errors().await;
            group.invalidate(&key).await.unwrap();
            errors().await == before
        })
        .await;
        // The replay of these invalidations would count in the next round.
        redis.drain(PATIENCE).await;
    }
}

/// The resharding has told the old owner of its end, and not the new one, so the two nodes redirect to each other.
#[tokio::test]
async fn slot_is_reported_if_its_nodes_disagree() {
    let cluster = Cluster::start(3, 0).await;
    let log = Log::install();
    let group = connect(&cluster).await;
    let (key, state) = key_on(&cluster, 0).await;
    let slot = cluster.slot(&state).await.to_string();

    let () = cluster.servers[1].run(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &cluster.id(0).await]).await;
    let () = cluster.servers[0].run(&["CLUSTER", "SETSLOT", &slot, "NODE", &cluster.id(1).await]).await;
    let _miss = call(&group, &key, &Job::quick());
    until_logged(&log, &[&format!("slot {slot} "), "--cluster fix"]).await;
}

/// Fails if the operator has to search the cluster for the node that is full, or that wants another password.
#[tokio::test]
async fn warning_names_its_node() {
    let cluster = Cluster::start(2, 0).await;
    let log = Log::install();
    let (key, _) = key_on(&cluster, 1).await;

    let () = cluster.servers[1].run(&["CONFIG", "SET", "maxmemory", "1"]).await;
    answers([call(&connect(&cluster).await, &key, &Job::quick())]).await;
    until_logged(&log, &["out of memory", &address(&cluster, 1)]).await;

    let () = cluster.servers[0].run(&["CONFIG", "SET", "requirepass", "secret"]).await;
    let _redis = patient(APP).connect_lazy(&format!("redis-cluster://{}", address(&cluster, 1))).unwrap();
    until_logged(&log, &["asks for a password", &address(&cluster, 0)]).await;
}

/// Fails if keys go uncached without a word, because their slot has no node.
#[tokio::test]
async fn slot_without_a_node_is_reported() {
    let server = Server::start_with(&["--cluster-enabled", "yes", "--cluster-require-full-coverage", "no"]);
    server.add_slots(0..16_384).await;
    let slot: u16 = server.run(&["CLUSTER", "KEYSLOT", &forge::name(APP, &group_key("key"), "s")]).await;
    let () = server.run(&["CLUSTER", "DELSLOTS", &slot.to_string()]).await;
    until(true, async || server.run::<String>(&["CLUSTER", "INFO"]).await.contains("cluster_state:ok")).await;

    let log = Log::install();
    let redis = patient(APP).connect(&format!("redis-cluster://127.0.0.1:{}", server.port())).await.unwrap();
    answers([call(&group(redis), "key", &Job::quick())]).await;
    until_logged(&log, &["no node of the redis cluster has the slot"]).await;
}
