//! The steps of invalidation, as scenarios for two replicas on any backend.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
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
use tokio::sync::Notify;
use tower::ServiceExt;
use tower_singleflight::{
    CacheTags, Group, Invalidation, PurgeTags, SingleflightLayer, backend::Backend, codec::Postcard,
};

const TTL: Duration = Duration::from_secs(3600);

const PAGES: [&str; 8] = [
    "/articles",
    "/articles?limit=10",
    "/articles/a",
    "/articles/a?print=1",
    "/articles/caf%C3%A9",
    "/articles/a/comments",
    "/profiles/ada",
    "/about",
];

/// A service whose pages show the number of their execution.
#[derive(Clone, Default)]
pub struct Site {
    executions: Arc<AtomicUsize>,
    /// A request with the query `hold` has arrived, and waits for `release`.
    held: Arc<Notify>,
    release: Arc<Notify>,
}

impl Site {
    pub fn behind(&self, layer: SingleflightLayer) -> Router {
        let site = self.clone();
        let handler = any(move |request| site.clone().handle(request));
        Router::new().fallback(handler).layer(layer)
    }

    async fn handle(self, request: Request) -> Response {
        let page = self.executions.fetch_add(1, Ordering::Relaxed).to_string();
        if request.uri().query() == Some("hold") {
            self.held.notify_one();
            self.release.notified().await;
        }
        match (request.method().as_str(), request.uri().path()) {
            ("GET", "/about") => (Extension(CacheTags::new(["Café \"crème\"\n", "team"])), page).into_response(),
            ("GET", _) => page.into_response(),
            (_, "/cafe") => Extension(PurgeTags::new(["Café \"crème\"\n"])).into_response(),
            (_, "/team") => Extension(PurgeTags::new(["team"])).into_response(),
            (_, "/ping") => Extension(PurgeTags::default()).into_response(),
            (_, "/refused") => (StatusCode::FORBIDDEN, Extension(PurgeTags::new(["team"])), "no").into_response(),
            _ => StatusCode::NO_CONTENT.into_response(),
        }
    }
}

pub fn layer(backend: &(impl Backend + Clone), name: &str, invalidation: Invalidation) -> SingleflightLayer {
    let layer = SingleflightLayer::new(backend.clone(), name).ttl(TTL);
    layer.key(|key| key.header("accept-language")).invalidation(invalidation)
}

pub fn rules() -> Invalidation {
    Invalidation::new()
        .own_uri()
        .route("/articles/{slug}/favorite", ["/articles", "/articles/{slug}"])
        .route("PUT /user", ["/profiles/{name}", "/articles/{*rest}"])
        .route("/login", [])
}

pub async fn send(app: &Router, method: &str, uri: &str) -> String {
    // Readers use a variant that writers do not.
    let language = if method == "GET" { "de" } else { "da" };
    let request = Request::builder().method(method).uri(uri).header("accept-language", language);
    let response = app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

/// Caches all pages, and returns those that `reader` renders again after `change`.
pub async fn outdated_by<T>(reader: &Router, change: impl Future<Output = T>) -> Vec<&'static str> {
    let mut before = Vec::new();
    for page in PAGES {
        before.push(send(reader, "GET", page).await);
        assert_eq!(before.last(), Some(&send(reader, "GET", page).await), "{page} is not cached");
    }

    change.await;

    let mut outdated = Vec::new();
    for (page, before) in PAGES.into_iter().zip(before) {
        if send(reader, "GET", page).await != before {
            outdated.push(page);
        }
    }
    outdated
}

/// Fails if a write outdates too little, or more than its rule or its tags name.
pub async fn each_step_outdates_what_it_names(backends: &[impl Backend + Clone; 2]) {
    let site = Site::default();
    let [writer, reader] =
        backends.each_ref().map(|backend| site.behind(layer(backend, "steps", rules().everything())));
    for (method, uri, expected) in [
        ("POST", "/articles", &PAGES[..]),
        ("POST", "/articles/a/favorite", &PAGES[..4]),
        ("DELETE", "/articles/%61/favorite?x=1", &PAGES[..4]),
        ("POST", "/articles/caf%c3%a9/favorite", &[PAGES[0], PAGES[1], PAGES[4]]),
        ("POST", "/articles/a%2Fcomments/favorite", &PAGES[..2]),
        ("PUT", "/user", &PAGES[2..7]),
        ("DELETE", "/user", &PAGES),
        ("POST", "/login", &[]),
        ("POST", "/cafe", &["/about"]),
        ("POST", "/team", &["/about"]),
        ("POST", "/ping", &[]),
        ("POST", "/refused", &["/about"]),
    ] {
        let mut outdated = outdated_by(&reader, send(&writer, method, uri)).await;
        // A slug with a slash has the same tag as the path that it spells.
        outdated.retain(|page| !(uri.contains("%2F") && *page == "/articles/a/comments"));
        assert_eq!(outdated, expected, "{method} {uri}");
    }
}

