//! Redis users with the ACL permissions that the release documented.

use crate::{
    fleet::Fleet,
    process::Version::{Checkout, Release},
    support::{Server, cluster::Cluster},
};

const RELEASED: &str = "ACL SETUSER shop on >password ~sf2:shop:* resetchannels &sf2:shop:inbox:* -@all +ping +subscribe +publish \
    +evalsha +eval +time +get +mget +set +getrange +setrange +exists +rename +unlink +pttl +pexpire +hget +hgetall +hmget +hset +hdel \
    +zadd +zrange +zrangebyscore +zremrangebyscore +wait +pubsub|numsub";

const ON_A_CLUSTER: &str = "+cluster|slots +asking";

const ON_A_SENTINEL: &str = "ACL SETUSER shop on >password resetchannels &+switch-master -@all +ping +subscribe \
    +sentinel|get-master-addr-by-name";

async fn create_user(server: &Server, lines: &[&str]) {
    let () = server.run(&lines.iter().flat_map(|line| line.split(' ')).collect::<Vec<_>>()).await;
}

fn with_user(url: &str) -> String {
    url.replace("://", "://shop:password@")
}

/// Runs the scenarios with the checkout in both roles, and with the release beside it.
async fn assert_everything_works(servers: &[Server], url: &str) {
    for versions in [[Checkout, Checkout], [Release, Checkout], [Checkout, Release]] {
        let fleet = Fleet::start(versions, servers, &with_user(url), &[]).await;
        fleet.burst_runs_once().await;
        fleet.lock_has_one_holder().await;
        fleet.stored_results_are_hits().await;
        fleet.write_during_a_flight_prevents_its_storing().await;
        fleet.writes_reach_the_other().await;
        fleet.follower_replaces_a_leader_without_a_result().await;

        drop(fleet);
        for server in servers {
            let () = server.run(&["FLUSHALL"]).await;
        }
    }
}

/// `tests/live/acl.rs` shows that the line in today's guide suffices for every operation of the backend.
#[test]
fn documented_permissions_are_among_the_released_ones() {
    let guide = include_str!("../../docs/redis.md");
    let line = guide.lines().find(|line| line.starts_with("ACL SETUSER shop ")).expect("the guide has an ACL line");
    let added: Vec<_> = line.split(' ').filter(|word| !RELEASED.split(' ').any(|released| released == *word)).collect();
    assert!(
        added.is_empty(),
        "users of the release lack {added:?}: work without it, and list it below the line as optional"
    );
}

#[tokio::test]
async fn released_permissions_suffice() {
    let servers = [Server::start_with(&[])];
    create_user(&servers[0], &[RELEASED]).await;
    assert_everything_works(&servers, &servers[0].url()).await;
}

#[tokio::test]
async fn released_permissions_suffice_on_a_cluster() {
    let cluster = Cluster::start(2, 0).await;
    for server in &cluster.servers {
        create_user(server, &[RELEASED, ON_A_CLUSTER]).await;
    }
    assert_everything_works(&cluster.servers, &cluster.url()).await;
}

#[tokio::test]
async fn released_permissions_suffice_behind_a_sentinel() {
    let servers = [Server::start_with(&[])];
    create_user(&servers[0], &[RELEASED]).await;
    let sentinel = Server::start_with(&["--sentinel"]);
    let () = sentinel.run(&["SENTINEL", "MONITOR", "primary", "127.0.0.1", &servers[0].port().to_string(), "1"]).await;
    create_user(&sentinel, &[ON_A_SENTINEL]).await;
    let () = sentinel.run(&["ACL", "SETUSER", "default", "off"]).await;

    assert_everything_works(&servers, &format!("redis-sentinel://127.0.0.1:{}/primary", sentinel.port())).await;
}

#[tokio::test]
async fn released_permissions_suffice_in_another_database() {
    let servers = [Server::start_with(&[])];
    create_user(&servers[0], &[RELEASED, "+select"]).await;
    let url = with_user(&format!("{}3", servers[0].url()));

    Fleet::start([Release, Checkout], &servers, &url, &[]).await.stored_results_are_hits().await;
}
