//! Which pages a write or a job invalidates. Where the layer cannot be sure, it errs towards a miss.

use std::time::Duration;

use axum::{
    Router,
    extract::Path,
    routing::{any, get as on_get, post},
};
use fakes::faulty_backend::FaultyBackend;
use http::StatusCode;
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{
    BodyKey, CacheTags, HttpCaching, Invalidation, PurgeTags, SingleflightLayer, backend::Memory,
};

use crate::{
    fleet::{Calls, Fleet},
    http::support::{get, is_hit, join_all, layer, millis, own_uri, request, secs, send, spawn, text},
};

fn caching() -> SingleflightLayer {
    layer().ttl(secs(600))
}

/// Returns a site that answers any request, also under `http_caching`.
fn site(layer: SingleflightLayer) -> Router {
    Router::new().route("/{*path}", any(async || [("cache-control", "max-age=600")])).layer(layer)
}

async fn write(app: &Router, path: &str) {
    send(app, request("POST", &format!("http://a.test{path}"), &[], "")).await;
}

/// Caches these pages, and returns those that are misses after `change`.
async fn lost<'a>(app: &Router, pages: &[&'a str], change: impl Future) -> Vec<&'a str> {
    let is_cached = async |page| is_hit(&send(app, get(&format!("http://a.test{page}"))).await);
    for page in pages {
        assert!(is_cached(page).await || is_cached(page).await, "{page} is not cached");
    }
    change.await;

    let mut lost = Vec::new();
    for page in pages {
        if !is_cached(page).await {
            lost.push(*page);
        }
    }
    lost
}

