//! Two layers on one path, such as one on a router and one on a route: the settings of the inner one decide.

use axum::{
    Router,
    body::Body,
    extract::State,
    routing::{get as on_get, post},
};
use bytes::Bytes;
use fakes::faulty_backend::FaultyBackend;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::channel::Channel;
use tokio::time::{Instant, sleep};
use tower_singleflight::{GrpcSingleflightLayer, HttpCaching, Limits, Outcome, SingleflightLayer, backend::Memory};

use crate::{
    grpc::support as grpc_support,
    http::support::{Calls, get, get_with, is_hit, millis, outcome, secs, send, send_all, spawn, text, texts},
};

const URI: &str = "http://a.test/hot";

/// Returns a backend that takes as long as a Redis.
fn redis() -> FaultyBackend {
    FaultyBackend::slow(Memory::new(), |_| millis(1))
}

/// Returns a router with a layer for all routes, and a layer for one of them.
fn app(calls: &Calls, outer: SingleflightLayer, inner: SingleflightLayer) -> Router {
    let handler = |calls: Calls| {
        move || async move {
            let call = calls.next();
            sleep(secs(1)).await;
            ([("etag", "\"1\"")], format!("call {call}"))
        }
    };
    let hot = on_get(handler(calls.clone())).layer(inner);
    Router::new().route("/hot", hot).route("/other", on_get(handler(calls.clone()))).layer(outer)
}

/// Fails if a miss waits for the flight of the outer layer, or if that layer caches the response for its own time.
#[tokio::test(start_paused = true)]
async fn settings_of_the_inner_layer_decide() {
    for names in [["catalog", "catalog"], ["catalog", "hot"]] {
        let (calls, memory) = (Calls::default(), Memory::new());
        let layer = |name, ttl| SingleflightLayer::new(memory.clone(), name).ttl(ttl);
        let app = app(&calls, layer(names[0], secs(60)), layer(names[1], secs(5)));
        for round in 1..4 {
            let start = Instant::now();
            let responses = send_all((0..100).map(|_| (app.clone(), get(URI)))).await;
            assert_eq!(responses.iter().filter(|response| outcome(response) == Outcome::Led).count(), 1, "{names:?}");
            assert_eq!(texts(responses).await, vec![format!("call {round}"); 100], "{names:?}");
            assert_eq!((calls.count(), start.elapsed()), (round, secs(1)), "{names:?}");
            sleep(secs(4)).await;
            assert!(is_hit(&send(&app, get(URI)).await));
            sleep(secs(2)).await;
        }
        send(&app, get("http://a.test/other")).await;
        sleep(secs(30)).await;
        assert!(is_hit(&send(&app, get("http://a.test/other")).await), "the outer layer handles the other route");
    }
}

/// Fails if requests on another replica wait until the work has ended, and then run it again.
#[tokio::test(start_paused = true)]
async fn replicas_share_through_the_inner_layer() {
    for names in [["catalog", "catalog"], ["catalog", "hot"]] {
        let (calls, memory) = (Calls::default(), Memory::new());
        let apps = [memory.replica(), memory.replica(), memory].map(|memory| {
            let layer = |name| SingleflightLayer::new(memory.clone(), name);
            app(&calls, layer(names[0]).ttl(secs(60)), layer(names[1]))
        });
        let start = Instant::now();
        let requests = apps.iter().flat_map(|app| (0..10).map(|_| (app.clone(), get(URI))));
        assert_eq!(texts(send_all(requests).await).await, vec!["call 1"; 30], "{names:?}");
        assert_eq!((calls.count(), start.elapsed()), (1, secs(1)), "{names:?}");
    }
}

