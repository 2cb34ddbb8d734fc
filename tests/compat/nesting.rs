//! Nested layers: a layer on the router, and a clone of it with other settings on a route.

use crate::{
    commands::{Layer, Page, Request},
    fleet::MixedFleet,
    process::Replica,
    samples::{assert_whole, page, request},
};

/// Each route of [`Layer::Stacked`], with the values of `x-theme` for which it caches separate responses.
const ROUTES: [(&str, &[&str]); 3] = [("/outer", &["dark"]), ("/ttl", &["dark"]), ("/keyed", &["dark", "light"])];

impl MixedFleet<'_> {
    /// Fails if a response that `a` has stored is a miss on `b`, has other headers there, or outlasts a write through either replica.
    pub async fn nested_layers_share_hits_and_writes(&self) {
        let Self { a, b, .. } = self;
        // Until its outer layer has met the keyed clone, a release bypasses a stored response once, even one of its own version.
        for (replica, theme) in [(a, "only a"), (b, "only b")] {
            replica.request(&request(Layer::Stacked, "GET", "/keyed", &[("x-theme", theme)], ""), &page(&[], "")).await;
        }

        for (path, themes) in ROUTES {
            assert_stores_and_shares(a, b, path, themes, "first").await;

            // Each replica writes to a response of its own and to a response of the other, and then the other one must miss.
            for (round, (writer, other)) in [(b, a), (a, b), (a, b), (b, a)].into_iter().enumerate() {
                writer.request(&request(Layer::Stacked, "PUT", path, &[], ""), &page(&[], "")).await;
                assert_stores_and_shares(other, writer, path, themes, &format!("after write {round}")).await;
            }
        }
    }
}

/// Fails unless `leader` misses for each theme, and both replicas then serve the same hits.
async fn assert_stores_and_shares(leader: &Replica, other: &Replica, path: &str, themes: &[&str], text: &str) {
    let headers = [("content-type", "text/html"), ("etag", "\"v1\""), ("link", "</a.css>"), ("link", "</b.css>")];
    let samples = themes.iter().map(|theme| {
        (request(Layer::Stacked, "GET", path, &[("x-theme", theme)], ""), page(&headers, &format!("{theme}, {text}")))
    });

    for (request, page) in samples.clone() {
        assert_eq!(leader.request(&request, &page).await.outcome, "led", "{text}: {request:?}");
    }
    for (request, page) in samples {
        let served = hit(other, &request).await;
        assert_eq!(served, hit(leader, &request).await, "{text}: {request:?}");
        assert_whole(served, &page);
    }
}

/// Returns a hit with all its headers, but without the value of `Age`, which depends on the clock.
async fn hit(replica: &Replica, request: &Request) -> Page {
    let mut served = replica.request(request, &page(&[], "not cached")).await;
    assert_eq!(served.outcome, "hit", "{request:?}");

    served.content.headers.iter_mut().filter(|(name, _)| name == "age").for_each(|(_, age)| age.clear());
    served.content
}
