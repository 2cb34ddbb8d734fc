//! Rules that do not say what their author meant. They are refused, or cost hits or a line in the log, and leave no outdated response in silence.

use axum::{
    Router,
    routing::{MethodRouter, any},
};
use http::Method;
use support::log::Log;
use tokio::time::sleep;
use tower::Layer;
use tower_singleflight::{BodyKey, Invalidation, SingleflightLayer, backend::Memory, middleware::Rule};

use super::support::{get, is_hit, own_uri, request, secs, send};

const PAGES: [&str; 4] = ["/books", "/books/1?full", "/books/2", "/about"];

fn everything() -> Invalidation {
    Invalidation::new().everything()
}

fn layer(invalidation: Invalidation) -> SingleflightLayer {
    layer_on(Memory::new(), invalidation)
}

fn layer_on(memory: Memory, invalidation: Invalidation) -> SingleflightLayer {
    SingleflightLayer::new(memory, "library").ttl(secs(60)).invalidation(invalidation)
}

fn page() -> MethodRouter {
    any(async || "page")
}

fn library() -> Router {
    let routes = ["/books", "/books/", "/books/{id}", "/books/import", "/about"];
    routes.into_iter().fold(Router::new(), |router, route| router.route(route, page()))
}

async fn call(app: &Router, method: &str, uri: &str) {
    assert!(send(app, request(method, uri, &[], "")).await.status().is_success(), "{method} {uri}");
}

/// Caches the pages below `prefix`, and returns those that are misses after `change`.
async fn lost(app: &Router, prefix: &str, change: impl Future) -> Vec<&'static str> {
    let is_cached = async |page| is_hit(&send(app, get(&format!("{prefix}{page}"))).await);
    for page in PAGES {
        assert!(is_cached(page).await || is_cached(page).await, "{page} is not cached");
    }
    change.await;

    let mut lost = Vec::new();
    for page in PAGES {
        if !is_cached(page).await {
            lost.push(page);
        }
    }
    lost
}

/// Like [`lost`] for a `PUT`. It is sent twice, so that a repeated warning shows.
async fn lost_by_put(app: &Router, prefix: &str, path: &str) -> Vec<&'static str> {
    let uri = format!("{prefix}{path}");
    let first = lost(app, prefix, call(app, "PUT", &uri)).await;
    assert_eq!(lost(app, prefix, call(app, "PUT", &uri)).await, first);
    first
}

/// Fails if a rule takes the write of another route, or if the names of parameters count.
#[tokio::test(start_paused = true)]
async fn rule_cancels_everything_only_for_its_whole_route() {
    let log = Log::install();
    for (write, path, advice) in [
        ("/books/{isbn}", "/books/1", None),
        ("PUT /books/import", "/books/import", None),
        ("/books/{id}", "/books/import", Some("\"PUT /books/import\"")),
        ("/books/{*rest}", "/books/1", Some("\"PUT /books/{id}\"")),
        ("/books/1", "/books/1", Some("\"PUT /books/{id}\"")),
        ("/books/import", "/books/%69mport", Some("\"PUT /books/{id}\"")),
        ("/books", "/books/", Some("\"PUT /books/\"")),
    ] {
        let app = library().layer(layer(everything().route(write, ["/books"])));
        let lost = lost_by_put(&app, "", path).await;
        assert_eq!(lost, if advice.is_some() { &PAGES } else { &PAGES[..1] }, "{write} {path}");
        log.assert(advice.as_ref().map(std::slice::from_ref).as_slice());
    }
}

/// Fails if a rule without the prefix cancels `everything`, or if the pattern in the log does not.
#[tokio::test(start_paused = true)]
async fn rule_needs_the_prefix_of_nest_to_cancel_everything() {
    let log = Log::install();
    let apps: [fn(SingleflightLayer) -> Router; 3] = [
        |layer| Router::new().nest("/{city}", library().layer(layer)),
        |layer| Router::new().nest_service("/{city}", library().layer(layer)),
        |layer| Router::new().nest("/{city}", library()).layer(layer),
    ];
    for app in apps {
        let relative = app(layer(everything().route("PUT /books/{id}", ["/books"])));
        assert_eq!(lost_by_put(&relative, "/oslo", "/books/1").await, PAGES);
        log.assert(&[&["\"PUT /{city}/books/{id}\""]]);

        let full = app(layer(everything().route("PUT /{city}/books/{id}", ["/{city}/books"])));
        assert_eq!(lost_by_put(&full, "/oslo", "/books/1").await, ["/books"]);
        log.assert(&[]);
    }
}

/// Fails if a rule is useless without a matched route, or with the odd ones that axum reports for a router inside a service.
#[tokio::test(start_paused = true)]
async fn rule_cancels_everything_behind_a_service() {
    let log = Log::install();
    let layer = || layer(everything().route("/books", ["/about"]));
    let books = Router::new().route("/", page()).route("/{id}", page());
    let shared = layer();
    for app in [
        Router::new().fallback_service(layer().layer(library())),
        Router::new().route_service("/{*all}", library().layer(layer()).into_service()),
        Router::new().route("/about", page().layer(shared.clone())).nest_service("/books", books.layer(shared)),
    ] {
        assert_eq!(lost_by_put(&app, "", "/books").await, ["/books", "/about"]);
    }
    log.assert(&[]);
}

