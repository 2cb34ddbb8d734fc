//! Permits for reads that bypass the layer.

use std::time::Duration;

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::StatusCode,
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::any,
};
use support::log::Log;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tower_singleflight::{
    BodyKey, BypassReason, Identity, Limits, Mode, Outcome, Overload, SingleflightLayer, backend::Memory,
};

use crate::{
    fleet::Calls,
    grpc::support as grpc,
    http::support::{
        BodyEnd, get, get_with, is_hit, is_joined, join_all, layer, millis, outcome, request, secs, send, slow_body,
        spawn, texts,
    },
};

const HOUR: Duration = secs(3600);

fn limited() -> SingleflightLayer {
    layer().ttl(HOUR).max_executions(1).limit_bypassed(true)
}

/// A page takes a second, and is the cookie of its client.
async fn page(request: Request) -> Response {
    sleep(secs(1)).await;
    request.headers().get("cookie").map_or("", |cookie| cookie.to_str().unwrap()).to_owned().into_response()
}

/// Returns routes without a layer. `/slow` takes a minute, and `/events` never ends.
fn routes() -> Router {
    let events = async || ([("content-type", "text/event-stream")], slow_body(&["a"], BodyEnd::Stall));
    Router::new().route("/page", any(page)).route("/slow", any(|| sleep(secs(59)))).route("/events", any(events))
}

fn signed_in(path: &str, user: &str) -> Request {
    get_with(&format!("http://a.test{path}"), "cookie", user)
}

/// Takes the only permit for a minute.
async fn occupy(app: &Router) -> JoinHandle<Response> {
    let slow = spawn(app, signed_in("/slow", "a"));
    sleep(millis(1)).await;
    slow
}

