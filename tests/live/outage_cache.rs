//! The cache for outages on a cluster. Its other tests are in `tests/paused`.

use fakes::job::{Job, answers, call};
use tower_singleflight::group::Source;

use crate::support::{
    LONG, Server,
    cluster::Cluster,
    fleet::{APP, group},
    patient, until,
};

/// Fails if the copies end when the node accepts connections, which is seconds before it serves its slots.
#[tokio::test]
async fn copies_last_until_a_restarted_cluster_serves_again() {
    let mut cluster = Cluster::start(1, 0).await;
    let group = group(patient(APP).outage_cache(LONG, 1 << 20).connect(&cluster.url()).await.unwrap()).ttl(LONG);
    // The replica has a copy once Redis has answered with the value.
    until(true, async || matches!(answers([call(&group, "key", &Job::quick())]).await[0].source, Source::Hit { .. }))
        .await;
    cluster.servers[0].kill();
    cluster.servers[0].restart().await;

    until(true, async || {
        let is_down = cluster.servers[0].run::<String>(&["CLUSTER", "INFO"]).await.contains("cluster_state:fail");
        let copy = group.get("key".as_bytes()).await;
        let is_still_down = cluster.servers[0].run::<String>(&["CLUSTER", "INFO"]).await.contains("cluster_state:fail");
        if is_down && is_still_down {
            let copy = copy.unwrap().unwrap();
            assert!(matches!(copy.source, Source::OutageHit { stale: false, .. }) && copy.value == "run 1", "{copy:?}");
        }
        !is_down
    })
    .await;
}

/// Fails if a healthy node's new connection ends the copies while the node with the list of purges is still down.
#[tokio::test]
async fn copies_last_while_one_node_is_down_and_another_reconnects() {
    let mut cluster = Cluster::start(2, 0).await;
    let down = cluster.owner(&format!("{{{APP}}}")).await;
    let redis = patient(APP).outage_cache(LONG, 1 << 20).connect(&cluster.url()).await.unwrap();
    let group = group(redis).ttl(LONG).tags(|_| ["tag"]);
    until_proved(&cluster.servers[down]).await;
    until(true, async || matches!(answers([call(&group, "key", &Job::quick())]).await[0].source, Source::Hit { .. }))
        .await;
    cluster.servers[down].kill();

    let healthy = &cluster.servers[1 - down];
    assert_eq!(healthy.run::<u64>(&["CLIENT", "KILL", "TYPE", "pubsub"]).await.min(1), 1);
    until_proved(healthy).await;
    let copy = group.get("key").await.unwrap().unwrap();
    assert!(matches!(copy.source, Source::OutageHit { stale: false, .. }) && copy.value == "run 1", "{copy:?}");
}

/// Waits until a replica has sent itself several further messages through this server.
async fn until_proved(server: &Server) {
    let before = server.calls("publish").await;
    // A probe of the channels publishes twice, after each of two new connections.
    until(true, async || server.calls("publish").await >= before + 7).await;
}
