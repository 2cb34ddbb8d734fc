//! Filling the cache of a fleet before it accepts requests.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::{
    Router,
    body::Body,
    extract::ConnectInfo,
    middleware::{Next, from_fn},
    response::IntoResponse,
    routing,
};
use bytes::Bytes;
use fakes::faulty_backend::FaultyBackend;
use http::{HeaderValue, Request, StatusCode, header::SET_COOKIE};
use http_body_util::Empty;
use tokio::time::{Instant, sleep};
use tower::{Layer, ServiceExt, service_fn, util::MapRequestLayer};
use tower_singleflight::{BodyKey, HttpCaching, Limits, Outcome, SingleflightLayer, WarmUp, backend::Memory};

use crate::http::support::{
    BodyEnd, Calls, app, call_number, get, is_hit, is_stale, layer, millis, outcome, request, secs, send, slow_body,
    spawn, text,
};

fn pages(number: usize) -> Vec<String> {
    (1..=number).map(|page| format!("https://shop.example/{page}")).collect()
}

/// Counts the handlers that run at the same time.
#[derive(Clone, Default)]
struct Running(Arc<[AtomicUsize; 2]>);

impl Running {
    async fn work(&self) {
        let [now, most] = &*self.0;
        most.fetch_max(now.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
        sleep(secs(1)).await;
        now.fetch_sub(1, Ordering::Relaxed);
    }

    fn most(&self) -> usize {
        self.0[1].load(Ordering::Relaxed)
    }
}

/// Fails if two replicas run a page, or if the limit of concurrent pages counts for each of them.
#[tokio::test(start_paused = true)]
async fn fleet_runs_each_page_once_and_a_limited_number_at_a_time() {
    let (memory, calls, running) = (Memory::new(), Calls::default(), Running::default());
    let replica = || {
        let (calls, running) = (calls.clone(), running.clone());
        let handler = routing::get(async move || {
            calls.next();
            running.work().await;
            "a page"
        });
        let layer = SingleflightLayer::new(memory.replica(), "test").ttl(secs(60));
        Router::new().route("/{page}", handler).layer(layer)
    };
    let fleet: Vec<_> = (0..5).map(|_| replica()).collect();

    let start = Instant::now();
    let warm_ups: Vec<_> = fleet.iter().map(|app| tokio::spawn(WarmUp::new(app).run(pages(20)))).collect();
    for warm_up in warm_ups {
        assert_eq!(warm_up.await.unwrap(), []);
    }
    assert_eq!((calls.count(), running.most(), start.elapsed()), (20, 8, secs(3)));

    // The cache is warm for clients, and for a replica that starts later.
    for (app, page) in fleet.iter().zip(pages(5)) {
        assert!(is_hit(&send(app, get(&page)).await));
    }
    assert_eq!(WarmUp::new(&replica()).run(pages(20)).await, []);
    assert_eq!((calls.count(), start.elapsed()), (20, secs(3)));
}

/// Fails if a page is missing in the list, or if its reason does not help.
#[tokio::test(start_paused = true)]
async fn pages_that_are_not_cached_are_reported_with_the_reason() {
    let layer = layer().ttl(secs(60));
    let app = Router::new()
        .route("/", routing::get(async || "the front page"))
        .route("/error", routing::get(async || StatusCode::INTERNAL_SERVER_ERROR))
        .route("/login", routing::get(async || StatusCode::FOUND))
        .route("/cart", routing::get(async || [(SET_COOKIE, "cart=7")]))
        .route("/large", routing::get(async || vec![0; 2 << 20]))
        .route("/panic", routing::get(async || -> () { panic!("a handler of this test") }))
        .route("/slow", routing::get(async || sleep(secs(3600)).await))
        .layer(layer.clone())
        .route("/short", routing::get(async || "short").layer(layer.ttl(secs(0))))
        .route("/outside", routing::get(async || "not behind the layer"));
    let reasons = [
        ("/error", "its status is 500 Internal Server Error"),
        ("/login", "its status is 302 Found"),
        ("/cart", "its response is for one client, because of the header `set-cookie`"),
        ("/large", "its body is longer than `Limits::max_body`"),
        ("/panic", "its handler panicked"),
        ("/slow", "the time limit of the warm-up was reached"),
        ("/missing", "its status is 404 Not Found"),
        ("/short", "its lifetime is zero: set a TTL, or look at its `Cache-Control`"),
        ("/outside", "its request did not pass a `SingleflightLayer`, and its status is 200 OK"),
        ("/stra\u{df}e", "write its URI with a host, and percent-encoded: https://shop.example/stra%C3%9Fe"),
    ];
    let uri = |path| format!("https://shop.example{path}");
    let pages = ["/"].into_iter().chain(reasons.map(|(path, _)| path)).map(uri);
    let failures = WarmUp::new(&app).run(pages).await;
    let expected = reasons.map(|(path, reason)| format!("{} is not cached: {reason}", uri(path)));
    assert_eq!(failures.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
}

/// A rate limit per client needs an address, which a warm-up lacks. Fails if the reason hides the refusal, or if its remedy does not work.
#[tokio::test(start_paused = true)]
async fn reason_has_the_status_with_which_outer_middleware_refuses() {
    let limit = from_fn(|_: ConnectInfo<SocketAddr>, request: Request<Body>, next: Next| next.run(request));
    let layer = layer().ttl(secs(60)).ignore_extensions([std::any::type_name::<ConnectInfo<SocketAddr>>()]);
    let app = app(&layer, &Calls::default(), call_number).layer(limit);
    let failures = WarmUp::new(&app).run(pages(1)).await;
    let reason = &failures[0].reason;
    assert!(reason.contains("500 Internal Server Error") && reason.contains("`run_requests`"), "{reason}");

    let address = ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 0)));
    let request = Request::get("/").header("host", "shop.example").extension(address).body(Body::empty());
    assert!(WarmUp::new(&app).run_requests([request.unwrap()]).await.is_empty());
}