/// Fails if `everything` purges the whole application.
pub async fn everything_spares_other_layers_and_groups(backends: &[impl Backend + Clone; 2]) {
    let site = Site::default();
    let writer = site.behind(layer(&backends[0], "one", Invalidation::new().everything()));
    let other = site.behind(layer(&backends[1], "other", Invalidation::new().everything()));
    let group = Group::<u8>::with_codec(backends[1].clone(), "one", Postcard).ttl(TTL);
    group.put("key", &7).await.unwrap();

    assert_eq!(outdated_by(&other, send(&writer, "POST", "/articles")).await, [""; 0]);
    assert_eq!(group.get("key").await.unwrap().map(|found| found.value), Some(7));
}

/// Fails if a deploy that adds rules leaves old pages, on the replicas with the rules or on those without.
pub async fn rules_work_beside_replicas_without_them(backends: &[impl Backend + Clone; 2]) {
    let site = Site::default();
    let new = site.behind(layer(&backends[0], "deploy", rules().everything()));
    let old = site.behind(layer(&backends[1], "deploy", Invalidation::new().own_uri()));
    for (page, stores, reads, write) in [
        ("/articles?1", &old, &new, "/articles/a/favorite"),
        ("/profiles/ada", &old, &new, "/other"),
        ("/articles?2", &new, &old, "/articles/a/favorite"),
    ] {
        let before = send(stores, "GET", page).await;
        assert_eq!(send(reads, "GET", page).await, before, "{page}");
        send(&new, "POST", write).await;
        assert_ne!(send(reads, "GET", page).await, before, "{page}");
    }
}

/// Fails if a page that was rendered before a write is stored after it.
pub async fn write_outdates_running_flight(backends: &[impl Backend + Clone; 2]) {
    let site = Site::default();
    let [writer, reader] = backends.each_ref().map(|backend| site.behind(layer(backend, "running", rules())));
    let (before, ()) = tokio::join!(send(&reader, "GET", "/articles?hold"), async {
        site.held.notified().await;
        send(&writer, "POST", "/articles/a/favorite").await;
        site.release.notify_one();
    });

    site.release.notify_one();
    assert_ne!(send(&reader, "GET", "/articles?hold").await, before);
}

/// Fails if the rules depend on a client that waits. `settle` returns when the background work of the first replica has ended.
pub async fn rules_apply_after_disconnect(backends: &[impl Backend + Clone; 2], settle: impl Future) {
    let site = Site::default();
    let [writer, reader] = backends.each_ref().map(|backend| site.behind(layer(backend, "leaving", rules())));
    let leave = async {
        tokio::select! {
            _ = send(&writer, "POST", "/articles/a/favorite?hold") => panic!("the write is held"),
            () = site.held.notified() => site.release.notify_one(),
        }
        settle.await;
    };
    assert_eq!(outdated_by(&reader, leave).await, PAGES[..4]);
}

/// Fails if a job cannot do what a write does, or is not told that its call would do nothing.
pub async fn handle_applies_rules_and_invalidates_paths(backends: &[impl Backend + Clone; 2]) {
    let job = layer(&backends[0], "jobs", rules()).handle();
    let reader = Site::default().behind(layer(&backends[1], "jobs", rules()));

    let favorite = async { job.apply_rules(Method::POST, "/articles/a/favorite").await.unwrap() };
    assert_eq!(outdated_by(&reader, favorite).await, PAGES[..4]);
    assert_eq!(outdated_by(&reader, async { job.invalidate_path("/articles/a").await.unwrap() }).await, PAGES[2..4]);
    assert_eq!(outdated_by(&reader, async { job.invalidate_path("/profiles/ada").await.unwrap() }).await, PAGES[6..7]);
    assert!(job.apply_rules(Method::POST, "/other").await.unwrap_err().to_string().contains("no rule"));
    assert!(job.invalidate_path("/about").await.unwrap_err().to_string().contains("no rule"));
}
