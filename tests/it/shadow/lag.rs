//! The mismatches for which shadow mode names `settle`, and those for which it does not.

use std::{convert::Infallible, time::Duration};

use axum::{
    Router,
    extract::Request,
    http::{Method, StatusCode},
    response::IntoResponse,
};
use fakes::Database;
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{Group, Invalidation, Mode, PurgeTags, SingleflightLayer, backend::Memory};

use super::{findings, read, shadow};
use crate::http::support::{get, millis, request, secs};

/// Two replicas that serve `/page`. A write invalidates it by its URI, through `/ruled` or through `/tagged`, and changes no data by itself.
struct Site {
    log: Log,
    memory: Memory,
    database: Database,
    replicas: [Router; 2],
}

impl Site {
    fn new(configure: impl Fn(SingleflightLayer) -> SingleflightLayer) -> Self {
        let memory = Memory::new();
        let database = Database::default();
        let replicas = [memory.replica(), memory.replica()].map(|memory| {
            let database = database.clone();
            let handler = async move |request: Request| match request.uri().path() {
                _ if request.method() == Method::GET => database.visible().to_string().into_response(),
                "/tagged" => (PurgeTags::new(["page"]), ()).into_response(),
                _ if request.method() == Method::POST => StatusCode::ACCEPTED.into_response(),
                _ => ().into_response(),
            };
            let rules = Invalidation::new().own_uri().route("PUT /ruled", ["/page"]);
            Router::new().fallback(handler).layer(configure(shadow(&memory).tags(|_, _| ["page"]).invalidation(rules)))
        });
        Self { log: Log::install(), memory, database, replicas }
    }

    async fn write(&self, method: &str, uri: &str) {
        read(&self.replicas[0], request(method, uri, &[], "")).await;
    }

    /// Reads the page ten times a second, on each replica in turn.
    async fn read_for(&self, seconds: usize) {
        for replica in self.replicas.iter().cycle().take(10 * seconds) {
            read(replica, get("/page")).await;
            sleep(millis(90)).await;
        }
    }

    /// Sends a write that shows after `lag`, beside a steady reader.
    async fn write_with_lag(&self, method: &str, uri: &str, lag: Duration) {
        self.read_for(1).await;
        self.database.write(lag);
        self.write(method, uri).await;
        self.read_for(10).await;
    }

    /// Returns whether the log has named `settle`, and whether the live page names a write that has left the page outdated.
    async fn remedies(&self) -> (bool, bool) {
        // First, because the live page takes a second in which nothing is read.
        let names_settle = self.log.take().concat().contains("set `settle`");
        (names_settle, findings(&self.memory).await.iter().any(|row| row["writes"].is_object()))
    }

    async fn mismatches(&self) -> u64 {
        findings(&self.memory).await.iter().map(|row| row["over_time"].as_u64().unwrap()).sum()
    }
}

/// Fails if a lag goes unnamed, or if a write is blamed although it has invalidated the page.
#[tokio::test(start_paused = true)]
async fn lag_names_settle_after_each_kind_of_invalidation() {
    for uri in ["/page", "/ruled", "/tagged"] {
        let site = Site::new(|layer| layer);
        site.write_with_lag("PUT", uri, millis(300)).await;
        assert_eq!((site.remedies().await, site.mismatches().await), ((true, false), 97), "{uri}");
    }
}

/// Fails if the write that has invalidated a page is blamed, because nobody read the page between its refill and the mismatch.
#[tokio::test(start_paused = true)]
async fn lag_names_settle_after_a_single_read_of_the_own_write() {
    let site = Site::new(|layer| layer);
    read(&site.replicas[0], get("/page")).await;
    site.database.write(millis(300));
    site.write("PUT", "/page").await;
    for _ in 0..2 {
        read(&site.replicas[0], get("/page")).await;
        sleep(secs(2)).await;
    }
    assert_eq!(site.remedies().await, (true, false));
}

/// Fails if the prediction ignores a window, or if the log asks for one that is already open.
#[tokio::test(start_paused = true)]
async fn window_that_covers_the_lag_ends_the_mismatches() {
    let writes = [("PUT", "/page", 5), ("PUT", "/ruled", 5), ("PUT", "/tagged", 5), ("POST", "/page", 0)];
    for (method, uri, window) in writes {
        let site = Site::new(|layer| layer.settle(secs(window)));
        site.write_with_lag(method, uri, millis(1000)).await;
        assert_eq!(site.remedies().await, (false, false), "{method} {uri}");
        // At most the reads between the lag, and twice the lag plus 300 ms.
        assert!(site.mismatches().await <= 13, "{method} {uri}");
    }
}

#[tokio::test(start_paused = true)]
async fn window_that_is_too_short_is_named() {
    let site = Site::new(|layer| layer.settle(secs(1)));
    site.write_with_lag("PUT", "/page", secs(4)).await;
    assert_eq!(site.remedies().await, (true, false));
}

/// Fails if `settle` is named for a write that has not invalidated the page, even just after one that has.
#[tokio::test(start_paused = true)]
async fn missing_rule_does_not_name_settle() {
    let site = Site::new(|layer| layer);
    site.read_for(1).await;
    site.write("PUT", "/page").await;
    site.write_with_lag("PUT", "/other", Duration::ZERO).await;
    assert_eq!(site.remedies().await, (false, true));
}

/// Fails if a change by a job counts as a lag: after an expiry, long after an invalidation, or after a write that showed immediately.
#[tokio::test(start_paused = true)]
async fn change_by_a_job_does_not_name_settle() {
    for (has_write, shows, seconds) in [(false, false, 22), (true, false, 12), (true, true, 3)] {
        let site = Site::new(|layer| layer.ttl(secs(20)));
        site.read_for(1).await;
        if shows {
            site.database.write(Duration::ZERO);
        }
        if has_write {
            site.write("PUT", "/page").await;
        }
        site.read_for(seconds).await;
        site.database.write(Duration::ZERO);
        site.read_for(3).await;
        assert_eq!((site.remedies().await, site.mismatches().await), ((false, false), 30), "after {seconds} s");
    }
}

/// Fails if a page with a counter or a clock counts as a lag, even if it happens to be equal before and after a write.
#[tokio::test(start_paused = true)]
async fn page_that_keeps_changing_does_not_name_settle() {
    for period in [50, 700] {
        let site = Site::new(|layer| layer);
        for tick in 1..500 {
            site.database.write(millis(tick * period));
        }
        site.read_for(1).await;
        site.write("PUT", "/page").await;
        site.read_for(5).await;
        assert!(!site.remedies().await.0, "every {period} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn lag_names_settle_for_a_group_until_it_is_set() {
    for (window, is_named) in [(0, true), (5, false)] {
        let (log, database) = (Log::install(), Database::default());
        let group = Group::new(Memory::new(), "users").ttl(secs(60)).settle(secs(window)).mode(Mode::Shadow);
        for step in 0..50 {
            if step == 10 {
                database.write(millis(300));
                group.invalidate(7).await.unwrap();
            }
            let version = database.visible();
            group.run(7, move || async move { Ok::<_, Infallible>(version) }).await.unwrap();
            sleep(millis(100)).await;
        }
        assert_eq!(log.take().concat().contains("set `settle`"), is_named);
    }
}