/// Fails if the limits of the outer layer apply to the work below the inner one.
#[tokio::test(start_paused = true)]
async fn limits_of_the_inner_layer_decide() {
    for name in ["catalog", "hot"] {
        for (outer, inner) in [(None, Some(3)), (Some(60), Some(3)), (Some(3), Some(30)), (Some(3), None)] {
            let backend = redis();
            let layer = |name, max_work: Option<u64>| {
                let limits = max_work.map_or_else(Limits::new, |time| Limits::new().max_work(secs(time)));
                SingleflightLayer::new(backend.clone(), name).limits(limits)
            };
            let calls = Calls::default();
            let handler = {
                let calls = calls.clone();
                move || async move {
                    let call = calls.next();
                    // The first request hangs if the inner layer replaces it, and is merely slow otherwise.
                    sleep(if call > 1 { secs(0) } else { secs(6) }).await;
                    format!("call {call}")
                }
            };
            let app = Router::new().route("/hot", on_get(handler).layer(layer(name, inner)));
            let app = app.layer(layer("catalog", outer));
            let start = Instant::now();
            let first = spawn(&app, get(URI));
            sleep(millis(100)).await;
            assert_eq!(text(send(&app, get(URI)).await).await, if inner == Some(3) { "call 2" } else { "call 1" });
            let (expected, runs) = if inner == Some(3) { (3, 2) } else { (6, 1) };
            assert_eq!((start.elapsed().as_secs(), calls.count()), (expected, runs), "{name}: {outer:?}, {inner:?}");
            assert_eq!(text(first.await.unwrap()).await, "call 1");
        }
    }
}

/// Fails if the outer layer decides whether the work continues without clients.
#[tokio::test(start_paused = true)]
async fn limit_of_detached_requests_is_that_of_the_inner_layer() {
    for name in ["catalog", "hot"] {
        for (outer, inner) in [(0, 1), (1, 0)] {
            let (calls, backend) = (Calls::default(), redis());
            let layer = |name, detached| {
                let layer = SingleflightLayer::new(backend.clone(), name).ttl(secs(60)).scope(|call| call);
                layer.limits(Limits::new().max_detached(detached))
            };
            let app = app(&calls, layer("catalog", outer), layer(name, inner));
            let client = spawn(&app, get(URI));
            sleep(millis(100)).await;
            client.abort();
            sleep(secs(2)).await;
            assert_eq!(is_hit(&send(&app, get(URI)).await), inner == 1, "{name}: {outer}, {inner}");
        }
    }
}

/// Fails if a clone with other settings believes that another layer decides.
#[tokio::test(start_paused = true)]
async fn inner_layer_can_be_a_clone() {
    let calls = Calls::default();
    let outer = SingleflightLayer::new(Memory::new(), "catalog").ttl(secs(60));
    let app = app(&calls, outer.clone(), outer.ttl(secs(5)));
    for round in 1..4 {
        assert_eq!(
            texts(send_all((0..50).map(|_| (app.clone(), get(URI)))).await).await,
            vec![format!("call {round}"); 50]
        );
        assert!(is_hit(&send(&app, get(URI)).await));
        sleep(secs(6)).await;
    }
}

/// Fails if only one of several copies of a request continues after the outer layer has given way.
#[tokio::test(start_paused = true)]
async fn copies_of_a_request_reach_an_inner_layer_at_once() {
    let memory = Memory::new();
    let inner = SingleflightLayer::new(memory.clone(), "inner");
    let inner = Router::new().route("/hot", on_get(|| async { "part" })).layer(inner);
    let handler = move |request: axum::extract::Request| async move {
        let extensions = request.into_parts().0.extensions;
        let parts = [(); 3].map(|()| {
            let mut copy = get(URI);
            copy.extensions_mut().clone_from(&extensions);
            spawn(&inner, copy)
        });
        let mut whole = String::new();
        for part in parts {
            whole += &text(part.await.unwrap()).await;
        }
        whole
    };
    let app = Router::new().route("/hot", on_get(handler)).layer(SingleflightLayer::new(memory, "outer"));
    assert_eq!(text(send(&app, get(URI)).await).await, "partpartpart");
}

/// Fails if the outer layer shares a response although the inner one excludes the route.
#[tokio::test(start_paused = true)]
async fn inner_layer_can_exclude_a_route() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let layer = |name| SingleflightLayer::new(memory.clone(), name);
    let app = app(&calls, layer("all").ttl(secs(60)), layer("none").key(|key| key.part("x").bypass()));
    let responses = texts(send_all([(); 5].map(|()| (app.clone(), get(URI)))).await).await;
    assert_eq!((calls.count(), responses.len()), (5, 5));
}