/// Fails if a pattern of another router is taken for a literal path, so that its rule silently invalidates nothing.
#[test]
fn pattern_of_another_router_is_refused() {
    let wildcards =
        ["/books*", "/books/*", "/books/.*", "/books/.+", "/books/+", "/books/...", r"/books/(\d+)", "/a|b"];
    let parameters = ["/books/:id", "/books/<id>", "/books/[id]", "/books/${id}", "/books/{{id}}", "/books/%s", "/%d"];
    let catch_alls = ["/books/[...all]", "/books/[[...all]]", "/{all...}", "/{+all}", "/{all:path}", "/{all:.+}"];
    for pattern in [&wildcards[..], &parameters, &catch_alls, &["/books;/about"]].concat() {
        for rule in [format!("/loans={pattern}"), format!("PUT {pattern}=/books")] {
            let error = rule.parse::<Rule>().expect_err(&rule).to_string();
            assert!(error.starts_with(&format!("{pattern:?} does not have axum's syntax")), "{error}");
        }
    }
}

#[test]
#[should_panic(expected = "\"/books,/about\" does not have axum's syntax")]
fn list_in_one_target_is_refused() {
    let _ = Invalidation::new().route("/loans", ["/books,/about"]);
}

/// Fails if the remedy in that error does not work, or if a path is refused merely because it is unusual.
#[tokio::test(start_paused = true)]
async fn unusual_literal_target_is_invalidated() {
    let encoded = [("/books%2A", "/books*"), ("/%5Bid%5D", "/[id]"), ("/%3Aid", "/:id")];
    let plain =
        ["/$metadata", "/c++", "/a;v", "/a,b", "/v1/books:search", "/Books(1)", "/a..b"].map(|path| (path, path));
    for (target, path) in encoded.into_iter().chain(plain) {
        let app = Router::new().fallback(page()).layer(layer(Invalidation::new().route("/loans", [target])));
        send(&app, get(path)).await;
        assert!(is_hit(&send(&app, get(path)).await), "{path}");

        call(&app, "PUT", "/loans").await;
        assert!(!is_hit(&send(&app, get(path)).await), "{path}");
    }
}

/// Fails if a trailing slash in a rule makes it useless.
#[tokio::test(start_paused = true)]
async fn pattern_matches_without_its_trailing_slash() {
    let app = library().layer(layer(own_uri().route("/books/{id}/", ["/books/", "/books/{id}/"])));
    assert_eq!(lost_by_put(&app, "", "/books/1").await, PAGES[..2]);
}

/// Fails if a target that no read matches stays unnamed, is named before the others could match, or purges a route that it resembles.
#[tokio::test(start_paused = true)]
async fn target_without_a_read_is_named_once() {
    let log = Log::install();
    for target in ["/v1/book", "/V1/Books", "/books", "/v1/boosk/{id}", "/v1/shelves"] {
        for evidence in ["reads", "writes", "time"] {
            let rules = everything().route("/v1/books/{id}", [target, "/v1/about"]).route("/v1/loans", ["/v1/loans"]);
            let app = Router::new().nest("/v1", library()).layer(layer(rules));
            assert_eq!(lost_by_put(&app, "/v1", "/books/1").await, ["/about"], "{target}");
            log.assert(&[]);

            for id in 0..20 {
                match evidence {
                    "reads" => call(&app, "GET", &format!("/v1/books/{id}")).await,
                    "writes" => call(&app, "PUT", "/v1/books/1").await,
                    _ => sleep(secs(3)).await,
                }
            }
            assert_eq!(lost_by_put(&app, "/v1", "/books/1").await, ["/about"], "{target}");
            log.assert(&[&["INFO", &format!("the target {target:?} of the rule for \"/v1/books/{{id}}\""), "no read"]]);
        }
    }
}

/// Fails if a target is named although a read has matched it, if only one that bypasses, or although the process serves no reads.
#[tokio::test(start_paused = true)]
async fn target_with_a_read_is_not_named() {
    let log = Log::install();
    let rules = || everything().route("/books/{id}", ["/books/", "/books/{id}", "/loans"]);
    let [app, writer] = [(); 2].map(|()| library().route("/loans", page()).layer(layer(rules())));
    send(&app, request("GET", "/loans", &[("cache-control", "no-store")], "")).await;

    for _ in 0..2 {
        assert_eq!(lost_by_put(&app, "", "/books/1").await, PAGES[..2]);
        for _ in 0..20 {
            call(&writer, "PUT", "/books/1").await;
        }
        sleep(secs(60)).await;
    }
    log.assert(&[]);
}

