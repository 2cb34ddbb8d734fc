//! Keys and invalidation below axum's routers, and the `Outcome` that handlers can extract.

use std::convert::Infallible;

use axum::{
    Router,
    extract::{OriginalUri, Path, Request},
    response::IntoResponse,
    routing::{self, any},
};
use http::{StatusCode, Uri, header::LOCATION};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{BypassReason, Invalidation, Limits, Outcome, SingleflightLayer, backend::Memory};

use crate::http::support::{self, get, get_with, is_hit, outcome, request, secs, send, spawn, text};

fn layer() -> SingleflightLayer {
    support::layer().ttl(secs(60))
}

/// Returns a router that responds with its name.
fn named(name: &'static str) -> Router {
    Router::new().route("/x", routing::get(async move || name)).fallback(async move || format!("not {name}"))
}

/// Fails if the key contains only the part of the path that a nested router sees.
#[tokio::test(start_paused = true)]
async fn nested_routers_with_equal_paths_do_not_share_responses() {
    let layer = layer();
    let inside = |name| named(name).layer(layer.clone());
    let on_method = |name: &'static str| {
        let method: routing::MethodRouter = routing::get(async move || name).layer(layer.clone());
        Router::new().route("/x", method)
    };
    let plain = |name: &'static str| service_fn(async move |_: Request| Ok::<_, Infallible>(name.into_response()));
    let app = Router::new()
        .nest("/a", inside("a"))
        .nest("/b", inside("b"))
        .nest("/deep/a", Router::new().nest("/a", inside("deep aa")).nest("/b", inside("deep ab")))
        .nest("/deep/b", Router::new().nest("/a", inside("deep ba")).nest("/b", inside("deep bb")))
        .nest("/twice", Router::new().nest("/a", inside("twice a")).nest("/b", inside("twice b")).layer(layer.clone()))
        .nest("/method/a", on_method("method a"))
        .nest("/method/b", on_method("method b"))
        .nest_service("/service/a", inside("service a"))
        .nest_service("/service/b", inside("service b"))
        .nest_service("/plain/a", layer.layer(plain("plain a")))
        .nest_service("/plain/b", layer.layer(plain("plain b")))
        .nest(
            "/of/{name}",
            Router::new().route("/x", routing::get(async |Path(name): Path<String>| name)).layer(layer.clone()),
        )
        .merge(Router::new().nest("/merged/a", inside("merged a")))
        .merge(Router::new().nest("/merged/b", inside("merged b")))
        .merge(named("merged").layer(layer.clone()));
    let outside = Router::new().nest("/outside/a", named("outside a")).nest("/outside/b", named("outside b"));
    let outside = outside.layer(layer.clone());
    for _ in 0..2 {
        for (path, name) in [
            ("/x", "merged"),
            ("/y", "not merged"),
            ("/a/x", "a"),
            ("/b/x", "b"),
            ("/a/y", "not a"),
            ("/b/y", "not b"),
            ("/outside/a/x", "outside a"),
            ("/outside/b/x", "outside b"),
            ("/outside/a/y", "not outside a"),
            ("/outside/b/y", "not outside b"),
            ("/deep/a/a/x", "deep aa"),
            ("/deep/a/b/x", "deep ab"),
            ("/deep/b/a/x", "deep ba"),
            ("/deep/b/b/x", "deep bb"),
            ("/twice/a/x", "twice a"),
            ("/twice/b/x", "twice b"),
            ("/method/a/x", "method a"),
            ("/method/b/x", "method b"),
            ("/service/a/x", "service a"),
            ("/service/b/x", "service b"),
            ("/plain/a/x", "plain a"),
            ("/plain/b/x", "plain b"),
            ("/of/a/x", "a"),
            ("/of/b/x", "b"),
            ("/merged/a/x", "merged a"),
            ("/merged/b/x", "merged b"),
        ] {
            let app = if path.starts_with("/outside/") { &outside } else { &app };
            assert_eq!(text(send(app, get(&format!("http://a.test{path}"))).await).await, name, "{path}");
        }
    }
}

