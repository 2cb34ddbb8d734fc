//! Without the mode "on", reads are as without the layer, and writes still invalidate.

use axum::{
    Router,
    extract::Request,
    response::{IntoResponse, Response},
};
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep};
use tower_singleflight::{
    BodyKey, BypassReason, ExecutionLimit, Group, HttpCaching, Identity, Mode, Outcome, SingleflightLayer, TagHeader,
    backend::Memory,
};

use super::{finding, findings, read, shadow};
use crate::{
    grpc::support as grpc,
    http::support::{
        BodyEnd, Calls, URI, app, body_error, call_number, get, is_hit, next_chunk, outcome, request, secs, send,
        send_all, slow_body, texts,
    },
};

const UNSHARED: [Mode; 2] = [Mode::Off, Mode::Shadow];

/// Answers with all that it has received.
async fn echo(request: Request) -> Response {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    sleep(secs(1)).await;
    let outcome = head.extensions.get::<Outcome>();
    let text = format!("{} {} {:?} {outcome:?} {body:?}", head.method, head.uri, head.headers);
    ([("surrogate-key", "a"), ("etag", "\"1\""), ("cache-control", "max-age=60")], text).into_response()
}

/// Fails if the layer changes a request or a response, or delays one, with each setting that does so in the mode "on".
#[tokio::test(start_paused = true)]
async fn reads_equal_those_without_the_layer() {
    let query = r#"{"query":"{a}"}"#;
    let reads: [(_, &[_], _); 11] = [
        ("GET", &[], ""),
        ("GET", &[], ""),
        ("HEAD", &[], ""),
        ("GET", &[("if-none-match", "\"1\""), ("accept-language", "de, DA;q=0.5")], ""),
        ("GET", &[("range", "bytes=0-1")], ""),
        ("GET", &[("cache-control", "only-if-cached")], ""),
        ("GET", &[("cache-control", "only-if-cached"), ("authorization", "a")], ""),
        ("GET", &[("cookie", "consent={\"a\":1,\"b\":2}"), ("accept-encoding", "br")], ""),
        ("POST", &[("content-type", "application/json"), ("accept-encoding", "br")], query),
        ("POST", &[("content-type", "application/json"), ("accept-encoding", "br")], r#"{"id":"persisted"}"#),
        ("QUERY", &[("cache-control", "only-if-cached"), ("expect", "100-continue")], query),
    ];
    let seen = async |app: &Router, (method, headers, body): (_, _, &'static str)| {
        let start = Instant::now();
        let (head, body) = send(app, request(method, URI, headers, body)).await.into_parts();
        (head.status, head.headers, body.collect().await.unwrap().to_bytes(), start.elapsed())
    };

    let bare = Router::new().fallback(echo);
    for mode in UNSHARED {
        let layer = shadow(&Memory::new())
            .mode(mode)
            .cache_status(true)
            .tag_header(TagHeader::surrogate_key())
            .http_caching(HttpCaching::new().normalize_headers(true))
            .identity(Identity::new().ignore_cookies(["consent"]));
        for app in [bare.clone().layer(layer.clone()), bare.clone().layer(layer.body_key(BodyKey::graphql()))] {
            for read in reads {
                assert_eq!(seen(&app, read).await, seen(&bare, read).await, "{mode} {read:?}");
            }
        }
    }
}

/// Fails if a body is buffered before its client receives it, or loses its error.
#[tokio::test(start_paused = true)]
async fn streamed_body_keeps_its_pace_and_its_error() {
    let memory = Memory::new();
    let app = app(&shadow(&memory), &Calls::default(), |_, _| slow_body(&["a", "b"], BodyEnd::Error));
    let start = Instant::now();
    let mut response = send(&app, get(URI)).await;
    assert_eq!((next_chunk(&mut response).await.as_str(), start.elapsed()), ("a", secs(1)));
    assert_eq!(body_error(response).await, "gone");
    assert_eq!(finding(&memory).await["executions"], serde_json::json!({ "failed": 1 }));
}

/// Fails if a replica that is on serves what another mode has left, or the other way round.
#[tokio::test(start_paused = true)]
async fn modes_share_nothing_with_each_other() {
    for mode in UNSHARED {
        let (memory, calls) = (Memory::new(), Calls::default());
        let unshared = app(&shadow(&memory).mode(mode), &calls, call_number);
        let on = app(&shadow(&memory.replica()).mode(Mode::On), &calls, call_number);

        let responses = send_all((0..3).map(|_| (unshared.clone(), get(URI)))).await;
        let reason = if mode == Mode::Off { BypassReason::Off } else { BypassReason::Shadow };
        assert!(responses.iter().all(|response| outcome(response) == Outcome::Bypassed(reason)));
        assert_eq!(texts(responses).await, ["call 1", "call 2", "call 3"]);
        assert_eq!(read(&on, get(URI)).await, "call 4");
        assert_eq!(read(&unshared, get(URI)).await, "call 5");
        assert_eq!(read(&on, get(URI)).await, "call 4");
        assert_eq!(findings(&memory).await.is_empty(), mode == Mode::Off);
    }
}

/// Fails if a write leaves the response of a replica that is on, or stores its own.
#[tokio::test(start_paused = true)]
async fn writes_invalidate_in_every_mode() {
    for mode in UNSHARED {
        let (memory, calls) = (Memory::new(), Calls::default());
        let layer = |memory| shadow(memory).http_caching(HttpCaching::new().cache_post(true));
        let respond = |_: &Request, call| {
            ([("cache-control", "max-age=60"), ("content-location", "/report")], format!("call {call}"))
        };
        let unshared = app(&layer(&memory).mode(mode), &calls, respond);
        let on = app(&layer(&memory.replica()).mode(Mode::On), &calls, respond);

        assert_eq!(read(&on, get(URI)).await, "call 1");
        assert_eq!(read(&unshared, request("POST", URI, &[], "")).await, "call 2");
        assert_eq!(read(&on, get(URI)).await, "call 3");
    }
}

/// Fails if a query evicts the responses of replicas that are on, or if a mutation does not.
#[tokio::test(start_paused = true)]
async fn content_tells_writes_from_reads_in_every_mode() {
    for mode in UNSHARED {
        let memory = Memory::new();
        let [unshared, on] = [(memory.replica(), mode), (memory, Mode::On)].map(|(memory, mode)| {
            Router::new().fallback(async || "{}").layer(shadow(&memory).mode(mode).body_key(BodyKey::graphql()))
        });
        let post = |body: &'static str| request("POST", URI, &[("content-type", "application/json")], body);
        let query = || post(r#"{"query":"{a}"}"#);

        read(&on, query()).await;
        read(&unshared, query()).await;
        assert!(is_hit(&send(&on, query()).await), "{mode}");
        read(&unshared, post(r#"{"query":"mutation{a}"}"#)).await;
        assert_eq!(outcome(&send(&on, query()).await), Outcome::Led, "{mode}");
    }
}

/// Fails if a switch misses a running service or a clone, or reaches a route with its own mode.
#[tokio::test(start_paused = true)]
async fn handle_switches_a_running_service() {
    let layer = SingleflightLayer::new(Memory::new(), "shop").mode(Mode::Off);
    let (handle, calls) = (layer.handle(), Calls::default());
    let clone = app(&layer.clone().ttl(secs(60)), &calls, call_number);
    let own = app(&layer.mode(Mode::Off), &calls, call_number);

    for (mode, expected) in
        [(Mode::Shadow, "bypassed: shadow"), (Mode::On, "led"), (Mode::On, "hit"), (Mode::Off, "bypassed: off")]
    {
        handle.set_mode(mode);
        assert_eq!(handle.current_mode(), mode);
        assert_eq!(outcome(&send(&clone, get(URI)).await).to_string(), expected);
        assert_eq!(outcome(&send(&own, get(URI)).await), Outcome::Bypassed(BypassReason::Off));
    }
}

/// Fails if an outer layer overrules the mode of a route, or reports a route that it would leave to the inner one.
#[tokio::test(start_paused = true)]
async fn inner_layer_decides_the_mode() {
    for (outer, inner, executions) in [(Mode::On, Mode::Shadow, 3), (Mode::Shadow, Mode::On, 1)] {
        let (memory, calls) = (Memory::new(), Calls::default());
        let app = app(&shadow(&memory).mode(inner), &calls, |_, _| "page").layer(shadow(&memory).mode(outer));
        for _ in 0..3 {
            read(&app, get(URI)).await;
        }
        assert_eq!(calls.count(), executions);
        assert_eq!(findings(&memory).await.len(), usize::from(inner == Mode::Shadow));
    }
}

/// Fails if the handler of a call loses its timeout, or if the reply is not compared with its trailers.
#[tokio::test(start_paused = true)]
async fn grpc_call_is_untouched_and_observed() {
    let (memory, calls) = (Memory::new(), Calls::default());
    let layer = grpc::layer(&memory).ttl(secs(60)).mode(Mode::Shadow);
    let server = grpc::server(&layer, &calls, |headers, message, call| {
        assert_eq!((headers["grpc-timeout"].to_str().unwrap(), message), ("9S", grpc::message("ada")));
        if call < 3 { grpc::ok("hello") } else { grpc::response(&grpc::METADATA, "", &[("grpc-status", "5")]) }
    });
    for _ in 0..3 {
        grpc::received(grpc::send(&server, grpc::with_timeout("9S")).await).await;
    }

    let row = finding(&memory).await;
    assert_eq!((calls.count(), &row["route"]), (3, &"/hello.Greeter/SayHello".into()));
    assert_eq!((&row["executions"]["miss"], &row["comparisons"], &row["over_time"]), (&1.into(), &2.into(), &1.into()));
    assert_eq!(row["result"]["grpc-status"], 1);
}

/// Fails if a request or a fingerprint queues for a permit, or takes one from a route that is on.
#[tokio::test(start_paused = true)]
async fn no_permit_is_taken() {
    for mode in UNSHARED {
        let (memory, calls) = (Memory::new(), Calls::default());
        let layer = shadow(&memory).max_executions(ExecutionLimit::named("database", 1));
        let [unshared, on] = [mode, Mode::On].map(|mode| app(&layer.clone().mode(mode), &calls, call_number));
        let group = Group::new(memory, "users").max_executions(ExecutionLimit::named("database", 1)).mode(mode);
        let load = |ids: Vec<u8>| async move {
            sleep(secs(1)).await;
            Ok::<_, ()>(ids.into_iter().map(|id| (id, id)))
        };

        let start = Instant::now();
        let requests = (0..5).map(|page| (unshared.clone(), get(&format!("/{page}")))).chain([(on, get(URI))]);
        let (responses, one, many) = tokio::join!(
            async { texts(send_all(requests).await).await },
            group.run(1, move || async move { load(vec![1]).await.map(|_| 1) }),
            group.run_many([2, 3], load),
        );
        assert_eq!((responses.len(), one, many.unwrap().len(), start.elapsed()), (6, Ok(1), 2, secs(1)), "{mode}");
    }
}