#[tokio::test(start_paused = true)]
async fn write_invalidates_everything_unless_the_layer_is_a_client_an_http_cache_or_custom() {
    const PAGES: [&str; 2] = ["/articles", "/feed?page=2"];

    let file = |json: &str| serde_json::from_str(json).unwrap();
    let custom =
        || SingleflightLayer::new(FaultyBackend::slow(Memory::new(), |_| Duration::ZERO), "test").ttl(secs(600));
    let (unset, everything) = (Invalidation::new, || Invalidation::new().everything());
    let cases = [
        (caching(), true),
        (caching().invalidation(unset().route("/login", [])), true),
        (caching().settings(&file(r#"{ "invalidation": { "rules": "/login=" } }"#)), true),
        (caching().invalidation(own_uri()), false),
        (caching().invalidation(everything().own_uri()), false),
        (caching().settings(&file(r#"{ "invalidation": { "everything": false } }"#)), false),
        (caching().invalidation(own_uri()).settings(&file(r#"{ "invalidation": { "rules": "/login=" } }"#)), false),
        (caching().outgoing().invalidation(unset()), false),
        (caching().invalidation(unset()).outgoing(), false),
        (caching().invalidation(everything()).outgoing(), true),
        (caching().http_caching(HttpCaching::new()).invalidation(unset()), false),
        (caching().invalidation(unset()).http_caching(HttpCaching::new()), false),
        (caching().invalidation(everything()).http_caching(HttpCaching::new()), true),
        (custom(), false),
        (custom().invalidation(everything()), true),
    ];
    for (number, (layer, reaches_all)) in cases.into_iter().enumerate() {
        let app = site(layer);
        let expected = if reaches_all { &PAGES[..] } else { &PAGES[..1] };
        assert_eq!(lost(&app, &PAGES, write(&app, "/articles")).await, expected, "case {number}");
    }
}

/// Returns two replicas without a TTL, whose list takes a second and shows the number of writes before it began.
fn uncached(executions: &Calls) -> [Router; 2] {
    let serve = |layer: &SingleflightLayer, writes: &Calls| {
        let (executions, seen, writes) = (executions.clone(), writes.clone(), writes.clone());
        let list = async move || {
            executions.next();
            let count = seen.count();
            sleep(secs(1)).await;
            count.to_string()
        };
        let create = async move || writes.next().to_string();
        Router::new().route("/list", on_get(list)).route("/new", post(create)).layer(layer.clone())
    };
    Fleet::new(|layer| layer, serve).apps
}

/// Fails if a writer joins a query from before its write, or if each write makes the waiting readers start another execution.
#[tokio::test(start_paused = true)]
async fn layer_without_a_ttl_shows_each_write_without_multiplying_executions() {
    let executions = Calls::default();
    let apps = uncached(&executions);

    let mut reads = Vec::new();
    for number in 0..100 {
        write(&apps[number % 2], "/new").await;
        reads.push(spawn(&apps[number / 2 % 2], get("/list")));
        sleep(millis(100)).await;
    }
    for (earlier, read) in join_all(reads).await.into_iter().enumerate() {
        assert!(text(read).await.parse::<usize>().unwrap() > earlier);
    }
    assert!(executions.count() <= 12, "{} in 10 s", executions.count());
}

fn voting(tags: Option<PurgeTags>) -> Router {
    Router::new()
        .route("/score", on_get(async || (CacheTags::new(["score"]), "7")))
        .route("/about", on_get(async || "about"))
        .route("/vote/{status}", post(async |Path(status)| (StatusCode::from_u16(status).unwrap(), tags, ())))
        .layer(caching())
}

#[tokio::test(start_paused = true)]
async fn client_error_is_a_success_unless_it_is_a_refusal() {
    let mut refusals = Vec::new();
    for status in 400..500 {
        let app = voting(None);
        if lost(&app, &["/score"], write(&app, &format!("/vote/{status}"))).await.is_empty() {
            refusals.push(status);
        }
    }
    let expected =
        [400, 401, 403, 404, 405, 407].into_iter().chain(410..=417).chain([419, 421, 422, 426, 428, 429, 431, 451]);
    assert_eq!(refusals, Vec::from_iter(expected));
}

#[tokio::test(start_paused = true)]
async fn purge_tags_apply_at_any_status() {
    for status in [200, 303, 401, 402, 408, 422, 500] {
        let app = voting(Some(PurgeTags::new(["score"])));
        let lost = lost(&app, &["/score", "/about"], write(&app, &format!("/vote/{status}"))).await;
        assert_eq!(lost, ["/score"], "{status}");
    }
}

/// Fails if a `POST` that the application takes for a write is answered from the cache, or leaves the pages.
#[tokio::test(start_paused = true)]
async fn method_override_makes_a_write_under_a_body_key() {
    const FORM: &str = "application/x-www-form-urlencoded";
    const PARTS: &str = "--x\r\nContent-Disposition: form-data; name=\"_method\"\r\n\r\nPUT\r\n--x--\r\n";

    for (query, media_type, body, is_write) in [
        ("?_method=DELETE", "application/json", r#"{"query":"{ a }"}"#, true),
        ("", "application/json", r#"{"query":"{ a }","_method":"patch"}"#, true),
        ("", FORM, "q=tea&_method=PUT", true),
        ("", "multipart/form-data; boundary=x", PARTS, true),
        ("", FORM, "q=tea&_method=GET", false),
        ("", FORM, "q=_method", false),
    ] {
        let app = Router::new().fallback(async || "page").layer(caching().body_key(BodyKey::digest()));
        let uri = format!("http://a.test/search{query}");
        let post_twice = async {
            let post = || send(&app, request("POST", &uri, &[("content-type", media_type)], body));
            post().await;
            assert_eq!(is_hit(&post().await), !is_write, "{query}{body}");
        };
        assert_eq!(lost(&app, &["/list"], post_twice).await.len(), usize::from(is_write), "{query}{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn parameter_binds_only_after_the_same_literal_or_as_the_first_segment() {
    for (rule, path, pages, binds) in [
        ("/tasks/{id}/solve=/tasks/{id}", "/tasks/7/solve", ["/tasks/7", "/tasks/8"], true),
        ("/admin/tasks/{id}=/api/tasks/{id}/log", "/admin/tasks/7", ["/api/tasks/7/log", "/api/tasks/8/log"], true),
        ("/{shop}/tasks=/{shop}/users", "/a/tasks", ["/a/users", "/b/users"], true),
        ("/tasks/{id}/solve=/users/{id}", "/tasks/7/solve", ["/users/7", "/users/8"], false),
        ("/tasks/{id}=/{id}", "/tasks/7", ["/7", "/8"], false),
        ("/a/{kind}/{id}=/b/{kind}/{id}", "/a/x/7", ["/b/x/7", "/b/x/8"], false),
    ] {
        let app = site(caching().invalidation(own_uri().rule(rule.parse().unwrap())));
        let watched = [pages[0], pages[1], "/about/the/team/today"];
        let expected = if binds { &pages[..1] } else { &pages[..] };
        assert_eq!(lost(&app, &watched, write(&app, path)).await, expected, "{rule}");
    }
}

/// Fails if a pattern misses one of its pages, or if one that can be exact costs other routes their hits.
#[tokio::test(start_paused = true)]
async fn invalidate_path_takes_a_pattern() {
    const PAGES: [&str; 5] = ["/boards/top", "/boards/new?page=2", "/boards/top/7", "/boards", "/about/team"];

    let ruled = || own_uri().route("/vote", ["/boards/{any}"]);
    for (invalidation, pattern, expected) in [
        (Invalidation::new(), "/boards/{kind}", &PAGES[..2]),
        (Invalidation::new(), "/boards/top", &PAGES[..1]),
        (Invalidation::new(), "/boards/{kind}/{id}", &PAGES[2..3]),
        (Invalidation::new(), "/boards/{*rest}", &PAGES),
        (Invalidation::new(), "/boards/*", &PAGES),
        (ruled(), "/boards/{kind}", &PAGES[..2]),
        (own_uri(), "/boards/{kind}", &PAGES),
    ] {
        let layer = caching().invalidation(invalidation);
        let job = async { layer.handle().invalidate_path(pattern).await.unwrap() };
        assert_eq!(lost(&site(layer.clone()), &PAGES, job).await, expected, "{pattern}");
    }
}

/// Fails if a beacon empties the cache in silence, or if a rare write or a deliberate setting is logged.
#[tokio::test(start_paused = true)]
async fn log_names_a_frequent_write_that_invalidates_everything_by_default() {
    let log = Log::install();
    for (invalidation, writes, is_named) in [
        (Invalidation::new(), 300, true),
        (Invalidation::new(), 19, false),
        (Invalidation::new().everything(), 300, false),
        (Invalidation::new().route("/beacon", []), 300, false),
    ] {
        let app = Router::new().route("/beacon", post(async || ())).layer(caching().invalidation(invalidation));
        for _ in 0..writes {
            write(&app, "/beacon").await;
        }
        log.assert(if is_named { &[&["INFO", "POST /beacon", "Invalidation::route"]] } else { &[] });
    }
}
