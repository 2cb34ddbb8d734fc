//! The code with which the guides open. Each module is the first code block of a guide, or of a section on its topic.

mod caching;
mod database;
mod idempotency;
mod invalidation;
mod keys;
mod redis;
mod rollout;
mod streams;

use std::convert::Infallible;

use axum::{
    Extension, Router,
    extract::Request,
    response::{IntoResponse, Response},
    routing::{get as on_get, post},
};
use http::{HeaderMap, StatusCode};
use tokio::{
    net::TcpSocket,
    sync::watch,
    task::yield_now,
    time::{sleep, timeout},
};
use tower_singleflight::{Mode, SingleflightLayer, backend::Memory, idempotency::KeyState};

use self::idempotency::{RolledBack, User, idempotent};
use crate::{
    fleet::backends,
    http::support::{
        BodyEnd, Calls, app, call_number, get, get_with, header, is_hit, is_stale, layer, millis, request, secs, send,
        send_all, slow_body, spawn, text, texts,
    },
};

fn first_block(guide: &str) -> &str {
    guide.split("```").nth(1).unwrap().split_once('\n').unwrap().1
}

/// Returns the documentation of a module as Markdown.
fn module_docs(source: &str) -> String {
    let lines = source.split_inclusive('\n');
    lines.filter_map(|line| line.strip_prefix("//! ").or_else(|| line.strip_prefix("//!"))).collect()
}

/// Returns the rest of a guide, from this heading on.
fn section<'a>(guide: &'a str, heading: &str) -> &'a str {
    &guide[guide.find(&format!("\n{heading}\n")).expect(heading) + 1..]
}

/// Fails if users would copy other code than the tests run.
#[test]
fn guides_open_with_their_recipes() {
    let (_, metrics) = include_str!("../../../examples/axum/metrics.rs").split_once("\n\n").unwrap();
    let middleware = module_docs(include_str!("../../../src/middleware/mod.rs"));
    for (guide, recipe) in [
        (include_str!("../../../docs/caching.md"), include_str!("caching.rs")),
        (include_str!("../../../docs/database.md"), include_str!("database.rs")),
        (section(include_str!("../../../docs/locks.md"), "## Idempotency keys"), include_str!("idempotency.rs")),
        (include_str!("../../../docs/invalidation.md"), include_str!("invalidation.rs")),
        (include_str!("../../../docs/keys.md"), include_str!("keys.rs")),
        (include_str!("../../../docs/observability.md"), metrics),
        (include_str!("../../../docs/redis.md"), include_str!("redis.rs")),
        (section(&middleware, "# Shadow mode"), include_str!("rollout.rs")),
        (section(&middleware, "# Large and streamed responses"), include_str!("streams.rs")),
    ] {
        assert_eq!(first_block(guide), recipe, "copy the recipe into the guide {:?}", guide.lines().next());
    }

    let backend = module_docs(include_str!("../../../src/backend/mod.rs"));
    let call = first_block(section(&backend, "# Custom backends")).lines().last().unwrap();
    assert!(include_str!("../../compat/frozen/backend/main.rs").lines().any(|line| line == call), "{call}");
}

/// Returns two replicas of a service whose payments take a second. `respond` receives the number of the call.
fn bank(memories: [Memory; 2], calls: &Calls, respond: fn(usize) -> Response) -> [Router; 2] {
    memories.map(|memory| {
        let calls = calls.clone();
        let pay = async move || {
            let call = calls.next();
            sleep(secs(1)).await;
            respond(call)
        };
        idempotent(Router::new().route("/payments", post(pay)), memory).0
    })
}

fn payment(user: &str) -> Request {
    let mut request = request("POST", "/payments", &[("idempotency-key", "7")], "100");
    request.extensions_mut().insert(User(user.into()));
    request
}

fn receipt(call: usize) -> Response {
    format!("payment {call}").into_response()
}

/// Fails if a retry pays again, if a user receives the receipt of another, or if a payment without a key or a user runs.
#[tokio::test(start_paused = true)]
async fn payment_runs_once_per_user_although_its_client_leaves() {
    let calls = Calls::default();
    let [first, second] = bank(backends(), &calls, receipt);
    assert!(timeout(millis(500), send(&first, payment("ann"))).await.is_err());
    assert_eq!(text(send(&second, payment("ann")).await).await, "payment 1");
    assert_eq!(text(send(&second, payment("bob")).await).await, "payment 2");

    let (mut without_key, mut without_user) = (payment("ann"), payment("ann"));
    without_key.headers_mut().clear();
    without_user.extensions_mut().clear();
    for request in [without_key, without_user] {
        assert_eq!(send(&first, request).await.status(), StatusCode::BAD_REQUEST);
    }
    assert_eq!(calls.count(), 2);
}

