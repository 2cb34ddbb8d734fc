//! What replicas do to the list of purges: they trim it, hold its entries, and purge tags on all hosts.

use support::Server;

use crate::{
    commands::{Command, Key, Layer, Request},
    fleet::MixedFleet,
    observe::{numbers, until},
    process::{Replica, Version},
    samples::{page, request, value},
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

/// Fails if one version trims entries that the other holds, or never trims beside the other.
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
        panic!("the list counts as one without holds: {members:?}")
    };
    holds.as_chunks().0.iter().map(|[age, _deadline]| age / 1_000_000).collect()
}

impl MixedFleet<'_> {
    /// Fails if the `PurgeTags` of a write on `a` miss a page of `b` on the same or another host, or remove a page without the tag.
    pub async fn purge_tags_reach_all_hosts(&self) {
        let Self { a, b, .. } = self;
        let read = async |path, tag, text| {
            let request = request(Layer::DefaultReach, "GET", path, &[], "");
            b.request(&request, &page(&[("cache-groups", tag)], text)).await.content.body
        };

        for (path, host) in [("/hats", "shop.example"), ("/caps", "admin.shop.example")] {
            for text in ["old", "not cached"] {
                assert_eq!([read(path, "\"stock\"", text).await, read("/about", "\"texts\"", text).await], ["old"; 2]);
            }

            let edit =
                Request { uri: format!("http://{host}/edit"), ..request(Layer::DefaultReach, "POST", "", &[], "") };
            a.request(&edit, &page(&[("x-purge-tag", "stock")], "")).await;
            let bodies = [read(path, "\"stock\"", "new").await, read("/about", "\"texts\"", "new").await];
            assert_eq!(bodies, ["new", "old"], "{host}");
        }
    }
}
