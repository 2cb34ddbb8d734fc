//! What replicas do to the list of purges since 017574d6: they trim it, hold its entries, and purge tags on all hosts.

use std::time::Duration;

use axum::{Router, body::Body, extract::Request, routing::post};
use support::Server;
use tower::ServiceExt;
use tower_singleflight::{Group, Invalidation, PurgeTags, SingleflightLayer, backend::Redis};

use crate::{
    commands::{Command, Key, Value},
    fleet::MixedFleet,
    observe::{numbers, until},
    process::{Replica, Version, checkout_handle},
    release::{Release, Releases},
    samples::{get, page, value},
};

/// The number of entries that the checkout always keeps, and a number of purges above it.
const KEPT: usize = 5000;
const PURGES: usize = 6000;

fn orders(count: usize) -> Vec<String> {
    (0..count).map(|order| format!("order:{order}")).collect()
}

/// Stores nothing, so it leaves no hold.
async fn purge(redis: &Redis, count: usize) {
    let group = Group::<Value>::new(redis.clone(), "values");
    group.purge_tags(orders(count)).await.unwrap();
}

async fn entries(server: &Server) -> usize {
    server.run(&["ZCOUNT", "sf2:shop:{shop}:q", "(0", "+inf"]).await
}

/// How the checkout can know of a release.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Trace {
    IsConnected,
    HasCreatedTheList,
    HasPurged,
}

/// Fails if a trim costs the results of a release that leaves no holds, or if a release cannot use a trimmed list.
#[tokio::test]
async fn trim_spares_the_results_of_a_release() {
    let job = |text| Command::RunStrict { key: Key::Number(1), value: value(text, &["reports"]) };
    let mut cases = Vec::new();
    for release in Release::before("017574d6").oldest_and_newest() {
        for trace in [Trace::IsConnected, Trace::HasCreatedTheList, Trace::HasPurged] {
            let server = Server::start_with(&[]);
            let redis = checkout_handle(&server).await;
            if trace != Trace::HasCreatedTheList {
                purge(&redis, 1).await;
            }

            let replica = Replica::start(Version::Release(release), &server.url(), &[]).await;
            replica.ask::<Value>(job("first")).await;
            if trace == Trace::HasPurged {
                replica.execute(Command::PurgeTag("order:0".into())).await;
            }
            let replica = (trace == Trace::IsConnected).then_some(replica);
            until(1 + usize::from(replica.is_some()), async || server.inboxes().await.len()).await;

            purge(&redis, PURGES).await;
            cases.push((release, trace, server, redis, replica));
        }
    }

    // This list is younger than the others, so its trim shows that theirs would have been due.
    let trimmed = [Server::start_with(&[])];
    let redis = checkout_handle(&trimmed[0]).await;
    purge(&redis, PURGES).await;
    until(KEPT, async || entries(&trimmed[0]).await).await;

    for (release, trace, server, ..) in &cases {
        assert_eq!(entries(server).await, PURGES, "{release:?} {trace:?}");
        let replica = Replica::start(Version::Release(*release), &server.url(), &[]).await;
        assert_eq!(replica.ask::<Value>(job("second")).await.text, "first", "{release:?} {trace:?}");
    }

    for (index, release) in Release::all().oldest_and_newest().enumerate() {
        let fleet = MixedFleet::start(Version::pairs(release)[0], &trimmed, &trimmed[0].url(), &[]).await;
        let key = Key::Number(index as u64);
        fleet.a.run(&key, &value("old", &["order:1"])).await;
        assert_eq!(fleet.b.run(&key, &value("new", &[])).await.content.text, "old", "{release:?}");
        fleet.b.execute(Command::PurgeTag("order:1".into())).await;
        assert_eq!(fleet.a.run(&key, &value("new", &[])).await.content.text, "new", "{release:?}");
    }
}

/// Fails if one version trims entries that the other holds, or takes the other for a release without holds and never trims.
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

    for [one, other] in Release::since("017574d6").oldest_and_newest().map(Version::pairs) {
        tokio::join!(check(one), check(other));
    }
}

/// Returns the age of each hold, which is a lifetime rounded up to a power of two.
async fn held_seconds(server: &Server) -> Vec<u64> {
    let members: Vec<Vec<u8>> = server.run(&["ZRANGEBYSCORE", "sf2:shop:{shop}:q", "-1", "-1"]).await;
    let [0, holds @ ..] = &numbers(&members[0])[..] else {
        panic!("a replica counts as one without holds: {members:?}")
    };
    holds.as_chunks().0.iter().map(|[age, _deadline]| age / 1_000_000).collect()
}

/// Fails if `PurgeTags` misses a page of a release on its own host, or if a release serves a newer page after a purge from another host.
#[tokio::test]
async fn purge_tags_reach_the_pages_of_a_release() {
    let tagged = |text| page(&[("cache-groups", "\"stock\"")], text);
    for release in Release::all().oldest_and_newest() {
        let servers = [Server::start_with(&[])];
        let fleet = MixedFleet::start(Version::pairs(release)[0], &servers, &servers[0].url(), &[]).await;
        let layer = SingleflightLayer::new(checkout_handle(&servers[0]).await, "plain").ttl(Duration::from_secs(3600));
        let layer = layer.invalidation(Invalidation::new().everything());
        let editor = Router::new().route("/edit", post(async || PurgeTags::new(["stock"]))).layer(layer);

        for (stores, host) in [(&fleet.a, "shop.example"), (&fleet.b, "admin.shop.example")] {
            let read = get(&format!("/from/{host}"), &[]);
            stores.request(&read, &tagged("old")).await;
            assert_eq!(fleet.a.request(&read, &tagged("new")).await.content.body, "old", "{release:?} {host}");

            let edit = Request::post(format!("http://{host}/edit")).body(Body::empty()).unwrap();
            editor.clone().oneshot(edit).await.unwrap();
            assert_eq!(fleet.a.request(&read, &tagged("new")).await.content.body, "new", "{release:?} {host}");
        }
    }
}
