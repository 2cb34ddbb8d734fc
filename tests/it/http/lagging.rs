//! A service whose database lags or fails, and the scenarios with it that need no clock. `tests/live` runs them on Redis.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
    routing::any,
};
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use support::wait::until;
use tokio::time::{Instant, sleep};
use tower::ServiceExt;
use tower_singleflight::{CacheTags, Invalidation, PurgeTags, RecentWrite, SingleflightLayer, backend::Backend};

pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// Pages that the write to `/item` outdates by its URI, as a variant of that, by a rule, and by a tag.
pub(crate) const PAGES: [&str; 4] = ["/item", "/item#variant", "/list?page=2", "/tagged"];

/// All pages show the same number.
#[derive(Clone, Default)]
pub(crate) struct Origin(Arc<Mutex<Database>>);

#[derive(Default)]
pub(crate) struct Database {
    pub(crate) version: usize,
    /// Until then, reads show the version before.
    pub(crate) lags_until: Option<Instant>,
    pub(crate) is_down: bool,
    /// The duration of a read.
    pub(crate) work: Duration,
    pub(crate) reads: usize,
    /// What the last read was told.
    pub(crate) recent_write: Option<RecentWrite>,
}

impl Origin {
    pub(crate) fn database(&self) -> MutexGuard<'_, Database> {
        self.0.lock().unwrap()
    }

    /// Makes a change that reads show after `lag`.
    pub(crate) fn commit(&self, lag: Duration) {
        let mut database = self.database();
        database.version += 1;
        database.lags_until = Some(Instant::now() + lag);
    }

    pub(crate) fn behind(&self, layer: &SingleflightLayer) -> Router {
        let origin = self.clone();
        Router::new().route("/{*path}", any(move |request| origin.clone().handle(request))).layer(layer.clone())
    }

    /// A write ends as its header `end` says.
    async fn handle(self, request: Request) -> Response {
        if let Some(end) = request.headers().get("end") {
            assert_ne!(end, "panic");
            return (StatusCode::from_bytes(end.as_bytes()).unwrap(), PurgeTags::new(["item"]), ()).into_response();
        }

        let (version, is_down, work) = {
            let mut database = self.database();
            database.reads += 1;
            database.recent_write = request.extensions().get().copied();
            let lags = database.lags_until.is_some_and(|until| Instant::now() < until);
            (database.version - usize::from(lags), database.is_down, database.work)
        };
        if !work.is_zero() {
            sleep(work).await;
        }
        match request.uri().path() {
            _ if is_down => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
            path if path.starts_with("/tagged") => (CacheTags::new(["item"]), version.to_string()).into_response(),
            _ => version.to_string().into_response(),
        }
    }
}

pub(crate) fn rules() -> Invalidation {
    Invalidation::new().route("/item", ["/list"])
}

/// Returns the layer for one of the [`PAGES`].
pub(crate) fn layer(backend: &(impl Backend + Clone), name: &str, page: &str) -> SingleflightLayer {
    let layer =
        SingleflightLayer::new(backend.clone(), &format!("{name}{}", page.len())).ttl(HOUR).invalidation(rules());
    if page.ends_with("#variant") { layer.key(|key| key.header("accept-language")) } else { layer }
}

pub(crate) fn request(method: Method, uri: &str) -> http::request::Builder {
    Request::builder().method(method).uri(uri).header("host", "shop.test").header("accept-language", "de")
}

/// Returns the version that a page shows, or `None` after an error.
pub(crate) async fn read(app: &Router, page: &str) -> Option<usize> {
    let response = app.clone().oneshot(request(Method::GET, page).body(Body::empty()).unwrap()).await.unwrap();
    str::from_utf8(&response.into_body().collect().await.unwrap().to_bytes()).unwrap().parse().ok()
}

