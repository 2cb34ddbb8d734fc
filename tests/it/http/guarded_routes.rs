//! Authentication between two layers of one name. They have the same keys, and neither may serve the responses of the other.

use axum::{
    Router,
    body::Body,
    extract::Request,
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::{get as on_get, post},
};
use http::{HeaderMap, StatusCode};
use tokio::time::{Instant, sleep};
use tower::Layer;
use tower_singleflight::{BodyKey, HttpCaching, Identity, Mode, SingleflightLayer, backend::Memory};

use crate::{
    grpc::support as grpc_support,
    http::support::{
        BodyEnd, Calls, URI, get, get_with, is_hit, is_joined, join_all, millis, request, secs, send, send_all,
        slow_body, spawn, text, texts,
    },
};

const TOKEN: (&str, &str) = ("authorization", "Bearer staff");

fn staff() -> Request {
    get_with(URI, TOKEN.0, TOKEN.1)
}

fn shared(layer: &SingleflightLayer) -> SingleflightLayer {
    layer.clone().identity(Identity::new().ignore_header(TOKEN.0))
}

fn replicas(app: impl Fn(SingleflightLayer) -> Router) -> [Router; 2] {
    let memory = Memory::new();
    [memory.replica(), memory].map(|memory| app(SingleflightLayer::new(memory, "shop").ttl(secs(60))))
}

/// Returns a router whose handler takes a second.
fn report(calls: &Calls) -> Router {
    let calls = calls.clone();
    let handler = move || async move {
        let call = calls.next();
        sleep(secs(1)).await;
        ([("etag", "\"1\"")], format!("report {call}"))
    };
    Router::new().route("/report", on_get(handler.clone()).post(handler).put(async || ()))
}

/// Answers requests that lack the header `name` with `refusal`.
fn require(router: Router, name: &'static str, refusal: StatusCode) -> Router {
    router.layer(from_fn(move |request: Request, next: Next| async move {
        if request.headers().contains_key(name) {
            next.run(request).await
        } else {
            (refusal, "sign in").into_response()
        }
    }))
}

/// Adds, from the outside in, `layer`, authentication, and a clone that ignores the token.
fn guarded(router: Router, layer: SingleflightLayer) -> Router {
    require(router.layer(shared(&layer)), TOKEN.0, StatusCode::UNAUTHORIZED).layer(layer)
}

/// Wraps a whole router, so that the layer does not learn the routes of requests.
fn around(router: Router, layer: &SingleflightLayer) -> Router {
    Router::new().fallback_service(layer.layer(router))
}

/// Fails if any way of reading the cache lets the outer layer serve a fresh, stale or kept response of the inner one.
#[tokio::test(start_paused = true)]
async fn stored_response_is_not_served_without_a_token() {
    let reads: [(&str, &[(&str, &str)]); 6] = [
        ("GET", &[]),
        ("HEAD", &[]),
        ("GET", &[("range", "bytes=0-3")]),
        ("GET", &[("if-none-match", "\"1\"")]),
        ("GET", &[("cache-control", "only-if-cached")]),
        ("GET", &[("cache-control", "max-stale")]),
    ];
    for (method, headers) in reads {
        // With a 503, authentication is down, and `stale_if_error` must not stand in for it.
        for refusal in [StatusCode::UNAUTHORIZED, StatusCode::SERVICE_UNAVAILABLE] {
            for age in [0, 59, 90, 150] {
                let apps = replicas(|layer| {
                    let caching = HttpCaching::new().request_directives(true).cache_ranges(true);
                    let layer = layer.stale_while_revalidate(secs(60)).stale_if_error(secs(600)).http_caching(caching);
                    require(report(&Calls::default()).layer(shared(&layer)), TOKEN.0, refusal).layer(layer)
                });
                assert_eq!(text(send(&apps[0], staff()).await).await, "report 1");
                sleep(secs(age)).await;

                for app in apps.iter().chain(&apps) {
                    let status = send(app, request(method, URI, headers, Body::empty())).await.status();
                    let is_not_cached = status == 504 && headers == [("cache-control", "only-if-cached")];
                    assert!(status == refusal || is_not_cached, "{status} for {method} {headers:?} after {age} s");
                }
            }
        }
    }
}

/// Fails if the outer layer gives its clients the result or the stream of the inner layer's flight.
#[tokio::test(start_paused = true)]
async fn response_in_flight_is_not_served_without_a_token() {
    let streamed = Router::new().route("/report", on_get(async || slow_body(&["report", " 1"], BodyEnd::Complete)));
    for router in [report(&Calls::default()), streamed] {
        let apps = replicas(|layer| guarded(router.clone(), layer));
        let leader = spawn(&apps[0], staff());
        sleep(millis(100)).await;

        assert_eq!(texts(send_all(apps.map(|app| (app, get(URI)))).await).await, ["sign in"; 2]);
        assert_eq!(text(leader.await.unwrap()).await, "report 1");
    }
}