/// Fails if a page runs again on each replica although its response cannot be stored.
#[tokio::test(start_paused = true)]
async fn page_that_cannot_be_stored_does_not_run_on_all_replicas() {
    let (memory, calls) = (Memory::new(), Calls::default());
    let private = |_: &Request<Body>, _| ([("cache-control", "private")], "a private page");
    let fleet: Vec<_> =
        (0..5).map(|_| app(&SingleflightLayer::new(memory.replica(), "test").ttl(secs(60)), &calls, private)).collect();
    let warm_ups = fleet.iter().map(|app| tokio::spawn(WarmUp::new(app).run(pages(1))));
    let mut reasons = Vec::new();
    for warm_up in warm_ups.collect::<Vec<_>>() {
        reasons.extend(warm_up.await.unwrap().into_iter().map(|failure| failure.reason));
    }
    reasons.sort();
    let [bypassed, private] = [
        "its request bypassed the layer: uncacheable",
        "its response is for one client, because of the header `cache-control`",
    ];
    assert_eq!((calls.count(), reasons), (2, [bypassed, bypassed, bypassed, private, private].map(Into::into).into()));
}

/// Fails if the handler runs although the store does not answer, or if each page waits for it.
#[tokio::test(start_paused = true)]
async fn no_page_runs_without_the_store() {
    let (calls, start) = (Calls::default(), Instant::now());
    let hung = FaultyBackend::slow(Memory::new(), |_| secs(3600));
    let app = app(&SingleflightLayer::new(hung, "test").ttl(secs(60)), &calls, call_number);
    let failures = WarmUp::new(&app).run(pages(100)).await;
    let reason = "its request bypassed the layer: backend unavailable";
    assert_eq!(failures.iter().map(|failure| &*failure.reason).collect::<Vec<_>>(), [reason; 100]);
    assert_eq!(calls.count(), 0);
    assert!(start.elapsed() < secs(10), "{:?}", start.elapsed());
}

