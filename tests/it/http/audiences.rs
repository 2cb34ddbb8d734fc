//! Different programs with one layer name and one build id, such as two ports of a process, or a deploy under a constant `build_id`.

use std::time::Duration;

use axum::{
    Router,
    body::Body,
    extract::Request,
    middleware::map_request,
    response::IntoResponse,
    routing::{MethodRouter, get as on_get, post as on_post},
};
use http::{HeaderMap, StatusCode};
use tokio::time::{Instant, sleep};
use tower::Layer;
use tower_singleflight::{BodyKey, HttpCaching, Identity, SingleflightLayer, backend::Memory};

use crate::{
    grpc::support as grpc,
    http::support::{
        BodyEnd, Calls, get, get_with, join_all, millis, request, secs, send, send_all, slow_body, spawn, text, texts,
    },
};

const ROUTE: &str = "/reports/{id}";
const URI: &str = "http://a.test/reports/7";
const WORK: Duration = millis(400);

fn layer(memory: &Memory) -> SingleflightLayer {
    SingleflightLayer::new(memory.replica(), "shop").ttl(secs(60))
}

fn ignoring(header: &str) -> Identity {
    Identity::new().ignore_header(header)
}

fn cookies(names: &[&str]) -> Identity {
    Identity::new().ignore_cookies(names)
}

/// Answers reads with `response` after [`WORK`], and accepts writes.
fn page(calls: &Calls, response: impl IntoResponse + Clone + Send + Sync + 'static) -> MethodRouter {
    let calls = calls.clone();
    let handler = move || async move {
        calls.next();
        sleep(WORK).await;
        response
    };
    on_get(handler.clone()).post(handler).put(async || ())
}

fn site(layer: SingleflightLayer, route: &str, page: MethodRouter) -> Router {
    Router::new().route(route, page).layer(layer)
}

/// Returns whether the second program serves what the first has cached. Each has its own route and URI.
async fn shares(programs: [(SingleflightLayer, &str, &str); 2]) -> bool {
    let calls = Calls::default();
    for (layer, route, uri) in programs {
        send(&site(layer, route, page(&calls, "report")), get(uri)).await;
    }
    calls.count() == 1
}

/// Ten concurrent requests for each of these replicas.
fn burst<'a>(apps: impl IntoIterator<Item = &'a Router>) -> Vec<(Router, Request)> {
    apps.into_iter().flat_map(|app| (0..10).map(|_| (app.clone(), get(URI)))).collect()
}

/// Fails if any way of reading the cache lets a build without the route use a fresh, stale or kept response of that route.
#[tokio::test(start_paused = true)]
async fn fallback_does_not_use_the_response_of_a_route() {
    let reads: [(&str, &[(&str, &str)]); 7] = [
        ("GET", &[]),
        ("HEAD", &[]),
        ("POST", &[]),
        ("GET", &[("range", "bytes=0-3")]),
        ("GET", &[("if-none-match", "\"1\"")]),
        ("GET", &[("cache-control", "only-if-cached")]),
        ("GET", &[("cache-control", "max-stale")]),
    ];
    let read = |method, headers| request(method, URI, headers, if method == "POST" { "query" } else { "" });
    for (method, headers) in reads {
        for refusal in [StatusCode::NOT_FOUND, StatusCode::SERVICE_UNAVAILABLE] {
            for age in [0, 59, 90, 150] {
                let memory = Memory::new();
                let layer = || {
                    let caching = HttpCaching::new().request_directives(true).cache_ranges(true);
                    let layer = layer(&memory).stale_while_revalidate(secs(60)).stale_if_error(secs(600));
                    layer.http_caching(caching).body_key(BodyKey::digest())
                };
                let report = page(&Calls::default(), ([("etag", "\"1\"")], "report"));
                let new = Router::new().route(ROUTE, report).layer(layer());
                let fallback = async move |headers: HeaderMap| {
                    if headers.contains_key("if-none-match") { StatusCode::NOT_MODIFIED } else { refusal }
                };
                let old = Router::new().fallback(fallback).layer(layer());
                send_all(["GET", "POST"].map(|method| (new.clone(), read(method, &[])))).await;
                sleep(secs(age)).await;

                for _ in 0..2 {
                    let status = send(&old, read(method, headers)).await.status();
                    let is_not_cached = status == 504 && headers == [("cache-control", "only-if-cached")];
                    assert!(status == refusal || is_not_cached, "{status} for {method} {headers:?} after {age} s");
                }
            }
        }
    }
}