/// Sends a write that ends with this status, or with a `panic`.
pub(crate) async fn write(app: &Router, end: &str) {
    let request = request(Method::PUT, "/item").header("end", end).body(Body::empty()).unwrap();
    assert_eq!(tokio::spawn(app.clone().oneshot(request)).await.is_err(), end == "panic");
}

/// Reads a page until it is a hit, however the backend serves those.
async fn warm(origin: &Origin, app: &Router, page: &str) {
    until(true, async || {
        let before = origin.database().reads;
        read(app, page).await;
        read(app, page).await;
        origin.database().reads == before
    })
    .await;
}

/// Fails if a page that was read before the database showed the write stays for its TTL, or if the read is not told of the write.
pub(crate) async fn page_recovers_from_a_lag(replicas: &[impl Backend + Clone; 2]) {
    for page in PAGES {
        let origin = Origin::default();
        let [writer, reader] =
            replicas.each_ref().map(|replica| origin.behind(&layer(replica, "lag", page).settle(HOUR)));
        warm(&origin, &reader, page).await;

        origin.commit(HOUR);
        write(&writer, "200").await;
        // A near cache learns of the write a little later.
        let before = origin.database().reads;
        until(true, async || read(&reader, page).await == Some(0) && origin.database().reads > before).await;
        assert_eq!(origin.database().recent_write.is_some(), page != "/tagged", "{page}");

        origin.database().lags_until = None;
        until(Some(1), async || read(&reader, page).await).await;
    }
}

/// Fails if a write that ends in a 500 leaves its page, or removes it while the database is down.
pub(crate) async fn failed_write_expires_a_page_that_still_replaces_errors(replicas: &[impl Backend + Clone; 2]) {
    let scenario = async |page| {
        let origin = Origin::default();
        let [writer, reader] = replicas.each_ref().map(|replica| origin.behind(&layer(replica, "failed", page)));
        warm(&origin, &reader, page).await;

        origin.commit(Duration::ZERO);
        origin.database().is_down = true;
        write(&writer, "500").await;
        let before = origin.database().reads;
        until(true, async || {
            assert_eq!(read(&reader, page).await, Some(0), "{page}");
            origin.database().reads >= before + 2
        })
        .await;
        write(&writer, "500").await;
        assert_eq!(read(&writer, page).await, Some(0), "{page}");

        origin.database().is_down = false;
        until(Some(1), async || read(&reader, page).await).await;
    };
    // The tag belongs to the layer, and each page has its own.
    tokio::join!(scenario(PAGES[0]), scenario(PAGES[1]), scenario(PAGES[2]), scenario(PAGES[3]));
}

/// Fails if an expired page is not served stale, is not refreshed, or comes back after a removal.
pub(crate) async fn expired_page_is_stale_unless_it_was_removed(replicas: &[impl Backend + Clone; 2]) {
    for page in PAGES {
        let origin = Origin::default();
        let layer = |replica| layer(replica, "expired", page).stale_while_revalidate(HOUR);
        let expiring = origin.behind(&layer(&replicas[0]).invalidation(rules().expire()));
        let [removing, reader] = replicas.each_ref().map(|replica| origin.behind(&layer(replica)));
        warm(&origin, &reader, page).await;

        origin.commit(Duration::ZERO);
        write(&expiring, "200").await;
        write(&expiring, "200").await;
        origin.database().is_down = true;
        let head = reader.clone().oneshot(request(Method::HEAD, page).body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(head.status(), StatusCode::OK, "{page}");
        origin.database().is_down = false;
        assert_eq!(read(&reader, page).await, Some(0), "{page}");
        until(Some(1), async || read(&reader, page).await).await;

        for (version, writers) in [(2, [&removing, &expiring]), (3, [&expiring, &removing])] {
            warm(&origin, &removing, page).await;
            origin.commit(Duration::ZERO);
            for writer in writers {
                write(writer, "200").await;
            }
            assert_eq!(read(&removing, page).await, Some(version), "{page}");
        }
    }
}