/// Fails if a response loses its mark when a 304 renews it, or when it replaces an error.
#[tokio::test(start_paused = true)]
async fn response_that_is_stored_again_is_not_served_without_a_token() {
    for later in [StatusCode::NOT_MODIFIED, StatusCode::BAD_GATEWAY] {
        let handler = move |headers: HeaderMap| async move {
            (if headers.contains_key("if-none-match") { later } else { StatusCode::OK }, [("etag", "\"1\"")], "report")
        };
        let [one, other] = replicas(|layer| {
            let layer = layer.stale_if_error(secs(600)).http_caching(HttpCaching::new());
            guarded(Router::new().route("/report", on_get(handler)), layer)
        });
        send(&one, staff()).await;
        sleep(secs(70)).await;

        assert_eq!(text(send(&one, staff()).await).await, "report");
        assert_eq!(text(send(&other, get(URI)).await).await, "sign in", "{later}");
    }
}

/// Fails if a layer that is off or in shadow mode does not count, on this replica or on another one.
#[tokio::test(start_paused = true)]
async fn token_is_required_in_every_mode() {
    for outer in [Mode::On, Mode::Shadow, Mode::Off] {
        for inner in [Mode::On, Mode::Shadow, Mode::Off] {
            let memory = Memory::new();
            let [one, other] = [(outer, inner), (Mode::On, Mode::On)].map(|(outer, inner)| {
                let layer = shared(&SingleflightLayer::new(memory.replica(), "shop").ttl(secs(60)));
                let router = report(&Calls::default()).layer(layer.clone().mode(inner));
                require(router, TOKEN.0, StatusCode::UNAUTHORIZED).layer(layer.mode(outer))
            });
            assert_eq!(text(send(&one, staff()).await).await, "report 1");
            for app in [one, other] {
                assert_eq!(text(send(&app, get(URI)).await).await, "sign in", "{outer:?} around {inner:?}");
            }
        }
    }
}