/// Fails if a request receives the result or the stream of another audience's flight, in the same process or in another one.
#[tokio::test(start_paused = true)]
async fn flight_does_not_answer_another_audience() {
    let streamed = on_get(async || slow_body(&["rep", "ort"], BodyEnd::Complete));
    for report in [page(&Calls::default(), "report"), streamed] {
        let memory = Memory::new();
        let local = layer(&memory);
        let admin = site(local.clone().identity(ignoring("authorization")), ROUTE, report);
        let public = [local, layer(&memory)].map(|layer| site(layer, ROUTE, on_get(async || "sign in")));

        let leader = spawn(&admin, get_with(URI, "authorization", "Bearer staff"));
        let leader = tokio::spawn(async { text(leader.await.unwrap()).await });
        sleep(WORK / 2).await;

        assert_eq!(texts(send_all(burst(&public)).await).await, ["sign in"; 20]);
        assert_eq!(leader.await.unwrap(), "report");
    }
}

/// Fails if the public port answers a method of the admin port, or if its refusals keep the admin's calls from coalescing.
#[tokio::test(start_paused = true)]
async fn grpc_ports_keep_their_replies() {
    let calls = Calls::default();
    let layer = grpc::layer(&Memory::new()).ttl(secs(60));
    let admin = grpc::server(&layer.clone().identity(ignoring("authorization")), &calls, |_, _, _| grpc::ok("report"));
    let public = [grpc::server(&layer, &Calls::default(), |_, _, _| grpc::status("12"))];
    let staff = |_| grpc::request(&[("authorization", "Bearer staff")], grpc::message("ada"));

    for _ in 0..2 {
        let refusals = grpc::burst(&public, 10, |_| grpc::say_hello("ada")).await;
        assert!(refusals.iter().all(|reply| reply.headers().get("grpc-status").is_some_and(|code| code == "12")));
        grpc::burst(std::slice::from_ref(&admin), 10, staff).await;
    }
    assert!((1..=2).contains(&calls.count()), "{}", calls.count());
}

/// Fails if a layer serves the response of one that ignores other credentials, or if a harmless edit of its `Identity` loses the hit.
#[tokio::test(start_paused = true)]
async fn response_is_shared_if_the_same_credentials_are_ignored() {
    let partitioned = |identity: Identity| identity.partition_by(|head| head.headers.get("x-tenant").cloned());
    let staff = || ignoring("authorization");
    let pairs = [
        (staff(), Identity::new(), false),
        (Identity::new(), staff(), false),
        (staff(), ignoring("x-api-key"), false),
        (staff(), partitioned(staff()), false),
        (ignoring("x-auth-*"), ignoring("x-auth-*").header("x-auth-user"), false),
        (Identity::new(), Identity::new().header("x-badge"), false),
        (Identity::new().rfc9111_authorization(), Identity::new(), false),
        (cookies(&["_ga", "session"]), cookies(&["_ga"]), false),
        (cookies(&["SID"]), cookies(&["sid"]), false),
        (cookies(&["s*"]), cookies(&["s", "sid*"]), false),
        (staff().ignore_cookies(["_ga"]), cookies(&["_ga", "theme"]), false),
        (Identity::new(), cookies(&["_ga"]), false),
        (cookies(&["_ga", "Site.Theme"]), cookies(&["Site.Theme", "_ga", "_ga"]), true),
        (staff().ignore_header("x-api-key"), ignoring("X-Api-Key").ignore_header("Authorization"), true),
        (Identity::new(), staff().header("authorization"), true),
        (Identity::new(), partitioned(Identity::new()), true),
    ];
    for (first, second, expected) in pairs {
        let memory = Memory::new();
        let programs = [&first, &second].map(|identity| (layer(&memory).identity(identity.clone()), ROUTE, URI));
        assert_eq!(shares(programs).await, expected, "{first:?}, then {second:?}");
    }
}