/// Fails if the client receives a 304 for a condition of the outer layer, or none for its own.
#[tokio::test(start_paused = true)]
async fn conditions_belong_to_their_layer() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let outer = || {
        let caching = HttpCaching::new();
        SingleflightLayer::new(memory.clone(), "all").ttl(secs(1)).http_caching(caching)
    };
    // The outer layer has cached a response before the inner one exists.
    let before = Router::new().route("/hot", on_get(|| async { ([("etag", "\"1\"")], "old") })).layer(outer());
    assert_eq!(text(send(&before, get(URI)).await).await, "old");
    sleep(millis(1500)).await;
    let app = app(&calls, outer(), SingleflightLayer::new(memory.clone(), "hot").ttl(secs(60)));
    for _ in 0..2 {
        let response = send(&app, get(URI)).await;
        assert_eq!(response.status(), StatusCode::OK);
        assert!(!text(response).await.is_empty());
    }
    let response = send(&app, get_with(URI, "if-none-match", "\"1\"")).await;
    assert_eq!(response.status(), StatusCode::NOT_MODIFIED);
}

/// Fails if a request waits forever for a flight whose work has kept the request for later.
#[tokio::test(start_paused = true)]
async fn kept_request_reaches_an_inner_layer_later() {
    let memory = Memory::new();
    let inner = SingleflightLayer::new(memory.clone(), "inner");
    let inner = Router::new().route("/hot", on_get(|| async { "later" })).layer(inner);
    let (sender, mut later) = tokio::sync::mpsc::channel(1);
    let handler = move |request: axum::extract::Request| async move {
        tokio::spawn(async move {
            sleep(secs(5)).await;
            sender.send(text(send(&inner, request).await).await).await.unwrap();
        });
        "now"
    };
    let app = Router::new().route("/hot", on_get(handler)).layer(SingleflightLayer::new(memory, "outer"));
    assert_eq!(text(send(&app, get(URI)).await).await, "now");
    assert_eq!(later.recv().await.unwrap(), "later");
}

/// Returns a gateway and a service with the same layer, which see the same URI. A proxy between them combines header lines.
fn gateway_and_service(
    calls: &Calls,
    memories: [Memory; 2],
    set: fn(SingleflightLayer) -> SingleflightLayer,
) -> [Router; 2] {
    let [gateway, service] = memories.map(|memory| set(SingleflightLayer::new(memory, "shop")));
    let calls = calls.clone();
    let slow = move || async move {
        let call = calls.next();
        sleep(secs(1)).await;
        format!("call {call}")
    };
    let endless = || async {
        let (mut sender, body) = Channel::<Bytes>::new(1);
        sender.send_data(Bytes::from_static(b"abc")).await.unwrap();
        tokio::spawn(async move {
            sleep(secs(1000)).await;
            drop(sender);
        });
        Body::new(body)
    };
    let service = Router::new().route("/hot", on_get(slow)).route("/endless", on_get(endless)).layer(service);
    let forward = {
        let service = service.clone();
        move |headers: HeaderMap| async move {
            let mut request = get(URI);
            for name in headers.keys() {
                let lines: Vec<_> = headers.get_all(name).iter().map(|line| line.to_str().unwrap()).collect();
                request.headers_mut().insert(name, lines.join(", ").parse().unwrap());
            }
            // Another process has other extensions, and another task.
            spawn(&service, request).await.unwrap()
        }
    };
    [Router::new().route("/hot", on_get(forward)).layer(gateway), service]
}

/// Fails if the service waits for the gateway, which waits for it.
#[tokio::test(start_paused = true)]
async fn service_does_not_wait_for_its_gateway() {
    for one_process in [false, true] {
        let (calls, memory) = (Calls::default(), Memory::new());
        let other = if one_process { memory.clone() } else { memory.replica() };
        let [gateway, service] = gateway_and_service(&calls, [memory, other], |layer| layer.ttl(secs(60)));
        let start = Instant::now();
        // The client is itself behind a gateway.
        let through_gateway = [(); 5].map(|()| spawn(&gateway, get_with(URI, "singleflight-fence", "7-0")));
        sleep(millis(250)).await;
        let direct = [(); 5].map(|()| spawn(&service, get(URI)));
        for response in through_gateway.into_iter().chain(direct) {
            assert_eq!(text(response.await.unwrap()).await, "call 1");
        }
        assert_eq!((calls.count(), start.elapsed()), (1, secs(1)), "one process: {one_process}");
    }
}