/// Fails if the key lacks a prefix that a middleware adds to the path.
#[tokio::test(start_paused = true)]
async fn routers_below_an_added_prefix_do_not_share_responses() {
    let layer = layer();
    let inner = Router::new().nest("/a", named("a").layer(layer.clone())).nest("/b", named("b").layer(layer));
    let rewriting = service_fn(move |mut request: Request| {
        let prefix = request.headers()["x-prefix"].to_str().unwrap();
        *request.uri_mut() = format!("http://a.test/{prefix}{}", request.uri().path()).parse().unwrap();
        inner.clone().oneshot(request)
    });
    let app = Router::new().fallback_service(rewriting);
    for name in ["a", "b", "a", "b"] {
        assert_eq!(text(send(&app, get_with("http://a.test/x", "x-prefix", name)).await).await, name);
    }
}

/// A middleware adds a segment to the path, and `nest` captures it as a parameter. Fails if such requests share a
/// response.
#[tokio::test(start_paused = true)]
async fn request_bypasses_if_nest_has_captured_an_added_segment() {
    let of_tenant = Router::new().route("/x", routing::get(async |Path(tenant): Path<String>| tenant)).layer(layer());
    let inner = Router::new().nest("/{tenant}", of_tenant);
    let rewriting = service_fn(move |mut request: Request| {
        if let Some(tenant) = request.headers().get("x-segment") {
            let uri = format!("http://a.test/{}{}", tenant.to_str().unwrap(), request.uri().path());
            *request.uri_mut() = uri.parse().unwrap();
        }
        inner.clone().oneshot(request)
    });
    let app = Router::new().fallback_service(rewriting);
    for tenant in ["ada", "bob", "ada"] {
        let response = send(&app, get_with("http://a.test/x", "x-segment", tenant)).await;
        assert_eq!(outcome(&response), Outcome::Bypassed(BypassReason::NoKey));
        assert_eq!(text(response).await, tenant);
    }
    // A segment from the client is part of the original URI, and of the key.
    assert_eq!(outcomes(&app, &["/ada/x", "/bob/x", "/ada/x"]).await, ["led", "led", "hit"]);
}

/// Sends requests for these paths one after the other and returns their outcomes.
async fn outcomes(app: &Router, paths: &[&str]) -> Vec<String> {
    let mut outcomes = Vec::new();
    for path in paths {
        outcomes.push(outcome(&send(app, get(&format!("http://a.test{path}"))).await).to_string());
    }
    outcomes
}

/// Fails if the pattern is compared with the part of the path that a nested router sees.
#[tokio::test(start_paused = true)]
async fn path_pattern_matches_the_whole_path() {
    let layer = || layer().key(|key| key.path_pattern("/v1/items/{id}/of/{_tag}").ignore_query(["x"]));
    let item = || Router::new().route("/{id}/of/{tag}", any(async || ())).fallback(async || ());
    let paths = ["/v1/items/7/of/a", "/v1/items/7/of/b", "/v1/items/8/of/a", "/v1/items/7/of/a?x"];
    for app in [
        Router::new().nest("/v1/items", item()).layer(layer()),
        Router::new().nest("/v1/items", item().layer(layer())),
        Router::new().nest("/v1", Router::new().nest("/items", item().layer(layer()))),
        Router::new().nest_service("/v1/items", item().layer(layer())),
    ] {
        assert_eq!(outcomes(&app, &paths).await, ["led", "hit", "led", "hit"]);
    }
}

/// Responds with the extracted outcome. The response is private if the request contains `X-Private`.
async fn respond_with_outcome(outcome: Option<Outcome>, request: Request) -> impl IntoResponse {
    let private = request.headers().contains_key("x-private").then_some([("set-cookie", "a=b")]);
    tokio::time::sleep(secs(2)).await;
    (private, outcome.map_or("none".into(), |outcome| outcome.to_string()))
}