/// Returns whether a request is answered without waiting for a permit.
async fn passes(app: &Router, request: Request) -> bool {
    timeout(secs(5), send(app, request)).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn reads_that_bypass_share_the_limit_and_nothing_else() {
    for (is_on, seconds) in [(false, 1), (true, 4)] {
        let app = routes().layer(limited().limit_bypassed(is_on));
        let start = Instant::now();
        let mut requests: Vec<_> = ["a", "b", "a"].map(|user| spawn(&app, signed_in("/page", user))).into();
        requests.push(spawn(&app, get("http://a.test/page")));

        let responses = join_all(requests).await;
        assert_eq!(
            (outcome(&responses[0]), start.elapsed()),
            (Outcome::Bypassed(BypassReason::Identity), secs(seconds))
        );
        assert_eq!(texts(responses).await, ["a", "b", "a", ""]);
    }
}

/// Fails if anything takes a permit whose client decides how long it lasts, or that a layer must not delay.
#[tokio::test(start_paused = true)]
async fn writes_uploads_upgrades_and_layers_that_are_not_on_take_no_permit() {
    let layer = limited();
    let app = routes().layer(layer.clone());
    let _slow = occupy(&app).await;
    let with = |method, lines: &[(&str, &str)], body| request(method, "http://a.test/page", lines, body);
    assert!(!passes(&app, with("HEAD", &[("cache-control", "no-store")], "")).await);

    for request in [
        with("POST", &[("cookie", "a")], "a"),
        with("OPTIONS", &[], ""),
        with("GET", &[("cookie", "a")], "an upload"),
        with("GET", &[("cache-control", "no-store"), ("upgrade", "websocket")], ""),
        with("GET", &[("x-http-method-override", "DELETE")], ""),
    ] {
        let name = format!("{request:?}");
        assert!(passes(&app, request).await, "{name}");
    }
    for clone in [layer.clone().limit_bypassed(false), layer.clone().mode(Mode::Off), layer.mode(Mode::Shadow)] {
        assert!(passes(&routes().layer(clone), signed_in("/page", "a")).await);
    }
}

#[tokio::test(start_paused = true)]
async fn query_in_a_body_takes_a_permit_and_a_mutation_does_not() {
    let app = routes().layer(limited().body_key(BodyKey::graphql()));
    let _slow = occupy(&app).await;
    for (query, is_write) in [("{ me }", false), ("mutation { save }", true)] {
        let lines = [("cookie", "a"), ("content-type", "application/json")];
        let post = request("POST", "http://a.test/page", &lines, format!(r#"{{"query": "{query}"}}"#));
        assert_eq!(passes(&app, post).await, is_write, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn stream_returns_its_permit_with_its_head() {
    let app = routes().layer(limited());
    let _open = send(&app, signed_in("/events", "a")).await;
    assert!(passes(&app, signed_in("/page", "a")).await);
}

/// Fails if clients who give up multiply the limit, because their queries run on.
#[tokio::test(start_paused = true)]
async fn read_with_a_scope_keeps_its_permit_after_its_client_has_left() {
    let app = routes().layer(limited().scope(|call| call));
    occupy(&app).await.abort();
    assert!(!passes(&app, signed_in("/page", "a")).await);
}

/// Fails if a queue counts as standing only when one client has waited for a second.
#[tokio::test(start_paused = true)]
async fn hung_reads_are_logged_although_few_clients_wait_briefly() {
    let log = Log::install();
    let app = routes().layer(limited().identity(Identity::new().ignore_header("cookie")));
    let _slow = spawn(&app, get_with("http://a.test/slow", "cache-control", "no-store"));
    for _ in 0..3 {
        sleep(secs(2)).await;
        assert!(
            timeout(millis(500), send(&app, get_with("http://a.test/page", "cache-control", "no-store")))
                .await
                .is_err()
        );
    }
    log.assert(&[&["WARN", "queue for the 1 permits", "\"/slow\" (1)"]]);
}

#[tokio::test(start_paused = true)]
async fn read_is_refused_after_its_wait_timeout() {
    let limits = Limits::new().wait_timeout(secs(2)).overload(Overload::Refuse { retry_after: secs(1) });
    let app = routes().layer(limited().limits(limits));
    let _slow = occupy(&app).await;
    assert_eq!(send(&app, signed_in("/page", "a")).await.status(), 503);
}

/// Returns a router whose page `/shared` has an inner layer that ignores cookies.
fn with_inner_layer() -> Router {
    let outer = limited();
    let inner = outer.clone().identity(Identity::new().ignore_header("cookie"));
    routes().route("/shared", any(page).layer(inner)).layer(outer).with_state(())
}

/// Fails if the first request of a route holds the permit of the outer layer while the inner one needs it.
#[tokio::test(start_paused = true)]
async fn followers_and_hits_of_an_inner_layer_take_no_permit() {
    let app = with_inner_layer();
    let start = Instant::now();
    let responses = join_all(["a", "b", "c"].map(|user| spawn(&app, signed_in("/shared", user))).into()).await;
    assert_eq!((responses.iter().filter(|response| is_joined(response)).count(), start.elapsed()), (2, secs(1)));

    let _slow = occupy(&app).await;
    assert!(is_hit(&timeout(millis(1), send(&app, signed_in("/shared", "d"))).await.unwrap()));
    assert!(!passes(&app, signed_in("/page", "d")).await);
}

/// Returns a replica with one permit for the fleet. If `/shared` has an inner layer, slow middleware before it refuses the user `nobody`.
fn replica(memory: &Memory, inner: Option<fn(SingleflightLayer) -> SingleflightLayer>) -> Router {
    let outer = SingleflightLayer::new(memory.replica(), "test").ttl(HOUR).max_executions(1).limit_bypassed(true);
    let guard = async |request: Request, next: Next| {
        sleep(millis(10)).await;
        let is_refused = request.headers().get("cookie").is_some_and(|user| user == "nobody");
        if is_refused { StatusCode::UNAUTHORIZED.into_response() } else { next.run(request).await }
    };
    let shared = match inner {
        Some(set) => any(page).layer((from_fn(guard), set(outer.clone()))),
        None => any(page),
    };
    routes().route("/shared", shared).layer(outer).with_state(())
}

fn for_everyone(layer: SingleflightLayer) -> SingleflightLayer {
    layer.identity(Identity::new().ignore_header("cookie"))
}

fn per_user(layer: SingleflightLayer) -> SingleflightLayer {
    layer.identity(Identity::new().partition_by(|request| request.headers.get("cookie").cloned()))
}

/// Fails if a replica needs a permit to learn that a route has an inner layer.
#[tokio::test(start_paused = true)]
async fn hits_on_a_new_replica_wait_for_no_permit() {
    let requests: [fn() -> Request; 2] = [|| signed_in("/shared", "a"), || get("http://a.test/shared")];
    for inner in [for_everyone, per_user] {
        for request in requests {
            let memory = Memory::new();
            let [old, new] = [(); 2].map(|()| replica(&memory, Some(inner)));
            send(&old, request()).await;
            let _slow = occupy(&old).await;

            let start = Instant::now();
            let requests = [signed_in("/shared", "nobody"), request(), request(), request()];
            let responses = join_all(requests.map(|request| spawn(&new, request)).into()).await;
            assert_eq!((responses[0].status().as_u16(), start.elapsed()), (401, millis(30)));
            assert!(responses[1..].iter().all(is_hit));
            assert!(!passes(&new, signed_in("/page", "a")).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn follower_on_a_new_replica_waits_for_no_permit() {
    let memory = Memory::new();
    let [old, new] = [(); 2].map(|()| replica(&memory, Some(for_everyone)));
    let _leader = spawn(&old, signed_in("/shared", "a"));
    sleep(millis(100)).await;
    assert!(is_joined(&send(&new, signed_in("/shared", "b")).await));
}

/// Fails if the note of an earlier version lets a whole burst pass the limit.
#[tokio::test(start_paused = true)]
async fn inner_layer_that_a_deploy_has_removed_lets_one_request_skip_the_queue() {
    let memory = Memory::new();
    let old = replica(&memory, Some(for_everyone));
    send(&old, signed_in("/shared", "a")).await;
    let _slow = occupy(&old).await;

    let new = replica(&memory, None);
    let requests = ["a", "b", "c"].map(|user| spawn(&new, signed_in("/shared", user)));
    sleep(secs(10)).await;
    assert_eq!(requests.iter().filter(|request| request.is_finished()).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn listed_grpc_method_takes_a_permit_once_its_message_is_complete() {
    let layer = grpc::layer(&Memory::new()).max_executions(1).limit_bypassed(true);
    let app = grpc::server(&layer, &Calls::default(), |_, _, _| grpc::ok("a"));
    let call = |path: &str, body: Body| {
        let mut call = grpc::request(&[("authorization", "a")], body);
        *call.uri_mut() = format!("http://a.test/hello.Greeter/{path}").parse().unwrap();
        grpc::spawn(&app, call)
    };
    let _stalled = call("SayHello", slow_body(&["\0\0"], BodyEnd::Stall));

    for (path, seconds) in [("SayHello", 3), ("SetGreeting", 1)] {
        let start = Instant::now();
        join_all((0..3).map(|_| call(path, grpc::message("ada").into())).collect()).await;
        assert_eq!(start.elapsed(), secs(seconds), "{path}");
    }
}
