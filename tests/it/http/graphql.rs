//! GraphQL, whose responses report failures with the status 200, and whose reads and writes share one URI.
//!
//! The response bodies are those of async-graphql 7 and Apollo Server.

use std::sync::{Arc, Mutex};

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
    routing::any,
};
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep};
use tower_http::compression::{CompressionLayer, predicate::SizeAbove};
use tower_singleflight::{BodyKey, BypassReason, HttpCaching, Invalidation, Outcome, SingleflightLayer};

use crate::http::support::{
    BodyEnd, Calls, get, header, is_hit, is_stale, layer, outcome, request, secs, send, send_all, slow_body, text,
    texts,
};

const URI: &str = "http://a.test/graphql";
const QUERY: &str = r#"{"query":"{ hats }"}"#;
const BATCH: &str = r#"[{"query":"{ hats }"},{"query":"{ shoes }"}]"#;
const MUTATION: &str = r#"{"query":"mutation { buy }"}"#;

const DATA: &str = r#"{"data":{"hats":3,"errors":["a field may have this name"]}}"#;
const DOWN: &str =
    r#"{"data":null,"errors":[{"message":"database is down","locations":[{"line":1,"column":3}],"path":["hats"]}]}"#;
const PARTIAL: &str = r#"{"data":{"hats":null},"errors":[{"message":"database is down","path":["hats"]}]}"#;
const SYNTAX: &str = r#"{"data":null,"errors":[{"message":" --> 1:7","locations":[{"line":1,"column":7}]}]}"#;
const NOT_FOUND: &str = r#"{"errors":[{"message":"PersistedQueryNotFound"}]}"#;

type Reply = Box<dyn Fn() -> Response + Send>;

/// A server that compresses if the client asks for it, behind the layer. It answers after a second.
struct Server {
    app: Router,
    calls: Calls,
    reply: Arc<Mutex<Reply>>,
}

impl Server {
    fn new(layer: SingleflightLayer) -> Self {
        let calls = Calls::default();
        let reply = Arc::new(Mutex::<Reply>::new(Box::new(|| DATA.into_response())));
        let state = (calls.clone(), Arc::clone(&reply));
        let handler = any(async move || {
            state.0.next();
            sleep(secs(1)).await;
            state.1.lock().unwrap()()
        });
        let compression = CompressionLayer::new().compress_when(SizeAbove::new(0));
        let app = Router::new().route("/graphql", handler).layer(compression).layer(layer.body_key(BodyKey::graphql()));
        Self { app, calls, reply }
    }

    fn reply<R: IntoResponse>(&self, reply: impl Fn() -> R + Send + 'static) {
        *self.reply.lock().unwrap() = Box::new(move || reply().into_response());
    }

    /// Returns the response after its body has ended.
    async fn send(&self, request: Request) -> Response {
        let (head, body) = send(&self.app, request).await.into_parts();
        Response::from_parts(head, body.collect().await.unwrap().to_bytes().into())
    }
}

fn post(content: impl Into<Body>) -> Request {
    request("POST", URI, &[], content)
}

fn queries() -> [fn() -> Request; 4] {
    [
        || post(QUERY),
        || post(BATCH),
        || get("http://a.test/graphql?extensions=%7B%22persistedQuery%22%3A%7B%7D%7D"),
        || request("POST", URI, &[("accept-encoding", "br, gzip")], QUERY),
    ]
}