/// Fails if an unmodified clone counts as the same layer, or if the middle one of three serves what the innermost has stored.
#[tokio::test(start_paused = true)]
async fn each_check_between_three_equal_layers_runs() {
    let calls = Calls::default();
    let apps = replicas(|layer| {
        let inner = require(report(&calls).layer(layer.clone()), "x-second", StatusCode::FORBIDDEN);
        require(inner.layer(layer.clone()), "x-first", StatusCode::UNAUTHORIZED).layer(layer)
    });
    let headers = [("x-first", "1"), ("x-second", "1")];
    send(&apps[0], request("GET", URI, &headers, Body::empty())).await;

    for app in apps.iter().chain(&apps) {
        for (count, status) in [(0, 401), (1, 403), (2, 200)] {
            assert_eq!(send(app, request("GET", URI, &headers[..count], Body::empty())).await.status(), status);
        }
    }
    assert_eq!(calls.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn response_with_a_body_key_is_not_served_without_a_token() {
    let apps = replicas(|layer| {
        let inner = report(&Calls::default()).layer(shared(&layer).body_key(BodyKey::digest()));
        require(inner, TOKEN.0, StatusCode::UNAUTHORIZED).layer(layer.body_key(BodyKey::digest()))
    });
    send(&apps[0], request("POST", URI, &[TOKEN], "tea")).await;
    for app in &apps {
        assert_eq!(text(send(app, request("POST", URI, &[], "tea")).await).await, "sign in");
        assert!(is_hit(&send(app, request("POST", URI, &[TOKEN], "tea")).await));
    }
}

#[tokio::test(start_paused = true)]
async fn grpc_reply_is_not_served_without_a_token() {
    let memory = Memory::new();
    let apps = [memory.replica(), memory].map(|memory| {
        let layer = grpc_support::layer(&memory).ttl(secs(60));
        let router = Router::new().route("/hello.Greeter/SayHello", post(async || grpc_support::ok("hello")));
        let inner = router.layer(layer.clone().identity(Identity::new().ignore_header(TOKEN.0)));
        require(inner, TOKEN.0, StatusCode::UNAUTHORIZED).layer(layer)
    });
    let with_token = || {
        let mut call = grpc_support::say_hello("Ada");
        call.headers_mut().insert(TOKEN.0, TOKEN.1.parse().unwrap());
        call
    };
    send(&apps[0], with_token()).await;
    for app in &apps {
        assert_eq!(send(app, grpc_support::say_hello("Ada")).await.status(), 401);
        assert!(is_hit(&send(app, with_token()).await));
    }
}

/// Fails if the router's settings decide about a route whose clone does not ignore cookies.
#[tokio::test(start_paused = true)]
async fn signed_in_user_does_not_receive_the_anonymous_response() {
    let apps = replicas(|layer| {
        let page = on_get(async |headers: HeaderMap| headers.contains_key("cookie").to_string()).layer(layer.clone());
        Router::new().route("/report", page).layer(layer.identity(Identity::new().ignore_header("cookie")))
    });
    assert_eq!(text(send(&apps[0], get(URI)).await).await, "false");
    for app in &apps {
        assert_eq!(text(send(app, get_with(URI, "cookie", "sid=1")).await).await, "true");
    }
}

/// Fails if the inner layer serves the login page that the outer one has stored, or if a write misses the key that it uses instead.
#[tokio::test(start_paused = true)]
async fn login_page_and_protected_response_are_cached_apart() {
    let calls = Calls::default();
    let apps = replicas(|layer| require(report(&calls).layer(shared(&layer)), TOKEN.0, StatusCode::OK).layer(layer));
    for round in 1..3 {
        for app in apps.iter().chain(&apps) {
            assert_eq!(text(send(app, get(URI)).await).await, "sign in");
            assert_eq!(text(send(app, staff()).await).await, format!("report {round}"));
        }
        assert!(is_hit(&send(&apps[0], get(URI)).await));
        send(&apps[0], request("PUT", URI, &[TOKEN], Body::empty())).await;
    }
}

/// Fails if the refusals that the outer layer has seen keep the inner one from coalescing.
#[tokio::test(start_paused = true)]
async fn refused_clients_cause_no_stampede() {
    for refusal in [StatusCode::UNAUTHORIZED, StatusCode::FOUND, StatusCode::NOT_FOUND] {
        let calls = Calls::default();
        let apps = replicas(|layer| require(report(&calls).layer(shared(&layer)), TOKEN.0, refusal).layer(layer));
        let burst = async |request: fn() -> Request| -> Vec<Response> {
            send_all(apps.iter().cycle().take(20).map(|app| (app.clone(), request()))).await
        };
        for most in [2, 1] {
            let before = calls.count();
            for _ in 0..3 {
                assert_eq!(texts(burst(|| get(URI)).await).await, ["sign in"; 20]);
            }
            assert!(burst(staff).await.iter().all(|response| response.status() == 200));
            assert!((1..=most).contains(&(calls.count() - before)), "{refusal}: {} after {before}", calls.count());
            sleep(secs(120)).await;
        }
    }
}

/// Fails if requests that have waited for the inner layer's flight in the outer layer run the handler again.
#[tokio::test(start_paused = true)]
async fn first_requests_of_a_replica_join_the_inner_flight() {
    let calls = Calls::default();
    let [one, other] = replicas(|layer| report(&calls).layer(layer.clone().ttl(secs(0))).layer(layer));
    let start = Instant::now();
    let _leader = spawn(&one, get(URI));
    sleep(millis(100)).await;

    let followers = join_all((0..10).map(|_| spawn(&other, get(URI))).collect()).await;
    assert!(followers.iter().all(is_joined));
    assert_eq!((calls.count(), start.elapsed()), (1, secs(1)));
}

/// Fails if the outer layer needs a permit for each key to find the inner one.
#[tokio::test(start_paused = true)]
async fn hits_of_the_inner_layer_pass_a_full_queue() {
    for knows_routes in [true, false] {
        let [one, other] = replicas(|layer| {
            let layer = layer.max_executions(1);
            let router = report(&Calls::default()).layer(layer.clone()).route("/slow", on_get(|| sleep(secs(30))));
            if knows_routes { router.layer(layer) } else { around(router, &layer) }
        });
        let page = |number: u32| get(&format!("{URI}?page={number}"));
        for number in 0..3 {
            send(&one, page(number)).await;
        }
        assert!(is_hit(&send(&other, page(0)).await));
        let _slow = spawn(&other, get("http://a.test/slow"));
        sleep(millis(100)).await;

        let start = Instant::now();
        for number in 1..3 {
            assert!(is_hit(&send(&other, page(number)).await));
        }
        assert_eq!(start.elapsed(), secs(0), "knows routes: {knows_routes}");
    }
}

/// Fails if a replica whose route has lost its inner layer in a deploy passes requests on to nobody.
#[tokio::test(start_paused = true)]
async fn route_is_coalesced_after_its_inner_layer_was_removed() {
    let calls = Calls::default();
    let memory = Memory::new();
    let layer = || SingleflightLayer::new(memory.replica(), "shop").ttl(secs(60));
    send(&guarded(report(&calls), layer()), staff()).await;

    let after = report(&calls).layer(layer());
    assert_eq!(texts(send_all((0..10).map(|_| (after.clone(), get(URI)))).await).await, ["report 2"; 10]);
    assert!(is_hit(&send(&after, get(URI)).await));
}

/// Fails if a layer that is changed after its first use keeps its former settings below another layer.
#[tokio::test(start_paused = true)]
async fn changed_layer_has_its_new_settings_below_another_one() {
    let calls = Calls::default();
    let layer = SingleflightLayer::new(Memory::new(), "shop");
    send(&report(&calls).layer(layer.clone()).layer(layer.clone()), get(URI)).await;
    sleep(secs(60)).await;

    let layer = layer.ttl(secs(60));
    let app = report(&calls).layer(layer.clone()).layer(layer);
    send(&app, get(URI)).await;
    assert!(is_hit(&send(&app, get(URI)).await));
}