/// Fails if a gateway that refreshes a stale response receives the same one from the service.
#[tokio::test(start_paused = true)]
async fn gateway_refreshes_a_stale_response_through_its_service() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let set = |layer: SingleflightLayer| layer.ttl(secs(5)).stale_while_revalidate(secs(60));
    let [gateway, _service] = gateway_and_service(&calls, [memory.replica(), memory], set);
    for round in 1..6 {
        assert_eq!(text(send(&gateway, get(URI)).await).await, format!("call {}", (round - 1).max(1)));
        sleep(secs(10)).await;
        assert_eq!(calls.count(), round);
    }
}

/// Fails if the service has no room for other bodies, and the gateway therefore receives the stale response again.
#[tokio::test(start_paused = true)]
async fn gateway_refreshes_a_stale_response_through_a_crowded_service() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let set = |layer: SingleflightLayer| {
        let limits = Limits::new().max_body(8).max_buffered(10).body_timeout(secs(1000));
        layer.ttl(secs(5)).stale_while_revalidate(secs(60)).limits(limits)
    };
    let [gateway, service] = gateway_and_service(&calls, [memory.replica(), memory], set);
    let _open = send(&service, get("http://a.test/endless")).await;
    for round in 1..6 {
        assert_eq!(text(send(&gateway, get(URI)).await).await, format!("call {}", (round - 1).max(1)));
        sleep(secs(10)).await;
        assert_eq!(calls.count(), round);
    }
}

/// Fails if a gateway that refreshes a response early receives the same one from the service, and then keeps it for another TTL.
#[tokio::test(start_paused = true)]
async fn gateway_refreshes_a_response_early_through_its_service() {
    for is_crowded in [false, true] {
        let (calls, memory) = (Calls::default(), Memory::new());
        let set = |layer: SingleflightLayer| {
            layer.ttl(secs(5)).limits(Limits::new().max_body(8).max_buffered(10).body_timeout(secs(1000)))
        };
        let [gateway, service] = gateway_and_service(&calls, [memory.replica(), memory], set);
        let _open = if is_crowded { Some(send(&service, get("http://a.test/endless")).await) } else { None };
        send(&gateway, get(URI)).await;
        for round in 1..6 {
            sleep(millis(3700)).await;
            for call in [round, round + 1] {
                assert_eq!(text(send(&gateway, get(URI)).await).await, format!("call {call}"), "{is_crowded}");
            }
            assert_eq!(calls.count(), round + 1, "{is_crowded}");
        }
    }
}

/// Fails if a request that comes through a gateway for another page does not receive a stale response.
#[tokio::test(start_paused = true)]
async fn flight_for_another_key_changes_nothing() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let set = |layer: SingleflightLayer| layer.ttl(secs(5)).stale_while_revalidate(secs(60));
    let [_, service] = gateway_and_service(&calls, [memory.replica(), memory.clone()], set);
    let [_, other] = gateway_and_service(&calls, [memory.replica(), memory.replica()], set);
    send(&service, get(URI)).await;
    sleep(secs(10)).await;
    let through_gateway = || get_with(URI, "singleflight-fence", "9999999999999999-0123456789abcdef");
    for app in [&service, &other, &service] {
        assert!(matches!(outcome(&send(app, through_gateway()).await), Outcome::Stale { .. }));
    }
    sleep(secs(2)).await;
    assert_eq!(calls.count(), 2);
}

/// Fails if a layer gives way to an inner one that does not handle the request.
#[tokio::test(start_paused = true)]
async fn http_and_grpc_layers_on_one_router_share_their_own_requests() {
    let hello = async |State(calls): State<Calls>| grpc_support::ok(&calls.next().to_string());
    for http_is_outside in [true, false] {
        let (calls, memory) = (Calls::default(), Memory::new());
        let http = SingleflightLayer::new(memory.clone(), "pages").ttl(secs(60));
        let grpc = grpc_support::layer(&memory).ttl(secs(60));
        let router = Router::new().route("/hello.Greeter/SayHello", post(hello)).route("/hot", on_get(hello));
        let router = router.with_state(calls.clone());
        let app = if http_is_outside { router.layer(grpc).layer(http) } else { router.layer(http).layer(grpc) };
        for request in [|| get(URI), || grpc_support::say_hello("Ada")] {
            assert_eq!(outcome(&send(&app, request()).await), Outcome::Led, "{http_is_outside}");
            assert!(is_hit(&send(&app, request()).await), "{http_is_outside}");
        }
        assert_eq!(calls.count(), 2);
    }
}