/// Fails if a handler cannot extract the outcome of its request, or extracts one for a request that is never coalesced.
#[tokio::test(start_paused = true)]
async fn handler_extracts_the_outcome_of_its_request() {
    let memory = Memory::new();
    let [app, other] = [memory.replica(), memory].map(|replica| {
        let layer = SingleflightLayer::new(replica, "test").limits(Limits::new().wait_timeout(secs(1)));
        Router::new().route("/{id}", any(respond_with_outcome)).layer(layer)
    });
    let extracted = async |request| text(send(&app, request).await).await;

    let first = spawn(&app, get("http://a.test/1"));
    tokio::task::yield_now().await;
    let second = spawn(&other, get("http://a.test/1"));
    let (first, second) = (first.await.unwrap(), second.await.unwrap());
    assert_eq!(outcome(&second), Outcome::Bypassed(BypassReason::WaitTimeout));
    assert_eq!((&*text(first).await, &*text(second).await), ("led", "bypassed: wait timeout"));

    assert_eq!(extracted(get_with("http://a.test/3", "range", "bytes=0-1")).await, "bypassed: range");

    assert_eq!(extracted(get_with("http://a.test/4", "authorization", "x")).await, "none");
    assert_eq!(extracted(request("POST", "http://a.test/4", &[], "")).await, "none");
    assert_eq!(extracted(get_with("http://a.test/4", "host", "b.test")).await, "none");
}

/// Returns a request for a path: with a `Host` header as over HTTP/1, or with an absolute URI.
fn request_for(method: &str, path: &str, has_host_header: bool) -> Request {
    match has_host_header {
        true => request(method, path, &[("host", "a.test")], ""),
        false => request(method, &format!("https://a.test{path}"), &[], ""),
    }
}

/// Fails if `Location` or a further URI is invalidated without the prefix of the nested router, or for another tenant.
#[tokio::test(start_paused = true)]
async fn change_below_a_nested_router_invalidates_further_uris() {
    let layer = layer().invalidation(Invalidation::new().own_uri().also(|head| {
        let path = head.extensions.get::<OriginalUri>().unwrap().path();
        path.rsplit_once('/').and_then(|(list, _)| list.parse::<Uri>().ok())
    }));
    let change = routing::put(async |OriginalUri(uri): OriginalUri| {
        (StatusCode::CREATED, [(LOCATION, format!("{}/log", uri.path()))])
    });
    let items = Router::new()
        .route("/items", routing::get(async || ()))
        .route("/items/{id}", change)
        .route("/items/{id}/log", routing::get(async || ()))
        .layer(layer);
    let app = Router::new().nest("/api/{tenant}", Router::new().nest("/v1", items));
    let reads = ["/api/a/v1/items", "/api/a/v1/items/7/log", "/api/b/v1/items"];
    for (read_has_host, change_has_host) in [(true, true), (true, false), (false, true)] {
        for path in reads {
            send(&app, request_for("GET", path, read_has_host)).await;
        }
        let change = request_for("PUT", "/api/a/v1/items/7", change_has_host);
        assert!(send(&app, change).await.status().is_success());
        let mut invalidated = Vec::new();
        for path in reads {
            let response = send(&app, request_for("GET", path, read_has_host)).await;
            invalidated.push(outcome(&response) == Outcome::Led);
        }
        assert_eq!(invalidated, [true, true, false], "{read_has_host} {change_has_host}");
    }
}

/// Fails if the key of a response depends on the router, so that a change below another router cannot invalidate it.
#[tokio::test(start_paused = true)]
async fn change_invalidates_further_uris_below_other_routers() {
    let list = "/items/list";
    let changing = |layer: &SingleflightLayer| routing::put(async || "changed").layer(layer.clone());
    for (read, change) in [
        (list, "/orders/7"),
        (list, "/orders/of/ada/7"),
        (list, "/order"),
        (list, "/items/7"),
        ("/list", "/orders/7"),
        ("/list", "/order"),
        ("/of/ada/list", "/orders/of/bob/7"),
        ("/of/ada/list", "/order"),
    ] {
        let layer = layer().invalidation(Invalidation::new().also(move |_| [read.parse::<Uri>().unwrap()]));
        let lists = || Router::new().route("/list", routing::get(async || "all")).layer(layer.clone());
        let app = Router::new()
            .nest("/items", lists().route("/{id}", changing(&layer)))
            .nest("/of/{name}", lists())
            .nest("/orders", Router::new().route("/{id}", changing(&layer)).route("/of/{name}/{id}", changing(&layer)))
            .merge(lists())
            .route("/order", changing(&layer));
        for has_host_header in [true, false] {
            let get = || request_for("GET", read, has_host_header);
            send(&app, get()).await;
            assert!(is_hit(&send(&app, get()).await));
            assert_eq!(send(&app, request_for("PUT", change, has_host_header)).await.status(), 200);
            assert_eq!(outcome(&send(&app, get()).await), Outcome::Led, "{change} changes {read}");
        }
    }
}
