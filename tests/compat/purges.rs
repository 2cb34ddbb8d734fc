//! What the checkout does to the list of purges and the releases do not: it trims the list, and purges tags on all hosts.

use std::time::Duration;

use axum::{Router, body::Body, extract::Request, routing::post};
use support::Server;
use tower::ServiceExt;
use tower_singleflight::{Group, Invalidation, PurgeTags, SingleflightLayer, backend::Redis};

use crate::{
    commands::{Command, Key, Value},
    fleet::MixedFleet,
    observe::{PATIENCE, until},
    process::{Replica, Version},
    release::{Release, Releases},
    samples::{get, page, value},
};

/// The number of entries that the checkout always keeps, and a number of purges above it.
const KEPT: usize = 5000;
const PURGES: usize = 6000;

/// Returns a handle of the checkout in this process. It stores nothing, so its own lifetimes hold no entry.
async fn checkout(server: &Server) -> Redis {
    Redis::builder("shop").budget(PATIENCE).command_timeout(PATIENCE).connect(&server.url()).await.unwrap()
}

async fn purge(redis: &Redis, count: usize) {
    let group = Group::<Value>::new(redis.clone(), "values");
    group.purge_tags((0..count).map(|order| format!("order:{order}"))).await.unwrap();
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

/// Fails if a trim costs the results of a release, which leave no hold, or if a release cannot use a trimmed list.
#[tokio::test]
async fn trim_spares_the_results_of_a_release() {
    let job = |text| Command::RunStrict { key: Key::Number(1), value: value(text, &["reports"]) };
    let mut cases = Vec::new();
    for release in Release::all().oldest_and_newest() {
        for trace in [Trace::IsConnected, Trace::HasCreatedTheList, Trace::HasPurged] {
            let server = Server::start_with(&[]);
            let redis = checkout(&server).await;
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
    let redis = checkout(&trimmed[0]).await;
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

/// Fails if `PurgeTags` misses a page of a release on its own host, or if a release serves a newer page after a purge from another host.
#[tokio::test]
async fn purge_tags_reach_the_pages_of_a_release() {
    let tagged = |text| page(&[("cache-groups", "\"stock\"")], text);
    for release in Release::all().oldest_and_newest() {
        let servers = [Server::start_with(&[])];
        let fleet = MixedFleet::start(Version::pairs(release)[0], &servers, &servers[0].url(), &[]).await;
        let layer = SingleflightLayer::new(checkout(&servers[0]).await, "plain").ttl(Duration::from_secs(3600));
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
