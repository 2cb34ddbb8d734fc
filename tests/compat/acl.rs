//! Redis users with the ACL permissions that the release documents.

use support::Server;

use crate::{
    fleet::{MixedFleet, patient_cluster},
    process::Version::{self, Checkout},
    release,
};

/// The permissions in a guide on Redis.
struct Permissions {
    on_a_server: String,
    also_on_a_cluster: String,
    on_a_sentinel: String,
}

impl Permissions {
    fn released() -> Self {
        Self::in_guide(&release::read("docs/redis.md"))
    }

    fn in_guide(guide: &str) -> Self {
        let users = || guide.lines().map(str::trim).filter(|line| line.starts_with("ACL SETUSER shop "));
        let user = |word| users().find(|line| line.contains(word)).expect("the guide has this ACL line").to_owned();
        let cluster = guide.split('`').find(|code| code.starts_with("+cluster|")).expect("the guide covers a cluster");
        Self { on_a_server: user("+eval"), also_on_a_cluster: cluster.to_owned(), on_a_sentinel: user("+sentinel|") }
    }
}

async fn create_user(server: &Server, lines: &[&str]) {
    let () = server.run(&lines.iter().flat_map(|line| line.split(' ')).collect::<Vec<_>>()).await;
}

fn with_user(url: &str) -> String {
    url.replace("://", "://shop:password@")
}

/// Runs the scenarios with the release beside the checkout, and with the checkout in both roles.
async fn assert_everything_works(servers: &[Server], url: &str) {
    for versions in Version::PAIRS.into_iter().chain([[Checkout, Checkout]]) {
        let fleet = MixedFleet::start(versions, servers, &with_user(url), &[]).await;
        fleet.burst_receives_whole_results().await;
        fleet.job_runs_once().await;
        fleet.lock_has_one_holder().await;
        fleet.stream_arrives_whole().await;
        fleet.permits_are_shared().await;
        fleet.duplicate_waits_for_the_first_attempt().await;
        fleet.stored_data_opens().await;
        fleet.write_during_a_flight_prevents_its_storing().await;
        fleet.writes_reach_the_other().await;
        fleet.follower_replaces_a_leader_without_a_result().await;

        drop(fleet);
        for server in servers {
            let () = server.run(&["FLUSHALL"]).await;
        }
    }
}

/// `tests/live/acl.rs` shows that the line in today's guide suffices for every operation of the backend, also without `+info`.
#[test]
fn documented_permissions_are_among_the_released_ones() {
    let lines = |acl: Permissions| [acl.on_a_server, acl.also_on_a_cluster, acl.on_a_sentinel];
    let documented = lines(Permissions::in_guide(include_str!("../../docs/redis.md")));
    for (line, released) in documented.iter().zip(lines(Permissions::released())) {
        let added: Vec<_> = line.split(' ').filter(|word| !released.split(' ').any(|other| other == *word)).collect();
        assert!(
            added.is_empty(),
            "users of the release lack {added:?}: work without it, and list it below the line as optional"
        );
    }
}

#[tokio::test]
async fn released_permissions_suffice() {
    let servers = [Server::start_with(&[])];
    create_user(&servers[0], &[&Permissions::released().on_a_server]).await;
    assert_everything_works(&servers, &servers[0].url()).await;
}

#[tokio::test]
async fn released_permissions_suffice_on_a_cluster() {
    let permissions = Permissions::released();
    let cluster = patient_cluster().await;
    for server in &cluster.servers {
        create_user(server, &[&permissions.on_a_server, &permissions.also_on_a_cluster]).await;
    }
    assert_everything_works(&cluster.servers, &cluster.url()).await;
}

#[tokio::test]
async fn released_permissions_suffice_behind_a_sentinel() {
    let permissions = Permissions::released();
    let servers = [Server::start_with(&[])];
    create_user(&servers[0], &[&permissions.on_a_server]).await;
    let sentinel = Server::start_with(&["--sentinel"]);
    let () = sentinel.run(&["SENTINEL", "MONITOR", "primary", "127.0.0.1", &servers[0].port().to_string(), "1"]).await;
    create_user(&sentinel, &[&permissions.on_a_sentinel]).await;
    let () = sentinel.run(&["ACL", "SETUSER", "default", "off"]).await;

    let url = format!("redis-sentinel://127.0.0.1:{}/primary", sentinel.port());
    assert_everything_works(&servers, &url).await;
}

#[tokio::test]
async fn released_permissions_suffice_in_another_database() {
    let servers = [Server::start_with(&[])];
    create_user(&servers[0], &[&Permissions::released().on_a_server, "+select"]).await;
    let url = with_user(&format!("{}3", servers[0].url()));

    for writer in [Version::Release, Checkout] {
        MixedFleet::start([writer, Checkout], &servers, &url, &[]).await.stored_data_opens().await;
        let () = servers[0].run(&["FLUSHALL"]).await;
    }
}
