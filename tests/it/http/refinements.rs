//! A setting on the clone for one route changes only that route, and works together with the layers of all others.

use axum::{
    Router,
    body::Body,
    extract::{RawQuery, Request},
    middleware::map_request,
    routing::{MethodRouter, any, get as on_get, post},
};
use http::{HeaderMap, Method, StatusCode};
use support::log::Log;
use tokio::time::{Instant, sleep, timeout};
use tower::{Layer, limit::GlobalConcurrencyLimitLayer};
use tower_singleflight::{
    BodyKey, ExecutionLimit, GrpcSingleflightLayer, HttpCaching, Identity, Invalidation, Mode, RequestKey,
    SingleflightLayer, backend::Memory,
};

use crate::{
    grpc::support as grpc_support,
    http::support::{get, get_with, is_hit, layer, millis, own_uri, request, secs, send, send_all, spawn, text},
};

type Refine = fn(RequestKey<'_>) -> RequestKey<'_>;

const ITEM: &str = "http://a.test/7/tea?utm=1";
const LIST: &str = "http://a.test/list";
const SEARCH: &str = "http://a.test/search";

/// Settings that change the key of the URI itself, rather than adding a variant.
const OWN_KEYS: [Refine; 3] =
    [|key| key.ignore_host(), |key| key.path_pattern("/{id}/{_slug}"), |key| key.ignore_query(["utm"])];

fn replicas(app: impl Fn(SingleflightLayer) -> Router) -> [Router; 2] {
    let memory = Memory::new();
    [memory.replica(), memory].map(|memory| app(SingleflightLayer::new(memory, "shop").ttl(secs(60))))
}

fn page() -> MethodRouter {
    on_get(async || ([("cache-groups", "\"pages\"")], "page"))
}

fn slow() -> MethodRouter {
    any(|| sleep(secs(1)))
}

async fn is_cached(app: &Router, uri: &str) -> bool {
    is_hit(&send(app, get(uri)).await)
}

async fn write(app: &Router, uri: &str) {
    assert!(send(app, request("POST", uri, &[], "tea")).await.status().is_success());
}

/// Caches a URI, and returns whether it is a miss after `change`.
async fn is_invalidated(app: &Router, uri: &str, change: impl Future) -> bool {
    send(app, get(uri)).await;
    assert!(is_cached(app, uri).await);
    change.await;
    !is_cached(app, uri).await
}

/// Requests distinct URIs below a path concurrently, and returns the seconds until the last response.
async fn seconds_for(apps: &[Router], path: &str, count: usize) -> u64 {
    let start = Instant::now();
    let requests = (0..count).map(|id| (apps[id % apps.len()].clone(), get(&format!("http://a.test/{path}/{id}"))));
    timeout(secs(600), send_all(requests)).await.expect("no deadlock");
    start.elapsed().as_secs()
}

/// Fails if a parameter that the last `only_query` names is missing from the key, or if other query settings are forgotten.
#[tokio::test(start_paused = true)]
async fn later_only_query_replaces_an_earlier_one() {
    let cases: [(Refine, &str, bool); 7] = [
        (|key| key.ignore_query(["f_*"]), "page=1&q=tea&f_size=1", false),
        (|key| key.only_query(["page"]), "page=1&q=jam", false),
        (|key| key.only_query([]), "page=2&q=tea", false),
        (|key| key.ignore_query(["q"]), "page=1&q=jam", false),
        (|key| key.only_query(["other"]), "page=1&q=tea&other=1", true),
        (|key| key.only_query(["page"]).sort_query(), "q=tea&page=1", true),
        (|key| key.only_query(["page"]).ignore_query(["f_seen"]), "page=1&q=tea&f_seen=1", true),
    ];
    for (earlier, query, is_shared) in cases {
        let layer = layer().ttl(secs(60)).key(earlier).key(|key| key.only_query(["page", "q", "f_*"]));
        let app = Router::new().fallback(async |RawQuery(query)| query.unwrap()).layer(layer);
        send(&app, get(&format!("{SEARCH}?page=1&q=tea"))).await;
        assert_eq!(is_cached(&app, &format!("{SEARCH}?{query}")).await, is_shared, "{query}");
    }
}

/// Fails if a write derives only the key of its own layer. It is the first request of its replica.
#[tokio::test(start_paused = true)]
async fn write_invalidates_a_read_with_another_key() {
    for own in OWN_KEYS {
        for is_on_read in [true, false] {
            let [one, other] = replicas(|layer| {
                let layer = layer.invalidation(own_uri());
                let refined = layer.clone().key(own);
                let (read, write) = if is_on_read { (refined, layer) } else { (layer, refined) };
                Router::new().route("/{id}/{slug}", page().layer(read).merge(post(async || ()).layer(write)))
            });
            assert!(is_invalidated(&one, ITEM, write(&other, ITEM)).await);
            assert!(!is_invalidated(&one, ITEM, write(&other, "http://a.test/8/tea")).await);
        }
    }
}

/// Fails if a related URI, a tag or a handle reaches only the keys of its own layer.
#[tokio::test(start_paused = true)]
async fn indirect_invalidation_reaches_a_read_with_another_key() {
    for own in OWN_KEYS {
        let layer = layer().ttl(secs(60));
        let app = Router::new()
            .route("/{id}/{slug}", page().layer(layer.clone().key(own)))
            .route("/location", post(async || [("content-location", ITEM)]))
            .route("/tag", post(async || [("cache-group-invalidation", "\"pages\"")]))
            .layer(layer.clone());
        assert!(is_invalidated(&app, ITEM, write(&app, "http://a.test/location")).await);
        assert!(is_invalidated(&app, ITEM, write(&app, "http://a.test/tag")).await);
        assert!(is_invalidated(&app, ITEM, layer.handle().invalidate(ITEM)).await);
    }
}

/// Fails if a closure that expects the extensions of its own route breaks other writes, or goes unnoticed.
#[tokio::test(start_paused = true)]
async fn key_that_panics_for_another_route_is_named_once() {
    let log = Log::install();
    let layer = layer().ttl(secs(60));
    let _tenants = layer.clone().key(|key| {
        let tenant: &String = key.head().extensions.get().unwrap();
        key.part(tenant)
    });

    let app = Router::new().route("/list", page().post(async || ())).layer(layer);
    for _ in 0..3 {
        assert!(is_invalidated(&app, LIST, write(&app, LIST)).await);
    }
    let [line] = <[String; 1]>::try_from(log.take()).unwrap();
    assert!(line.contains("`key` closure") && line.contains("/list"), "{line}");
}

#[tokio::test(start_paused = true)]
async fn settle_of_a_read_applies_to_a_write_through_another_clone() {
    let [one, other] = replicas(|layer| {
        Router::new().route("/list", page().layer(layer.clone().settle(secs(10))).post(async || ())).layer(layer)
    });
    write(&other, LIST).await;
    assert!(is_invalidated(&one, LIST, sleep(secs(2))).await);
}

/// Fails if a rule needs to be on both the layer of its write and the layer of its target.
#[tokio::test(start_paused = true)]
async fn rule_applies_from_any_clone() {
    let log = Log::install();
    let rule = own_uri().route("/search", ["/list"]);
    for (on_read, on_write, spares_others) in
        [(own_uri(), rule.clone(), true), (rule, own_uri(), true), (own_uri(), Invalidation::new(), false)]
    {
        let [one, other] = replicas(|layer| {
            Router::new()
                .route("/list", page().layer(layer.clone().invalidation(on_read.clone())))
                .route("/search", post(async || ()).layer(layer.clone().invalidation(on_write.clone())))
                .route("/{id}/{slug}", page())
                .layer(layer.invalidation(own_uri()))
        });
        assert!(is_invalidated(&one, LIST, write(&other, SEARCH)).await);
        assert_eq!(is_invalidated(&one, ITEM, write(&other, SEARCH)).await, !spares_others);
    }
    log.assert(&[]);
}

#[tokio::test(start_paused = true)]
async fn handle_and_collections_use_the_settings_of_clones() {
    let layer = layer().ttl(secs(60));
    let writes = layer.clone().invalidation(Invalidation::new().collections().route("/save", ["/list"]));
    let app = Router::new().route("/list", page()).route("/{id}/{slug}", page()).layer(layer.clone());
    let app = app.route("/{id}", any(async || StatusCode::NO_CONTENT).layer(writes));

    assert!(is_invalidated(&app, LIST, layer.handle().apply_rules(Method::PUT, "/save")).await);
    assert!(is_invalidated(&app, LIST, layer.handle().invalidate_path("/list")).await);
    assert!(is_invalidated(&app, ITEM, send(&app, request("DELETE", "http://a.test/7", &[], Body::empty()))).await);
}

/// Fails if outer layers invalidate after a search, whether it is shared, bypasses, fails or is cancelled.
#[tokio::test(start_paused = true)]
async fn request_that_the_inner_layer_reads_invalidates_nothing() {
    for mode in [Mode::On, Mode::Shadow, Mode::Off] {
        for status in [StatusCode::OK, StatusCode::BAD_GATEWAY] {
            let outer = layer().ttl(secs(60)).invalidation(Invalidation::new().everything());
            let inner = outer.clone().invalidation(Invalidation::none()).mode(mode).body_key(BodyKey::digest());
            let search = any(move || async move { (status, sleep(secs(1)).await) }).layer(inner);
            let app = Router::new().route("/search", search).layer(outer.clone()).route("/list", page()).layer(outer);

            let searches = async {
                timeout(millis(100), send(&app, request("POST", SEARCH, &[], "jam"))).await.unwrap_err();
                send(&app, request("POST", SEARCH, &[], "tea")).await;
                send(&app, request("POST", SEARCH, &[("cookie", "sid=1")], "tea")).await;
                sleep(secs(5)).await;
            };
            assert!(!is_invalidated(&app, LIST, searches).await, "{mode:?}, {status}");

            let change = async {
                send(&app, request("PUT", SEARCH, &[], "tea")).await;
                sleep(secs(5)).await;
            };
            assert!(is_invalidated(&app, LIST, change).await, "{mode:?}, {status}");
        }
    }
}

/// Fails if a prefix rule makes one layer treat a method as a write although the other layer lists it.
#[tokio::test(start_paused = true)]
async fn grpc_method_that_either_layer_lists_is_no_write() {
    for lists_outside in [true, false] {
        let other = GrpcSingleflightLayer::new(Memory::new(), "greeter")
            .ttl(secs(60))
            .rule("/hello.Greeter/*", ["/hello.Greeter/SayHello"]);
        let listing = other.clone().methods(["/hello.Greeter/SayHello"]);
        let router = Router::new().fallback(async || grpc_support::ok("hello"));
        let app = if lists_outside { router.layer(other).layer(listing) } else { router.layer(listing).layer(other) };

        let mut signed_in = grpc_support::say_hello("Ada");
        signed_in.headers_mut().insert("authorization", "Bearer a".parse().unwrap());
        for call in [grpc_support::say_hello("Ada"), signed_in] {
            text(send(&app, call).await).await;
        }
        assert!(is_hit(&send(&app, grpc_support::say_hello("Ada")).await), "{lists_outside}");
    }
}

/// Fails if the number on one clone replaces the number of another, in either order.
#[tokio::test(start_paused = true)]
async fn limit_of_a_clone_applies_to_its_routes_only() {
    let log = Log::install();
    for (pages, exports) in [(8, 1), (2, 8)] {
        let apps = replicas(|layer| {
            let layer = layer.max_executions(pages);
            let export = slow().layer(layer.clone().max_executions(exports));
            Router::new().route("/pages/{id}", slow()).route("/exports/{id}", export).layer(layer)
        });
        assert!(log.take().iter().any(|line| line.contains("ExecutionLimit::named")));
        assert_eq!(seconds_for(&apps, "pages", 16).await, 16 / pages as u64);
        assert_eq!(seconds_for(&apps, "exports", 16).await, 16 / exports as u64);
    }
}

/// Fails if a number that replaces the layer's own, as from a settings file, leaves the permits that other replicas use.
#[tokio::test(start_paused = true)]
async fn replaced_limit_keeps_the_permits_of_its_name() {
    let log = Log::install();
    let memory = Memory::new();
    let replaced = SingleflightLayer::new(memory.replica(), "shop").max_executions(8).max_executions(2);
    let named = SingleflightLayer::new(memory, "other").max_executions(ExecutionLimit::named("shop", 2));
    log.assert(&[]);

    let apps = [replaced, named].map(|layer| Router::new().route("/pages/{id}", slow()).layer(layer));
    assert_eq!(seconds_for(&apps, "pages", 8).await, 4);
}

/// Fails if the handler lacks a cookie that only the outer layer ignores, or sees a header that only the outer layer normalizes.
#[tokio::test(start_paused = true)]
async fn inner_layer_receives_the_headers_that_the_client_sent() {
    for (name, value) in [("cookie", r#"prefs={"a":1, "b":2}"#), ("accept-language", "EN;q=0.5,de")] {
        let [app, _] = replicas(|layer| {
            let echo = move |headers: HeaderMap| async move { format!("{:?}", headers.get(name)) };
            let router = Router::new().fallback(echo).layer(layer.clone().ttl(secs(0)));
            let caching = HttpCaching::new().normalize_headers(true);
            router.layer(layer.identity(Identity::new().ignore_cookies(["prefs"])).http_caching(caching))
        });
        for _ in 0..2 {
            assert_eq!(text(send(&app, get_with(LIST, name, value)).await).await, format!("{:?}", Some(value)));
        }
    }
}

/// Fails if a proxy stops caching or invalidating because it forwards the extensions of a request to its client.
#[tokio::test(start_paused = true)]
async fn layer_of_an_outgoing_client_is_no_inner_layer() {
    let upstream = Router::new().fallback(async || "upstream");
    let client = layer().outgoing().body_key(BodyKey::digest()).layer(upstream);
    let app = Router::new().fallback_service(client).layer(layer().ttl(secs(60)));
    assert!(is_invalidated(&app, LIST, write(&app, LIST)).await);
}

/// Fails if outer flights keep their permits while they wait for a slot whose holder needs such a permit.
#[tokio::test(start_paused = true)]
async fn concurrency_limit_between_layers_does_not_deadlock() {
    for knows_routes in [true, false] {
        let apps = replicas(|layer| {
            let layer = layer.max_executions(2);
            let router = Router::new().route("/pages/{id}", slow()).layer(layer.clone());
            let router = router.layer(GlobalConcurrencyLimitLayer::new(1));
            if knows_routes { router.layer(layer) } else { Router::new().fallback_service(layer.layer(router)) }
        });
        assert_eq!(seconds_for(&apps, "pages", 12).await, 6, "knows routes: {knows_routes}");
    }
}

/// Fails if a layer that sees no routes takes a permit for each new id, or passes on a path that merely stands beside those.
#[tokio::test(start_paused = true)]
async fn slow_middleware_between_layers_holds_no_permit() {
    let layer = layer().ttl(secs(60)).max_executions(1);
    let authenticate = map_request(async |request: Request| {
        sleep(secs(1)).await;
        request
    });
    let router = Router::new().route("/{id}", page().layer(layer.clone())).layer(authenticate).route("/top", page());
    let apps = [Router::new().nest_service("/pages", router).layer(layer)];

    assert_eq!(seconds_for(&apps, "pages", 20).await, 2);
    spawn(&apps[0], get("http://a.test/pages/top")).await.unwrap();
    assert!(is_cached(&apps[0], "http://a.test/pages/top").await);
}

/// Fails if a layer around a router learns nothing from signed-in requests, so that refused clients use up the permits.
#[tokio::test(start_paused = true)]
async fn refusals_between_layers_hold_no_permit() {
    let layer = layer().max_executions(1);
    let authenticate = map_request(async |request: Request| {
        sleep(secs(1)).await;
        if request.headers().contains_key("authorization") { Ok(request) } else { Err(StatusCode::UNAUTHORIZED) }
    });
    let router = Router::new().route("/pages/{id}", page().layer(layer.clone())).layer(authenticate);
    let apps = [Router::new().fallback_service(layer.layer(router))];

    send(&apps[0], get_with("http://a.test/pages/77", "authorization", "Bearer a")).await;
    assert_eq!(seconds_for(&apps, "pages", 20).await, 1);
}

/// Fails if a layer that sees no routes takes a permit for each new slug, or keeps passing on a route beside the slugs.
#[tokio::test(start_paused = true)]
async fn route_with_slugs_is_learned_behind_a_service() {
    let layer = layer().ttl(secs(60));
    let router = Router::new().route("/{slug}", page().layer(layer.clone())).route("/top", page());
    let app = Router::new().nest_service("/pages", router).route("/slow", slow()).layer(layer.max_executions(1));
    let slug = |letter| get(&format!("http://a.test/pages/{letter}"));
    for letter in 'a'..='m' {
        send(&app, slug(letter)).await;
    }

    let _slow = spawn(&app, get("http://a.test/slow"));
    sleep(millis(100)).await;
    timeout(millis(100), send(&app, slug('z'))).await.expect("it needs no permit");

    for _ in 0..2 {
        send(&app, get("http://a.test/pages/top")).await;
    }
    assert!(is_cached(&app, "http://a.test/pages/top").await);
}

#[tokio::test(start_paused = true)]
async fn layer_for_head_leaves_get_to_the_outer_layer() {
    let [app, _] = replicas(|layer| {
        let head = axum::routing::head(async || ()).layer(layer.clone().mode(Mode::Off));
        Router::new().route("/list", page().merge(head)).layer(layer)
    });
    send(&app, request("HEAD", LIST, &[], Body::empty())).await;
    send(&app, get(LIST)).await;
    assert!(is_cached(&app, LIST).await);
}

/// Fails if a rule without the prefix misses a read whose only layer is outside `nest`, or reaches below another prefix.
#[tokio::test(start_paused = true)]
async fn rule_inside_nest_reaches_the_layer_outside() {
    let [one, other] = replicas(|layer| {
        let rule = own_uri().route("/{id}", ["/", "/{id}/reviews"]);
        let save = post(async || ()).layer(layer.clone().invalidation(rule));
        let items = Router::new().route("/{id}", save).route("/", page()).route("/{id}/reviews", page());
        Router::new().nest("/a", items.clone()).nest("/b", items).layer(layer.invalidation(own_uri()))
    });
    for (path, is_target) in [("a", true), ("a/7/reviews", true), ("a/8/reviews", false), ("b/7/reviews", false)] {
        let uri = format!("http://a.test/{path}");
        assert_eq!(is_invalidated(&one, &uri, write(&other, "http://a.test/a/7")).await, is_target, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_misses_the_everything_of_other_clones_is_named() {
    let log = Log::install();
    let layer = layer().ttl(secs(60));
    let writes = layer.clone().http_caching(HttpCaching::new()).invalidation(Invalidation::new().route("/search", []));
    let app = Router::new().fallback(async || ()).layer(writes);

    write(&app, SEARCH).await;
    write(&app.clone().layer(layer.clone()), LIST).await;
    log.assert(&[]);
    write(&app, LIST).await;
    let [line] = <[String; 1]>::try_from(log.take()).unwrap();
    assert!(line.contains("everything()") && line.contains("/list"), "{line}");
}

/// Fails if the outer layer names a credential although the inner one shares the request. Ignoring it there would expose other routes.
#[tokio::test(start_paused = true)]
async fn bypass_of_an_outer_layer_is_not_logged() {
    let log = Log::install();
    let [app, _] = replicas(|layer| {
        let shared = layer.clone().identity(Identity::new().ignore_cookies(["sid"]));
        Router::new().route("/list", page().layer(shared)).route("/search", page()).layer(layer)
    });
    send(&app, get_with(LIST, "cookie", "sid=1")).await;
    log.assert(&[]);
    send(&app, get_with(SEARCH, "cookie", "sid=1")).await;
    assert_eq!(log.take().len(), 1);
}