/// Fails if a response with errors is cached, or if one without errors is not.
#[tokio::test(start_paused = true)]
async fn response_with_errors_is_not_cached() {
    for query in queries() {
        for failure in [DOWN, PARTIAL, NOT_FOUND, &format!("[{DATA},{DOWN}]"), &format!("\u{feff}{DOWN}")] {
            let server = Server::new(layer().ttl(secs(60)));
            let body = failure.to_owned();
            server.reply(move || body.clone());
            server.send(query()).await;
            server.reply(|| r#"{"data":{"hats":3},"errors":[]}"#);
            assert_eq!(outcome(&server.send(query()).await), Outcome::Led, "{failure} for {:?}", query());
            let hit = server.send(query()).await;
            assert!(is_hit(&hit));
            assert_eq!(header(&hit, "content-encoding").is_some(), query().headers().contains_key("accept-encoding"));
        }
    }
}

/// Fails if errors reach a client or replace the cached data, whatever their headers are and however slowly they arrive.
#[tokio::test(start_paused = true)]
async fn stale_data_replaces_a_response_with_errors() {
    let failures: [fn() -> Response; 3] = [
        || DOWN.into_response(),
        || ([("cache-control", "no-store")], PARTIAL).into_response(),
        // The compression layer polls a body again after its end.
        || Body::new(slow_body(&[r#"{"data":null,"#, r#""errors":[{}]}"#], BodyEnd::Complete).fuse()).into_response(),
    ];
    let bytes = async |response: Response| response.into_body().collect().await.unwrap().to_bytes();
    for query in queries() {
        for failure in failures {
            for layer in [layer(), layer().stale_while_revalidate(secs(600)), layer().http_caching(HttpCaching::new())]
            {
                let server = Server::new(layer.ttl(secs(5)).stale_if_error(secs(600)));
                let data = bytes(server.send(query()).await).await;
                server.reply(failure);
                for _ in 0..4 {
                    sleep(secs(20)).await;
                    let response = server.send(query()).await;
                    assert!(is_stale(&response), "{}", outcome(&response));
                    assert_eq!(bytes(response).await, data);
                }
            }
        }
    }
}

/// Fails if waiting requests receive the errors of the leader, also while a slow body is streamed.
#[tokio::test(start_paused = true)]
async fn waiting_requests_retry_after_a_response_with_errors() {
    let server = Server::new(layer());
    let calls = server.calls.clone();
    server.reply(move || slow_body(if calls.count() == 1 { &[DOWN, " "] } else { &[DATA] }, BodyEnd::Complete));
    let bodies = texts(send_all((0..10).map(|_| (server.app.clone(), post(QUERY)))).await).await;
    assert_eq!((bodies.iter().filter(|body| *body == DATA).count(), server.calls.count()), (9, 2));
}

/// Fails if the errors of a deferred fragment are missed, or if its first part waits for the last one.
#[tokio::test(start_paused = true)]
async fn deferred_response_is_streamed_and_checked() {
    const FIRST: &str = "---\r\n\r\n{\"data\":{},\"hasNext\":true}\r\n---\r\n\r\n";
    for (last, is_cached) in
        [(r#"{"incremental":[{"errors":[{}]}]}"#, false), (r#"{"incremental":[{"data":{}}]}"#, true)]
    {
        let server = Server::new(layer().ttl(secs(60)));
        server.reply(move || {
            ([("content-type", "multipart/mixed; boundary=-")], slow_body(&[FIRST, last], BodyEnd::Complete))
        });
        let start = Instant::now();
        let response = send(&server.app, post(QUERY)).await;
        assert_eq!(start.elapsed(), secs(1));
        text(response).await;
        assert_eq!(server.send(post(QUERY)).await.status(), 200);
        assert_eq!(server.calls.count() == 1, is_cached);
    }
}

/// Fails if a body is cached that the layer could not check for errors.
#[tokio::test(start_paused = true)]
async fn response_that_cannot_be_decoded_is_not_cached() {
    for coding in ["br", "gzip"] {
        let server = Server::new(layer().ttl(secs(60)));
        server.reply(move || ([("content-encoding", coding)], "unreadable"));
        for _ in 0..2 {
            let response = server.send(post(QUERY)).await;
            assert_eq!((outcome(&response), &*text(response).await), (Outcome::Led, "unreadable"));
        }
    }
}

/// Fails if the closure does not see the head and the decoded body, or if a second closure replaces the first.
#[tokio::test(start_paused = true)]
async fn application_judges_a_response_by_its_body() {
    let layer = layer().ttl(secs(5)).stale_if_error(secs(60));
    let layer =
        layer.failure_if(|_, body| body == b"busy").failure_if(|head, _| head.headers.contains_key("x-degraded"));
    let calls = Calls::default();
    let handler = any(async move || match calls.next() {
        1 | 4 => "busy".into_response(),
        2 => ([("x-degraded", "1")], "half").into_response(),
        _ => "page".into_response(),
    });
    let app =
        Router::new().fallback(handler).layer(CompressionLayer::new().compress_when(SizeAbove::new(0))).layer(layer);
    let page = async || send(&app, request("GET", URI, &[("accept-encoding", "gzip")], Body::empty())).await;

    for _ in 0..3 {
        assert_eq!(outcome(&page().await), Outcome::Led);
    }
    assert!(is_hit(&page().await));
    sleep(secs(6)).await;
    assert!(is_stale(&page().await));
}

/// Fails if such a query is a write, or if it shares the response of a request in another form.
#[tokio::test(start_paused = true)]
async fn batch_and_query_with_bom_are_cached() {
    let server = Server::new(layer().ttl(secs(60)));
    let reads = [QUERY, BATCH, &format!("[{QUERY}]"), &format!("\u{feff}{QUERY}"), r#"{"query":"\ufeff{ hats }"}"#];
    for is_cached in [false, true] {
        for content in reads {
            assert_eq!(is_hit(&server.send(post(content.to_owned())).await), is_cached, "{content}");
        }
    }
}

/// Fails if a request that the server has rejected empties the cache, or if one that may have written does not.
#[tokio::test(start_paused = true)]
async fn unclassified_request_invalidates_unless_it_was_rejected() {
    let unclassified: [fn() -> Request; 5] = [
        || post(r#"{"query":"{ hats"}"#),
        || post(r#"{"extensions":{"persistedQuery":{"version":1,"sha256Hash":"7"}}}"#),
        || request("POST", URI, &[("content-encoding", "gzip")], &b"\x1f\x8b"[..]),
        || request("POST", URI, &[("accept-encoding", "gzip")], "{"),
        || post(" ".repeat(100_000)),
    ];
    let rejected = [SYNTAX, NOT_FOUND, &format!("[{SYNTAX},{NOT_FOUND}]")].map(|body| (body.to_owned(), false));
    // A mutation whose last field fails has `"data": null` too.
    let executed = [DATA, DOWN, &format!("[{SYNTAX},{DATA}]"), "{}", "saved"].map(|body| (body.to_owned(), true));
    for request in unclassified {
        for (body, invalidates) in rejected.iter().chain(&executed) {
            let server = Server::new(layer().ttl(secs(60)));
            server.send(post(QUERY)).await;
            let reply = body.clone();
            server.reply(move || reply.clone());
            let response = server.send(request()).await;
            if header(&response, "content-encoding").is_none() {
                assert_eq!(text(response).await, *body);
            }
            assert_eq!(!is_hit(&server.send(post(QUERY)).await), *invalidates, "{body} for {:?}", request());
        }
    }
}

/// Fails if a mutation hides in a batch or behind a BOM, or if its errors prevent the invalidation.
#[tokio::test(start_paused = true)]
async fn mutation_invalidates_whatever_its_response() {
    for content in [MUTATION, &format!("[{QUERY},{MUTATION}]"), &format!("\u{feff}{MUTATION}")] {
        let server = Server::new(layer().ttl(secs(60)));
        server.send(post(QUERY)).await;
        server.reply(|| r#"{"data":null,"errors":[{"message":"timeout"}]}"#);
        server.send(post(content.to_owned())).await;
        assert!(!is_hit(&server.send(post(QUERY)).await), "{content}");
    }
}

/// Fails if each subscriber empties the cache.
#[tokio::test(start_paused = true)]
async fn subscription_bypasses_and_invalidates_nothing() {
    let server = Server::new(layer().ttl(secs(60)));
    server.send(post(QUERY)).await;
    let subscribed = server.send(post(r#"{"query":"subscription { hats }"}"#)).await;
    assert_eq!(outcome(&subscribed), Outcome::Bypassed(BypassReason::Content));
    assert!(is_hit(&server.send(post(QUERY)).await));
}

/// The recipe in `docs/keys.md`.
#[tokio::test(start_paused = true)]
async fn tags_narrow_what_a_mutation_evicts() {
    let layer = layer().ttl(secs(60)).invalidation(Invalidation::none());
    let server = Server::new(layer.clone());
    let shoes = r#"{"query":"{ shoes }"}"#;
    for (query, tag) in [(QUERY, r#""hats""#), (shoes, r#""shoes""#)] {
        server.reply(move || ([("cache-groups", tag)], DATA));
        server.send(post(query)).await;
    }

    server.send(post(MUTATION)).await;
    layer.handle().purge_tag("hats").await.unwrap();
    assert!(is_hit(&server.send(post(shoes)).await));
    assert!(!is_hit(&server.send(post(QUERY)).await));
}