/// Fails if the outer layer gives way to an inner one that does not list the method.
#[tokio::test(start_paused = true)]
async fn grpc_layers_share_the_methods_that_they_list() {
    for lists_outside in [true, false] {
        let layer = GrpcSingleflightLayer::new(Memory::new(), "greeter");
        let listing = layer.clone().methods(["/hello.Greeter/SayHello"]).ttl(secs(60));
        let other = layer.methods(["/hello.Greeter/Other"]).ttl(secs(1));
        let router = Router::new().route("/hello.Greeter/SayHello", post(async || grpc_support::ok("hello")));
        let app = if lists_outside { router.layer(other).layer(listing) } else { router.layer(listing).layer(other) };

        assert_eq!(outcome(&send(&app, grpc_support::say_hello("Ada")).await), Outcome::Led);
        sleep(secs(30)).await;
        assert!(is_hit(&send(&app, grpc_support::say_hello("Ada")).await), "{lists_outside}");
    }
}

/// Fails if a client can switch off caching for a page, or invalidation for a change, with a header.
#[tokio::test(start_paused = true)]
async fn page_request_that_claims_to_be_a_grpc_call_is_handled_as_others() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let page = on_get(async |State(calls): State<Calls>| calls.next().to_string()).put(async || "application/grpc");
    let router = Router::new().route("/hot", page).with_state(calls.clone());
    let http = SingleflightLayer::new(memory.clone(), "pages").ttl(secs(60));
    let app = router.layer(grpc_support::layer(&memory)).layer(http);
    for round in 1..4 {
        assert_eq!(outcome(&send(&app, get_with(URI, "content-type", "application/grpc")).await), Outcome::Led);
        assert!(is_hit(&send(&app, get_with(URI, "content-type", "application/grpc")).await));
        assert_eq!(calls.count(), round);
        let put = Request::put(URI).header("content-type", "application/grpc").body(Body::empty()).unwrap();
        send(&app, put).await;
    }
}

/// Fails if the guide to keys does not name a header with which a client skips a cached response.
#[tokio::test(start_paused = true)]
async fn guide_names_the_headers_that_skip_the_cache() {
    let (_, guide) = include_str!("../../../docs/keys.md").split_once("## Headers that skip the cache").unwrap();
    let guide = guide.split("\n## ").next().unwrap().to_lowercase();
    let echo = async |headers: HeaderMap| {
        headers.get("singleflight-fence").map_or(Vec::new(), |fence| fence.as_bytes().to_vec())
    };
    let app =
        Router::new().route("/hot", on_get(echo)).layer(SingleflightLayer::new(Memory::new(), "shop").ttl(secs(60)));
    let sent = text(send(&app, get(URI)).await).await;
    let later_fence = format!("9999999999999999-{}", sent.split_once('-').unwrap().1);

    for (name, value) in [
        ("singleflight-fence", &*later_fence),
        ("cache-control", "no-store"),
        ("accept", "text/event-stream"),
        ("if-match", "*"),
        ("if-unmodified-since", "Sun, 06 Nov 1994 08:49:37 GMT"),
        ("expect", "100-continue"),
        ("upgrade", "websocket"),
        ("content-length", "1"),
        ("transfer-encoding", "chunked"),
        ("trailer", "etag"),
        ("x-http-method-override", "GET"),
        ("x-original-url", "/"),
        ("x-rewrite-url", "/"),
        ("authorization", "Bearer a"),
        ("cookie", "session=a"),
    ] {
        assert!(matches!(outcome(&send(&app, get_with(URI, name, value)).await), Outcome::Bypassed(_)), "{name}");
        assert!(guide.contains(&format!("`{name}")), "{name}");
        assert!(is_hit(&send(&app, get(URI)).await), "{name}");
    }
}