/// Fails if a failure that wrote nothing is replayed, so that the payment never runs.
#[tokio::test(start_paused = true)]
async fn payment_runs_again_after_a_rejection_or_a_rollback() {
    let [app, _] = bank(backends(), &Calls::default(), |call| match call {
        1 => StatusCode::TOO_MANY_REQUESTS.into_response(),
        2 => (StatusCode::GATEWAY_TIMEOUT, Extension(RolledBack)).into_response(),
        _ => receipt(call),
    });
    assert_eq!(send(&app, payment("ann")).await.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(send(&app, payment("ann")).await.status(), StatusCode::GATEWAY_TIMEOUT);
    for _ in 0..2 {
        assert_eq!(text(send(&app, payment("ann")).await).await, "payment 3");
    }
}

/// Fails if a commit whose reply was lost runs again, or if its error is stored, so that no operator can resolve it.
#[tokio::test(start_paused = true)]
async fn unconfirmed_payment_waits_for_an_operator() {
    let calls = Calls::default();
    let memories = backends();
    let (_, keys) = idempotent(Router::new().route("/payments", post(async || ())), memories[0].replica());
    let [first, second] = bank(memories, &calls, |_| StatusCode::BAD_GATEWAY.into_response());
    assert_eq!(send(&first, payment("ann")).await.status(), StatusCode::BAD_GATEWAY);
    assert!(text(send(&second, payment("ann")).await).await.contains("outcome-unknown"));

    let previous = keys.resolve("ann", "7", http::Response::new("payment 1")).await.unwrap();
    assert!(matches!(previous, KeyState::Unknown), "{previous:?}");
    let replay = send(&second, payment("ann")).await;
    assert_eq!(header(&replay, "idempotent-replayed"), Some("true"));
    assert_eq!((&*text(replay).await, calls.count()), ("payment 1", 1));
}

/// Fails if the recipe changes the error of a request that has no key, and thus no outcome to resolve.
#[tokio::test(start_paused = true)]
async fn error_without_a_key_reaches_its_client_unchanged() {
    let unavailable = async || (StatusCode::SERVICE_UNAVAILABLE, [("retry-after", "3")], "maintenance");
    let (app, _) = idempotent(Router::new().route("/payments", on_get(unavailable).delete(unavailable)), Memory::new());

    // The layer ignores the key of a read.
    for request in
        [get("/payments"), get_with("/payments", "idempotency-key", "7"), request("DELETE", "/payments", &[], ())]
    {
        let response = send(&app, request).await;
        assert_eq!((response.status(), header(&response, "retry-after")), (StatusCode::SERVICE_UNAVAILABLE, Some("3")));
        assert_eq!(text(response).await, "maintenance");
    }
}

/// Fails if the layer or its clone shares responses before the flag says so, or after the kill switch.
#[tokio::test(start_paused = true)]
async fn flag_switches_the_layer_on_and_off() {
    let (flag, watched) = watch::channel(Mode::Shadow);
    let layer = rollout::roll_out(layer().ttl(secs(60)), watched);
    let page = || on_get(async || "page");
    let app = Router::new().route("/news", page().layer(layer.clone().ttl(secs(5)))).route("/", page().layer(layer));
    let is_cached = async |uri| {
        send(&app, get(uri)).await;
        is_hit(&send(&app, get(uri)).await)
    };
    assert_eq!([is_cached("/").await, is_cached("/news").await], [false; 2]);

    for mode in [Mode::On, Mode::Off] {
        flag.send(mode).unwrap();
        yield_now().await;
        assert_eq!([is_cached("/").await, is_cached("/news").await], [mode == Mode::On; 2]);
    }
}

/// Fails if a download, a feed or a completion runs once per client, or if two prompts share a completion.
#[tokio::test(start_paused = true)]
async fn streams_run_once_for_both_replicas() {
    let calls = Calls::default();
    let [first, second] = backends().map(|memory| {
        let handler = |content_type: &'static str| {
            let calls = calls.clone();
            async move || {
                calls.next();
                ([("content-type", content_type)], slow_body(&["a", "b", "c"], BodyEnd::Complete))
            }
        };
        streams::shared(
            SingleflightLayer::new(memory, "test"),
            Router::new().route("/export", on_get(handler("text/csv"))),
            Router::new().route("/feed", on_get(handler("text/event-stream"))),
            Router::new().route("/complete", post(handler("text/event-stream"))),
        )
    });

    let requests = [first, second].into_iter().flat_map(|app| {
        let complete = |prompt: &'static str| request("POST", "/complete", &[], prompt);
        let feed = get_with("/feed", "accept", "text/event-stream");
        [get("/export"), feed, complete("tea"), complete("coffee")].map(|request| (app.clone(), request))
    });
    assert_eq!(texts(send_all(requests).await).await, ["abc"; 8]);
    assert_eq!(calls.count(), 4);
}

