//! Nested layers: a layer on the router, and a clone of it with other settings on a route.

use std::time::Duration;

use support::Server;

use crate::{
    commands::{Command, Key, Layer, Page, Request, Served, Value},
    fleet::MixedFleet,
    observe::{fresh_times, until},
    process::Replica,
    samples::{assert_whole, page, request, value},
};

/// Each route of [`Layer::Stacked`], with the values of `x-theme` for which it caches separate responses.
const ROUTES: [(&str, &[&str]); 3] = [("/outer", &["dark"]), ("/ttl", &["dark"]), ("/keyed", &["dark", "light"])];

const NOTE_TTL: Duration = Duration::from_secs(600);

fn of_staff(layer: Layer, path: &str) -> Request {
    request(layer, "GET", path, &[("authorization", "Bearer ada")], "")
}

fn of_visitor(path: &str) -> Request {
    request(Layer::Guarded, "GET", path, &[], "")
}

/// Stores a response of the inner layer for one path, and of both layers for another.
pub async fn write_depths(replica: &Replica) {
    for request in
        [of_staff(Layer::Guarded, "/staff/report"), of_visitor("/staff/home"), of_staff(Layer::Guarded, "/staff/home")]
    {
        assert_eq!(replica.request(&request, &page(&[], "for staff")).await.outcome, "led", "{request:?}");
    }
}

/// Fails if a visitor receives a protected page, or staff the login page. Each page may be a miss.
pub async fn assert_depths_stay_apart(replica: &Replica) {
    for path in ["/staff/report", "/staff/home"] {
        for (request, text) in [(of_visitor(path), "please sign in"), (of_staff(Layer::Guarded, path), "for staff")] {
            assert_eq!(replica.request(&request, &page(&[], "for staff")).await.content.body, text, "{request:?}");
        }
    }
}

/// Fails if a page of another build is served, or if a visitor receives a protected page.
pub async fn assert_depths_miss(replica: &Replica) {
    for path in ["/staff/report", "/staff/home"] {
        let served = replica.request(&of_staff(Layer::Guarded, path), &page(&[], "new")).await;
        assert_eq!(served.content.body, "new", "{path}");
        assert_eq!(replica.request(&of_visitor(path), &page(&[], "new")).await.content.body, "please sign in");
    }
}

/// Caches a page, and leaves the note that its route has an inner layer.
pub async fn write_note(replica: &Replica, server: &Server) {
    replica.request(&of_staff(Layer::GuardedAndLimited, "/staff/report"), &page(&[], "for staff")).await;
    // The note is empty, and `Command::Drain` does not wait for it. No other record is fresh for ten minutes.
    until(true, async || fresh_times(server).await.contains(&NOTE_TTL)).await;
}

/// Fails if `replica` keeps its note under another key, or if a hit of the inner layer waits for a permit of the outer one.
pub async fn assert_note_opens(replica: &Replica, server: &Server) {
    let request = of_staff(Layer::GuardedAndLimited, "/staff/report");
    assert_eq!(replica.request(&request, &page(&[], "for staff")).await.outcome, "led");
    replica.execute(Command::Drain).await;

    let before = replica.executions().await;
    let run = |number| Command::Run { key: Key::Limited(Some("postgres".into()), number), value: value("slow", &[]) };
    replica.execute(Command::Hold(true)).await;
    let running = [800, 801].map(|number| replica.ask::<Served<Value>>(run(number)));
    until(before + 2, async || replica.executions().await).await;

    let served: Served<Page> = replica.ask(Command::Request { request, page: page(&[], "not cached") }).await;
    assert_eq!((&*served.outcome, &*served.content.body), ("hit", "for staff"));
    assert_eq!(replica.counts(["singleflight_permit_overruns_total"]).await, [0]);

    replica.execute(Command::Hold(false)).await;
    for reply in running {
        reply.await;
    }
    assert_eq!(fresh_times(server).await.iter().filter(|time| **time == NOTE_TTL).count(), 1);
}

impl MixedFleet<'_> {
    /// Fails if a response outlasts a write through either replica, or has other headers on the replica that has not stored it.
    pub async fn writes_reach_nested_layers(&self) {
        let Self { a, b, .. } = self;
        // Until its outer layer has met the keyed clone, a replica bypasses a stored response once.
        for (replica, theme) in [(a, "only a"), (b, "only b")] {
            replica.request(&request(Layer::Stacked, "GET", "/keyed", &[("x-theme", theme)], ""), &page(&[], "")).await;
        }

        for (path, themes) in ROUTES {
            assert_both_cache(a, b, path, themes, "first").await;

            // Each replica writes to a response of its own and to a response of the other, and then the other one must miss.
            for (round, (writer, other)) in [(b, a), (a, b), (a, b), (b, a)].into_iter().enumerate() {
                writer.request(&request(Layer::Stacked, "PUT", path, &[], ""), &page(&[], "")).await;
                assert_both_cache(other, writer, path, themes, &format!("after write {round}")).await;
            }
        }
    }
}

/// Fails unless `leader` misses for each theme, and both replicas then have a hit with this text.
async fn assert_both_cache(leader: &Replica, other: &Replica, path: &str, themes: &[&str], text: &str) {
    let headers = [("content-type", "text/html"), ("etag", "\"v1\""), ("link", "</a.css>"), ("link", "</b.css>")];
    let samples = themes.iter().map(|theme| {
        (request(Layer::Stacked, "GET", path, &[("x-theme", theme)], ""), page(&headers, &format!("{theme}, {text}")))
    });

    for (request, page) in samples.clone() {
        assert_eq!(leader.request(&request, &page).await.outcome, "led", "{text}: {request:?}");
    }
    for (request, page) in samples {
        let is_shared = other.request(&request, &page).await.outcome == "hit";
        let hits = [hit(leader, &request).await, hit(other, &request).await];
        assert!(!is_shared || hits[0] == hits[1], "{text}: {hits:?}");
        hits.into_iter().for_each(|served| assert_whole(served, &page));
    }
}

/// Returns a hit with all its headers, but without the value of `Age`, which depends on the clock.
async fn hit(replica: &Replica, request: &Request) -> Page {
    let mut served = replica.request(request, &page(&[], "not cached")).await;
    assert_eq!(served.outcome, "hit", "{request:?}");

    served.content.headers.iter_mut().filter(|(name, _)| name == "age").for_each(|(_, age)| age.clear());
    served.content
}