/// Fails if a rule that can never apply goes unnoticed, or if one that other requests or layers apply is named.
#[tokio::test(start_paused = true)]
async fn rule_for_a_request_that_is_no_write_is_named() {
    let log = Log::install();
    let ruled = || layer(Invalidation::new().route("POST /books", ["/about"]));
    let [alone, inner, outer] = [ruled(), ruled(), ruled()];
    let none = |layer: &SingleflightLayer| layer.clone().invalidation(Invalidation::none());
    for (app, content_type, cause) in [
        (library().layer(ruled().body_key(BodyKey::digest())), "text/plain", Some("`body_key`")),
        (library().layer(ruled()), "application/grpc", Some("GrpcSingleflightLayer")),
        (library().layer(none(&alone)), "text/plain", Some("Invalidation::none")),
        (library().layer(ruled().body_key(BodyKey::by(|_, _| Some("query")))), "text/plain", None),
        (library().layer(inner.clone()).layer(none(&inner)), "text/plain", None),
        (library().layer(none(&outer)).layer(outer), "text/plain", None),
    ] {
        for body in ["a", "b"] {
            send(&app, request("POST", "/books", &[("content-type", content_type)], body)).await;
        }
        log.assert(cause.as_ref().map(std::slice::from_ref).as_slice());
    }
}

/// Fails if a scanner empties the cache in silence, or if a layer that never sees routes is taken for a fallback.
#[tokio::test(start_paused = true)]
async fn write_to_a_fallback_is_named_once() {
    let log = Log::install();
    let app = library().fallback(page()).layer(layer(everything()));
    assert_eq!(lost_by_put(&app, "", "/wp-login.php").await, PAGES);
    log.assert(&[&["matches no route", "route_layer"]]);

    let remedied = library().fallback(page()).route_layer(layer(everything()));
    assert_eq!(lost_by_put(&remedied, "", "/wp-login.php").await, [""; 0]);
    let layer = layer(everything());
    let around = Router::new().fallback_service(layer.layer(library().layer(layer.clone())));
    assert_eq!(lost_by_put(&around, "", "/books/1").await, PAGES);
    log.assert(&[]);
}

/// Fails if the rules of a clone cost its other writes their reach, or if it cannot give that up.
#[tokio::test(start_paused = true)]
async fn clone_with_rules_keeps_everything_unless_it_chooses() {
    let log = Log::install();
    for (reach, expected) in [(Invalidation::new(), &PAGES[..]), (own_uri(), &PAGES[..1])] {
        let layer = layer(everything());
        let clone = layer.clone().invalidation(reach.route("/loans/{id}", ["/books"]));
        let loans = Router::new().route("/loans/{id}", page()).route("/loans/all", page());
        let app = library().layer(layer).merge(loans.layer(clone.clone()).layer(clone));

        assert_eq!(lost_by_put(&app, "", "/loans/1").await, ["/books"]);
        log.assert(&[]);
        assert_eq!(lost_by_put(&app, "", "/loans/all").await, expected);
        assert_eq!(log.take().concat().contains("PUT /loans/all"), expected == PAGES);
    }
}

/// Fails if `everything` misses a new layer with the same name in silence.
#[tokio::test(start_paused = true)]
async fn inner_layer_is_covered_or_named() {
    let log = Log::install();
    let app = |handle: fn(&Memory) -> Memory| {
        let memory = Memory::new();
        let reads = library().layer(layer_on(handle(&memory), own_uri()));
        reads.route("/loans", page()).layer(layer_on(memory, everything()))
    };
    assert_eq!(lost_by_put(&app(Memory::clone), "", "/loans").await, PAGES);
    log.assert(&[]);
    lost_by_put(&app(Memory::replica), "", "/loans").await;
    log.assert(&[&["backend handle", "everything()"]]);
}

/// Fails if a target that matches any value misses the responses of a service that lacks the rule.
#[tokio::test(start_paused = true)]
async fn rule_reaches_a_service_with_only_everything() {
    let memory = Memory::new();
    let writer = library().layer(layer_on(memory.replica(), everything().route("/books/import", ["/books/{any}"])));
    let reader = library().layer(layer_on(memory, everything()));
    assert_eq!(lost(&reader, "", call(&writer, "PUT", "/books/import")).await, PAGES[1..3]);
}

/// Fails if a job needs another spelling of a path than a rule or a request does.
#[tokio::test(start_paused = true)]
async fn handle_matches_paths_as_rules_do() {
    let layer = layer(own_uri().route("/books/{id}", ["/books", "/books/{id}"]));
    let handle = layer.handle();
    let app = Router::new().nest("/{city}", library().layer(layer));
    for path in ["/books/1", "/books/1/", "/books/%31", "/oslo/books/1", "/oslo/books/%31/"] {
        assert_eq!(lost(&app, "/oslo", async { handle.invalidate_path(path).await.unwrap() }).await, PAGES[1..2]);
        let write = async { handle.apply_rules(Method::PUT, path).await.unwrap() };
        assert_eq!(lost(&app, "/oslo", write).await, PAGES[..2], "{path}");
    }
    assert!(handle.invalidate_path("/oslo/about").await.is_err());

    call(&app, "GET", "/oslo/books/").await;
    handle.invalidate_path("/books").await.unwrap();
    assert!(!is_hit(&send(&app, get("/oslo/books/")).await));
}