/// Fails if a comment of the recipe is wrong about its window.
#[tokio::test(start_paused = true)]
async fn response_is_fresh_then_stale_then_replaces_errors() {
    let respond = |_: &_, call| if call == 1 { Ok("page") } else { Err(StatusCode::BAD_GATEWAY) };
    let app = app(&caching::cache(Memory::new()), &Calls::default(), respond);
    send(&app, get("/")).await;
    assert!(is_hit(&send(&app, get("/")).await));

    sleep(secs(6)).await;
    assert!(is_stale(&timeout(millis(100), send(&app, get("/"))).await.expect("it does not wait for the refresh")));
    sleep(secs(300)).await;
    assert_eq!(text(send(&app, get("/")).await).await, "page");
}

/// Fails if a write leaves one of its pages outdated, or if the write with a rule invalidates other pages.
#[tokio::test(start_paused = true)]
async fn write_invalidates_the_targets_of_its_rule_or_all_pages() {
    let page = || on_get(async || "page").put(async || ()).delete(async || ());
    let routes = Router::new().route("/articles", page()).route("/articles/{slug}", page());
    let (app, cache) = invalidation::invalidating(routes, layer().ttl(secs(60)));
    let uri = |path| format!("http://blog.test{path}");
    let hits = async || {
        let responses =
            send_all(["/articles?limit=10", "/articles/a", "/articles/b"].map(|path| (app.clone(), get(&uri(path)))))
                .await;
        responses.iter().map(is_hit).collect::<Vec<_>>()
    };
    hits().await;

    send(&app, request("PUT", &uri("/articles/a"), &[], ())).await;
    assert_eq!(hits().await, [false, false, true]);
    send(&app, request("DELETE", &uri("/articles/a"), &[], ())).await;
    assert_eq!(hits().await, [false; 3]);
    cache.invalidate(uri("/articles/b")).await.unwrap();
    assert_eq!(hits().await, [true, true, false]);
}

/// Fails if a personal page reaches another user or a stranger, or if a token keeps a page from being a hit.
#[tokio::test(start_paused = true)]
async fn users_share_public_pages_and_keep_their_own() {
    let verify_token = |headers: &HeaderMap| {
        let (name, _) = headers.get("authorization")?.to_str().ok()?.split_once(" token ")?;
        Some(keys::User(name.into()))
    };
    let app = keys::cached(
        layer().ttl(secs(60)),
        Router::new().route("/", on_get(async || "home")),
        Router::new().route("/me", on_get(async |Extension(keys::User(name))| name)),
        verify_token,
    );

    for (uri, token, expected, is_cached) in [
        ("/", "ann token 1", "home", false),
        ("/", "bob token 1", "home", true),
        ("/me", "ann token 1", "ann", false),
        ("/me", "bob token 1", "bob", false),
        ("/me", "ann token 2", "ann", true),
    ] {
        let response = send(&app, get_with(uri, "authorization", token)).await;
        assert_eq!((is_hit(&response), &*text(response).await), (is_cached, expected), "{uri} with {token}");
    }
    for stranger in [get("/me"), get_with("/me", "authorization", "ann")] {
        assert_eq!(send(&app, stranger).await.status(), StatusCode::UNAUTHORIZED);
    }
}

/// Returns the address of a Redis that is down, and the socket that reserves its port without listening.
fn redis_that_is_down() -> (String, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    (format!("redis://{}/", socket.local_addr().unwrap()), socket)
}

/// Fails if the service needs Redis to start or to answer.
#[tokio::test(start_paused = true)]
async fn service_starts_while_redis_is_down() {
    let (url, _port) = redis_that_is_down();
    let app = app(&SingleflightLayer::new(redis::connect(&url).unwrap(), "test"), &Calls::default(), call_number);
    assert_eq!(text(send(&app, get("/")).await).await, "call 1");
}

/// Fails if the layer and the group have separate permits while Redis is down.
#[tokio::test(start_paused = true)]
async fn database_is_protected_in_a_cold_start_without_redis() {
    let (url, _port) = redis_that_is_down();
    let (pages, users) = database::protected(&url).unwrap();
    let calls = Calls::default();
    let (open, gate) = watch::channel(false);
    let query = {
        let calls = calls.clone();
        move || {
            let (calls, mut gate) = (calls.clone(), gate.clone());
            async move {
                calls.next();
                gate.wait_for(|is_open| *is_open).await.unwrap();
                Ok::<_, Infallible>("row".to_owned())
            }
        }
    };
    let app = Router::new().route("/{id}", on_get(query.clone())).layer(pages);

    for id in 0..30_u32 {
        let (users, query) = (users.clone(), query.clone());
        spawn(&app, get(&format!("/{id}")));
        tokio::spawn(async move { users.run(id, query).await });
    }
    sleep(secs(2)).await;
    assert_eq!(calls.count(), 20);

    open.send(true).unwrap();
    sleep(secs(2)).await;
    assert_eq!(calls.count(), 60);
}