/// Fails if a page runs although there is no room to record its response.
#[tokio::test(start_paused = true)]
async fn no_page_runs_without_room_for_its_body() {
    let calls = Calls::default();
    let layer = layer().ttl(secs(60)).limits(Limits::new().max_body(8).max_buffered(8));
    let app = app(&layer, &calls, |_, _| slow_body(&["a", "b", "c"], BodyEnd::Complete));
    let client = spawn(&app, get("https://shop.example/large"));
    sleep(millis(1500)).await;
    let failures = WarmUp::new(&app).run(pages(1)).await;
    assert_eq!(failures[0].reason, "its request bypassed the layer: overloaded");
    assert_eq!(calls.count(), 1);
    assert_eq!(text(client.await.unwrap()).await, "abc");
}

/// Fails if a process that has just started, and connects to its store, gives up.
#[tokio::test(start_paused = true)]
async fn warm_up_waits_for_the_store() {
    let (calls, start) = (Calls::default(), Instant::now());
    let late = FaultyBackend::slow(Memory::new(), move |_| if start.elapsed() < secs(3) { secs(1) } else { millis(1) });
    let app = app(&SingleflightLayer::new(late, "test").ttl(secs(60)), &calls, call_number);
    assert_eq!(WarmUp::new(&app).run(pages(100)).await, []);
    assert_eq!(calls.count(), 100);
}

/// Fails if a warm-up refreshes all stale pages at the same time, or if it keeps a client from refreshing one.
#[tokio::test(start_paused = true)]
async fn stale_pages_are_left_to_clients() {
    let calls = Calls::default();
    let app = app(&layer().ttl(secs(5)).stale_while_revalidate(secs(60)), &calls, call_number);
    assert_eq!(WarmUp::new(&app).run(pages(20)).await, []);
    sleep(secs(10)).await;
    assert_eq!(WarmUp::new(&app).run(pages(20)).await, []);
    sleep(secs(10)).await;
    assert_eq!(calls.count(), 20);

    assert!(is_stale(&send(&app, get(&pages(1)[0])).await));
    sleep(secs(2)).await;
    assert!(is_hit(&send(&app, get(&pages(1)[0])).await));
    assert_eq!(calls.count(), 21);
}

/// Fails if a response that began before a change is stored, or if the warm-up hides it.
#[tokio::test(start_paused = true)]
async fn page_that_is_invalidated_meanwhile_is_reported() {
    let (layer, calls) = (layer().ttl(secs(60)), Calls::default());
    let app = app(&layer, &calls, call_number);
    let warm_up = tokio::spawn(WarmUp::new(&app).run(pages(1)));
    sleep(millis(500)).await;
    layer.handle().invalidate(&*pages(1)[0]).await.unwrap();
    assert_eq!(warm_up.await.unwrap()[0].reason, "it was invalidated before it was stored");
    assert_eq!(text(send(&app, get(&pages(1)[0])).await).await, "call 2");
}

/// Fails if the warm-up ends at the headers of a response, or if a client that joins it has to wait for the end of the body.
#[tokio::test(start_paused = true)]
async fn slow_body_is_stored_before_the_warm_up_ends() {
    let (calls, start) = (Calls::default(), Instant::now());
    let app = app(&layer().ttl(secs(60)), &calls, |_, _| slow_body(&["a", "b", "c"], BodyEnd::Complete));
    let warm_up = tokio::spawn(WarmUp::new(&app).run(pages(1)));
    sleep(millis(500)).await;
    let client = send(&app, get(&pages(1)[0])).await;
    assert_eq!((outcome(&client), start.elapsed()), (Outcome::Joined { elsewhere: false }, millis(1500)));
    assert_eq!(warm_up.await.unwrap(), []);
    assert_eq!((text(client).await, start.elapsed()), ("abc".to_owned(), secs(4)));
    assert!(is_hit(&send(&app, get(&pages(1)[0])).await));
}