/// Fails if another route serves the response, or if a renamed parameter or a route under the same `path_pattern` does not.
#[tokio::test(start_paused = true)]
async fn response_is_shared_on_the_same_route() {
    let pairs = [
        ("/none", ("/a/{id}", "/a/7"), ("/a/{number}", "/a/7"), true),
        ("/none", ("/a/7", "/a/7"), ("/a/{id}", "/a/7"), false),
        ("/none", ("/a/{id}", "/a/7"), ("/a/{*rest}", "/a/7"), false),
        ("/{_version}/a/{id}", ("/v1/a/{id}", "/v1/a/7"), ("/v2/a/{number}", "/v2/a/7"), true),
        ("/a/{id}/{_size}", ("/a/{id}/small", "/a/7/small"), ("/a/{id}/{size}", "/a/7/large"), true),
        ("/a/{id}/{*_slug}", ("/a/{id}/{x}", "/a/7/x"), ("/a/{id}/{x}/{y}", "/a/7/x/y"), true),
        ("/{_version}/a/{id}", ("/v1/a/{id}", "/v1/a/7"), ("/{*rest}", "/v1/a/7"), false),
        ("/{_version}/a/{id}", ("/v1/a/7", "/v1/a/7"), ("/v1/a/{id}", "/v1/a/7"), false),
    ];
    for (pattern, first, second, expected) in pairs {
        let memory = Memory::new();
        let layer = || layer(&memory).key(move |key| key.path_pattern(pattern));
        let programs = [first, second].map(|(route, uri)| (layer(), route, uri));
        assert_eq!(shares(programs).await, expected, "{first:?}, then {second:?}, under {pattern}");
    }

    let memory = Memory::new();
    assert!(shares([ROUTE, "/{*rest}"].map(|route| (layer(&memory).outgoing(), route, URI))).await);
}

/// The recipe of `docs/production.md`. Fails if a program with only `POST` on a path serves the protected `GET` of another one despite the
/// key part, if a copy from before that part outlasts the purge, or if the part hides a page from the other program's writes.
#[tokio::test(start_paused = true)]
async fn key_part_keeps_a_protected_page_from_a_build_with_only_post() {
    async fn login(mut request: Request) -> Result<Request, StatusCode> {
        request.headers_mut().remove("authorization").map(|_| request).ok_or(StatusCode::UNAUTHORIZED)
    }
    let memory = Memory::new();
    let calls = Calls::default();
    let public = site(layer(&memory), ROUTE, on_post(async || ()));
    let protected = |layer| site(layer, ROUTE, page(&calls, "for staff")).layer(map_request(login));
    let without_part = protected(layer(&memory));
    let staff = || layer(&memory).key(|key| key.part("staff"));
    let with_part = protected(staff());
    // With `layer(staff())`, the cache would also wrap the 405, which this login does not.
    let staff_posts = on_post(async || ()).route_layer(staff()).route_layer(map_request(login));
    let staff_posts = Router::new().route(ROUTE, staff_posts);
    let of_staff = async |app| text(send(app, get_with(URI, "authorization", "Bearer staff")).await).await;

    of_staff(&without_part).await;
    assert_eq!(text(send(&public, get(URI)).await).await, "for staff", "the guide no longer needs its warning");
    layer(&memory).handle().purge_all().await.unwrap();

    for executions in [2, 3] {
        assert_eq!([of_staff(&with_part).await, of_staff(&with_part).await], ["for staff"; 2]);
        assert_eq!(calls.count(), executions);
        for only_post in [&public, &staff_posts] {
            assert_eq!(send(only_post, get(URI)).await.status(), StatusCode::METHOD_NOT_ALLOWED);
        }
        assert_eq!(send(&with_part, get(URI)).await.status(), StatusCode::UNAUTHORIZED);
        send(&public, request("POST", URI, &[], "")).await;
    }
}

