//! A service whose database lags or fails, and the scenarios with it that run on any backend and clock.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{
    Extension, Router,
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
    routing::any,
};
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use support::wait::until;
use tower::ServiceExt;
use tower_singleflight::{CacheTags, Invalidation, PurgeTags, RecentWrite, SingleflightLayer, backend::Backend};

use crate::Database;

pub const HOUR: Duration = Duration::from_secs(3600);

/// Pages that the write to `/item` outdates by its URI, as a variant of that, by a rule, and by a tag.
pub const PAGES: [&str; 4] = ["/item", "/item#variant", "/list?page=2", "/tagged"];

/// All pages show the same number.
#[derive(Clone, Default)]
pub struct Origin {
    pub database: Database,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub struct State {
    pub is_down: bool,
    /// The duration of a read.
    pub work: Duration,
    /// What the last read was told.
    pub recent_write: Option<RecentWrite>,
}

impl Origin {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn behind(&self, layer: &SingleflightLayer) -> Router {
        self.router().layer(layer.clone()).with_state(())
    }

    pub fn router(&self) -> Router {
        let origin = self.clone();
        Router::new().route("/{*path}", any(move |request| origin.clone().handle(request)))
    }

    /// A write ends as its header `end` says.
    async fn handle(self, request: Request) -> Response {
        if let Some(end) = request.headers().get("end") {
            assert_ne!(end, "panic");
            let tags = (end != "404").then(|| Extension(PurgeTags::new(["item"])));
            return (StatusCode::from_bytes(end.as_bytes()).unwrap(), tags, ()).into_response();
        }

        self.state().recent_write = request.extensions().get().copied();
        let State { is_down, work, .. } = *self.state();
        let version = self.database.read(work).await;
        match request.uri().path() {
            _ if is_down => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
            path if path.starts_with("/tagged") => {
                (Extension(CacheTags::new(["item"])), version.to_string()).into_response()
            }
            _ => version.to_string().into_response(),
        }
    }
}

pub fn rules() -> Invalidation {
    Invalidation::new().route("/item", ["/list"])
}

/// Returns the layer for one of the [`PAGES`].
pub fn layer(backend: &(impl Backend + Clone), name: &str, page: &str) -> SingleflightLayer {
    configure(SingleflightLayer::new(backend.clone(), &format!("{name}{}", page.len())), page)
}

pub fn configure(layer: SingleflightLayer, page: &str) -> SingleflightLayer {
    let layer = layer.ttl(HOUR).invalidation(rules());
    if page.ends_with("#variant") { layer.key(|key| key.header("accept-language")) } else { layer }
}

pub fn request(method: Method, uri: &str) -> http::request::Builder {
    Request::builder().method(method).uri(uri).header("host", "shop.test").header("accept-language", "de")
}

/// Returns the version that a page shows, or `None` after an error.
pub async fn read(app: &Router, page: &str) -> Option<usize> {
    let response = app.clone().oneshot(request(Method::GET, page).body(Body::empty()).unwrap()).await.unwrap();
    str::from_utf8(&response.into_body().collect().await.unwrap().to_bytes()).unwrap().parse().ok()
}

/// Sends a write that ends with this status, or with a `panic`.
pub async fn write(app: &Router, end: &str) {
    let request = request(Method::PUT, "/item").header("end", end).body(Body::empty()).unwrap();
    assert_eq!(tokio::spawn(app.clone().oneshot(request)).await.is_err(), end == "panic");
}

/// Reads a page until it is a hit, however the backend serves those.
pub async fn warm(origin: &Origin, app: &Router, page: &str) {
    until(true, async || {
        let before = origin.database.queries();
        read(app, page).await;
        read(app, page).await;
        origin.database.queries() == before
    })
    .await;
}

/// Fails if a page that was read before the database showed the write stays for its TTL, or if the read is not told of the write.
pub async fn page_recovers_from_a_lag(replicas: &[impl Backend + Clone; 2]) {
    for page in PAGES {
        let origin = Origin::default();
        let [writer, reader] =
            replicas.each_ref().map(|replica| origin.behind(&layer(replica, "lag", page).settle(HOUR)));
        warm(&origin, &reader, page).await;

        origin.database.write(HOUR);
        write(&writer, "200").await;
        // A near cache learns of the write a little later.
        let before = origin.database.queries();
        until(true, async || read(&reader, page).await == Some(0) && origin.database.queries() > before).await;
        assert_eq!(origin.state().recent_write.is_some(), page != "/tagged", "{page}");

        origin.database.catch_up();
        until(Some(1), async || read(&reader, page).await).await;
    }
}

/// Fails if a write that ends in a 500 leaves its page, or removes it although `stale_if_error` needs it.
pub async fn failed_write_expires_a_page_that_still_replaces_errors(replicas: &[impl Backend + Clone; 2]) {
    let scenario = async |page| {
        let origin = Origin::default();
        let [writer, reader] =
            replicas.each_ref().map(|replica| origin.behind(&layer(replica, "failed", page).stale_if_error(HOUR)));
        warm(&origin, &reader, page).await;

        origin.database.write(Duration::ZERO);
        origin.state().is_down = true;
        write(&writer, "500").await;
        let before = origin.database.queries();
        until(true, async || {
            assert_eq!(read(&reader, page).await, Some(0), "{page}");
            origin.database.queries() >= before + 2
        })
        .await;
        write(&writer, "500").await;
        assert_eq!(read(&writer, page).await, Some(0), "{page}");

        origin.state().is_down = false;
        until(Some(1), async || read(&reader, page).await).await;
    };
    // The tag belongs to the layer, and each page has its own.
    tokio::join!(scenario(PAGES[0]), scenario(PAGES[1]), scenario(PAGES[2]), scenario(PAGES[3]));
}

/// Fails if a client that checks after its write has failed receives the old page, as a hit or stale.
pub async fn failed_write_is_visible_immediately(replicas: &[impl Backend + Clone; 2]) {
    for page in PAGES {
        let origin = Origin::default();
        let layer = |replica| layer(replica, "checked", page).stale_while_revalidate(HOUR);
        let [writer, reader] = replicas.each_ref().map(|replica| origin.behind(&layer(replica)));
        warm(&origin, &reader, page).await;

        origin.database.write(Duration::ZERO);
        write(&writer, "504").await;
        assert_eq!(read(&writer, page).await, Some(1), "{page}");
    }
}

/// Fails if an expired page is not served stale, is not refreshed, or comes back after a removal.
pub async fn expired_page_is_stale_unless_it_was_removed(replicas: &[impl Backend + Clone; 2]) {
    for page in PAGES {
        let origin = Origin::default();
        let layer = |replica| layer(replica, "expired", page).stale_while_revalidate(HOUR);
        let expiring = origin.behind(&layer(&replicas[0]).invalidation(rules().expiring()));
        let [removing, reader] = replicas.each_ref().map(|replica| origin.behind(&layer(replica)));
        warm(&origin, &reader, page).await;

        origin.database.write(Duration::ZERO);
        write(&expiring, "200").await;
        write(&expiring, "200").await;
        origin.state().is_down = true;
        let head = reader.clone().oneshot(request(Method::HEAD, page).body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(head.status(), StatusCode::OK, "{page}");
        origin.state().is_down = false;
        assert_eq!(read(&reader, page).await, Some(0), "{page}");
        until(Some(1), async || read(&reader, page).await).await;

        for (version, writers) in [(2, [&removing, &expiring]), (3, [&expiring, &removing])] {
            warm(&origin, &removing, page).await;
            origin.database.write(Duration::ZERO);
            for writer in writers {
                write(writer, "200").await;
            }
            assert_eq!(read(&removing, page).await, Some(version), "{page}");
        }
    }
}