/// Fails if the result of the outer layer counts, which leaves the page to the inner one.
#[tokio::test(start_paused = true)]
async fn page_behind_two_layers_is_cached_by_the_inner_one() {
    let calls = Calls::default();
    let app = app(&layer().ttl(secs(60)), &calls, call_number).layer(layer());
    for _ in 0..2 {
        assert_eq!(WarmUp::new(&app).run(pages(2)).await, []);
    }
    assert_eq!(calls.count(), 2);
}

/// Fails if the headers are missing in the requests, or if a client with other headers receives the response.
#[tokio::test(start_paused = true)]
async fn clients_with_the_same_headers_find_the_page() {
    let calls = Calls::default();
    let app = app(&layer().ttl(secs(60)), &calls, |_, _| ([("vary", "accept-language")], "hallo"));
    for language in ["de", "da"] {
        let warm_up = WarmUp::new(&app).header("x-forwarded-proto", "https").header("accept-language", language);
        assert_eq!(warm_up.run(["https://shop.example/"]).await, []);
    }
    for (proto, language, is_cached) in
        [("https", "de", true), ("https", "da", true), ("https", "en", false), ("http", "de", false)]
    {
        let headers = [("host", "shop.example"), ("x-forwarded-proto", proto), ("accept-language", language)];
        let response = send(&app, request("GET", "/", &headers, Body::empty())).await;
        assert_eq!(is_hit(&response), is_cached, "{proto} {language}");
    }
}

/// Fails if an added header replaces the one of a request, or must be ASCII.
#[tokio::test(start_paused = true)]
async fn added_header_leaves_those_of_the_request_in_place() {
    let (calls, layer) = (Calls::default(), layer().ttl(secs(60)));
    let app = app(&layer, &calls, |_, _| "a page");
    let received = app.layer(MapRequestLayer::new(|request: Request<Body>| {
        let values: Vec<_> = request.headers().get_all("forwarded").iter().map(HeaderValue::as_bytes).collect();
        assert_eq!(values, ["for=a".as_bytes(), "for=\u{e5}".as_bytes()]);
        request
    }));
    let request = request("GET", "/", &[("host", "shop.example"), ("forwarded", "for=a")], Body::empty());
    assert_eq!(WarmUp::new(&received).header("forwarded", "for=\u{e5}").run_requests([request]).await, []);
}

/// Fails if requests with content, or those of a client, are changed on their way.
#[tokio::test(start_paused = true)]
async fn whole_requests_are_sent_as_they_are() {
    let (memory, calls) = (Memory::new(), Calls::default());
    let layer = SingleflightLayer::new(memory.clone(), "search").ttl(secs(60)).body_key(BodyKey::digest());
    let app: Router = Router::new().route("/search", routing::post(async |words: String| words).layer(layer));
    let search = || request("POST", "/search", &[("host", "shop.example")], "red shoes");
    assert_eq!(WarmUp::new(&app).run_requests([search()]).await, []);
    assert!(is_hit(&send(&app, search()).await));

    let upstream = service_fn(move |request: Request<Empty<Bytes>>| {
        calls.next();
        async move { Ok::<_, Infallible>(([("cache-control", "max-age=5")], request.uri().to_string()).into_response()) }
    });
    let client = SingleflightLayer::new(memory, "rates").http_caching(HttpCaching::new()).layer(upstream);
    let rates = || Request::get("http://rates.example/latest").body(Empty::new()).unwrap();
    assert_eq!(WarmUp::new(&client).run_requests([rates()]).await, []);
    let response = client.oneshot(rates()).await.unwrap();
    assert!(is_hit(&response));
    assert_eq!(text(response).await, "http://rates.example/latest");
}