/// Fails if a service under `nest_service`, for which axum reports no route, counts as the fallback.
#[tokio::test(start_paused = true)]
async fn fallback_does_not_serve_a_nested_service() {
    let memory = Memory::new();
    let new = Router::new().nest_service("/reports", layer(&memory).layer(page(&Calls::default(), "report")));

    assert_eq!(text(send(&new, get(URI)).await).await, "report");
    assert_eq!(send(&Router::new().layer(layer(&memory)), get(URI)).await.status(), 404);
}

/// Fails if four audiences at two depths take each other's keys, or if an invalidation through one of them misses another.
#[tokio::test(start_paused = true)]
async fn each_audience_is_coalesced_and_invalidated() {
    let memory = Memory::new();
    let calls = Calls::default();
    let names = ["cookie", "authorization", "x-api-key", "x-session"];
    let replica = |index: usize| {
        let outer = layer(&memory);
        let app = site(outer.clone().identity(ignoring(names[index])), ROUTE, page(&calls, names[index]));
        if index < 2 { app } else { app.layer(outer) }
    };
    let apps = [0, 0, 1, 1, 2, 2, 3, 3].map(replica);

    for round in 1..=6 {
        for _ in 0..2 {
            assert_eq!(texts(send_all(burst(&apps)).await).await, names.map(|name| [name; 20]).concat());
            assert_eq!(calls.count(), 4 * round);
        }
        match round % 3 {
            0 => sleep(secs(61)).await,
            1 => drop(send(&apps[round], request("PUT", URI, &[], Body::empty())).await),
            _ => layer(&memory).handle().invalidate(URI).await.unwrap(),
        }
    }
}

/// Fails if the refusals of one audience send all requests of the others to their handlers, whenever those arrive.
#[tokio::test(start_paused = true)]
async fn audiences_coalesce_beside_one_that_is_refused() {
    for status in [200, 302, 401, 403, 404].map(|status| StatusCode::from_u16(status).unwrap()) {
        for (ttl, delay) in [0, 60].into_iter().flat_map(|ttl| [1, 500, 3000].map(|delay| (ttl, delay))) {
            let memory = Memory::new();
            let layer = || layer(&memory).ttl(secs(ttl));
            let refusal = (status, (status == 200).then_some([("cache-control", "no-store")]), "sign in");
            let refused = Router::new().fallback_service(page(&Calls::default(), refusal)).layer(layer());
            let calls = [Calls::default(), Calls::default()];
            let public = [(); 2].map(|()| site(layer(), ROUTE, page(&calls[0], "public")));
            let staff = [(); 2].map(|()| site(layer().identity(ignoring("cookie")), ROUTE, page(&calls[1], "staff")));

            let refusals = tokio::spawn(async move {
                let mut clients = Vec::new();
                for _ in 0..60 {
                    clients.push(spawn(&refused, get(URI)));
                    sleep(millis(100)).await;
                }
                join_all(clients).await
            });
            sleep(millis(delay)).await;

            for most in [1, 1, usize::from(ttl == 0)] {
                let before = calls.each_ref().map(Calls::count);
                let pages = texts(send_all(burst(public.iter().chain(&staff))).await).await;
                assert_eq!(pages, [["public"; 20], ["staff"; 20]].concat());

                let counts = [0, 1].map(|index| calls[index].count() - before[index]);
                assert!(
                    counts.iter().all(|count| *count <= most),
                    "{counts:?} beside {status} after {delay} ms, TTL {ttl}"
                );
                sleep(millis(10)).await;
            }
            assert!(refusals.await.unwrap().iter().all(|response| response.status() == status));
        }
    }
}

/// Fails if an audience waits for the flight of another one.
#[tokio::test(start_paused = true)]
async fn audience_never_waits_for_another() {
    let memory = Memory::new();
    let apps =
        [ROUTE, "/{*rest}"].map(|route| site(layer(&memory).ttl(secs(0)), route, page(&Calls::default(), route)));

    let start = Instant::now();
    assert_eq!(texts(send_all(apps.map(|app| (app, get(URI)))).await).await, [ROUTE, "/{*rest}"]);
    assert_eq!(start.elapsed(), WORK);
}
