//! What replicas do to the list of purges: they trim it, hold its entries, and purge tags on all hosts.

use std::time::Duration;

use axum::{Router, body::Body, extract::Request, routing::post};
use support::Server;
use tower::ServiceExt;
use tower_singleflight::{Invalidation, PurgeTags, SingleflightLayer};

use crate::{
    commands::{Command, Key},
    fleet::MixedFleet,
    observe::{numbers, until},
    process::{Replica, Version, checkout_handle},
    samples::{get, page, value},
};

/// The number of entries that the checkout always keeps, and a number of purges above it.
const KEPT: usize = 5000;
const PURGES: usize = 6000;

fn orders(count: usize) -> Vec<String> {
    (0..count).map(|order| format!("order:{order}")).collect()
}

async fn entries(server: &Server) -> usize {
    server.run(&["ZCOUNT", "sf2:shop:{shop}:q", "(0", "+inf"]).await
}

/// Fails if one version trims entries that the other holds, or takes the other for a replica without holds and never trims.
#[tokio::test]
async fn trim_respects_the_holds_of_the_other() {
    let key = Key::Number(1);
    let check = async |[holder, trimmer]: [Version; 2]| {
        let held = Server::start_with(&[]);
        let replica = Replica::start(holder, &held.url(), &[]).await;
        replica.run(&key, &value("old", &["reports"])).await;
        // From now on, only the hold protects the result.
        drop(replica);
        until(0, async || held.inboxes().await.len()).await;
        let replica = Replica::start(trimmer, &held.url(), &[]).await;
        replica.execute(Command::PurgeTags(orders(PURGES))).await;

        // This list is younger, so its trim shows that the trim of the held list would have been due.
        let free = [Server::start_with(&[])];
        let fleet = MixedFleet::start([holder, trimmer], &free, &free[0].url(), &[]).await;
        fleet.b.execute(Command::PurgeTags(orders(PURGES))).await;
        until(KEPT, async || entries(&free[0]).await).await;

        // A longer lifetime needs a hold of its own, and the script that adds it trims too.
        replica.run(&Key::Stale(2), &value("for two days", &[])).await;
        assert_eq!(entries(&held).await, PURGES, "{holder:?}");
        assert_eq!(replica.run(&key, &value("new", &[])).await.content.text, "old", "{holder:?}");
        assert_eq!(held_seconds(&held).await, [1 << 17, 1 << 18], "{holder:?}");
    };

    tokio::join!(check(Version::PAIRS[0]), check(Version::PAIRS[1]));
}

/// Returns the age of each hold, which is a lifetime rounded up to a power of two.
async fn held_seconds(server: &Server) -> Vec<u64> {
    let members: Vec<Vec<u8>> = server.run(&["ZRANGEBYSCORE", "sf2:shop:{shop}:q", "-1", "-1"]).await;
    let [0, holds @ ..] = &numbers(&members[0])[..] else {
        panic!("a replica counts as one without holds: {members:?}")
    };
    holds.as_chunks().0.iter().map(|[age, _deadline]| age / 1_000_000).collect()
}

/// Fails if `PurgeTags` misses a page of the release on its own host, or if the release serves a newer page after a purge from another host.
#[tokio::test]
async fn purge_tags_reach_the_pages_of_the_release() {
    let tagged = |text| page(&[("cache-groups", "\"stock\"")], text);
    let servers = [Server::start_with(&[])];
    let fleet = MixedFleet::start(Version::PAIRS[0], &servers, &servers[0].url(), &[]).await;
    let layer = SingleflightLayer::new(checkout_handle(&servers[0]).await, "plain").ttl(Duration::from_secs(3600));
    let layer = layer.invalidation(Invalidation::new().everything());
    let editor = Router::new().route("/edit", post(async || PurgeTags::new(["stock"]))).layer(layer);

    for (stores, host) in [(&fleet.a, "shop.example"), (&fleet.b, "admin.shop.example")] {
        let read = get(&format!("/from/{host}"), &[]);
        stores.request(&read, &tagged("old")).await;
        assert_eq!(fleet.a.request(&read, &tagged("new")).await.content.body, "old", "{host}");

        let edit = Request::post(format!("http://{host}/edit")).body(Body::empty()).unwrap();
        editor.clone().oneshot(edit).await.unwrap();
        assert_eq!(fleet.a.request(&read, &tagged("new")).await.content.body, "new", "{host}");
    }
}
