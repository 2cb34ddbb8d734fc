//! `POST` and `QUERY` requests that only read, with their content as part of the key.

use std::{
    io,
    sync::{Arc, Mutex},
};

use axum::{Router, body::Body, extract::Request, response::IntoResponse, routing::any};
use http::{HeaderMap, StatusCode, request::Parts};
use http_body_util::{BodyExt, Full};
use tokio::time::{Instant, sleep};
use tower_singleflight::{
    BodyKey, BypassReason, HttpCaching, Identity, Outcome, SingleflightLayer, backend::Memory, middleware::HttpWithBody,
};

use crate::http::support::{
    self, BodyEnd, Calls, count_joined, count_led, get, is_hit, outcome, secs, send, send_all, slow_body, text, texts,
};

const URI: &str = "http://a.test/search";

/// Returns an app that responds after a second with the number of the call, the method, the content and the number of
/// trailers. The response to content with `public` has `max-age`.
fn app(layer: SingleflightLayer<HttpWithBody>, calls: &Calls) -> Router {
    let calls = calls.clone();
    let handler = any(async move |head: Parts, body: Body| {
        let call = calls.next();
        let body = body.collect().await;
        sleep(secs(1)).await;
        let Ok(body) = body else { return (StatusCode::BAD_REQUEST, format!("call {call}: broken")).into_response() };
        let trailers = body.trailers().map_or(0, HeaderMap::len);
        let content = String::from_utf8(body.to_bytes().into()).unwrap();
        let cache_control = if content.contains("public") { "max-age=5" } else { "" };
        let headers = [("cache-control", cache_control), ("etag", "\"x\"")];
        let condition = if head.headers.contains_key("if-none-match") { " conditional" } else { "" };
        (headers, format!("call {call}: {} {content} {trailers}{condition}", head.method)).into_response()
    });
    Router::new().route("/search", handler).layer(layer)
}

fn layer(memory: &Memory) -> SingleflightLayer<HttpWithBody> {
    SingleflightLayer::new(memory.clone(), "test").ttl(secs(60)).body_key(body_key())
}

/// Returns a body key for which content that starts with `set` is a change.
fn body_key() -> BodyKey {
    BodyKey::by(|_, content| if content.starts_with(b"set") { None } else { Some(content.to_vec()) })
}

fn limited_layer(max_body: usize) -> SingleflightLayer<HttpWithBody> {
    SingleflightLayer::new(Memory::new(), "test").ttl(secs(60)).body_key(body_key().max_body(max_body))
}

fn fleet(calls: &Calls) -> [Router; 2] {
    let memory = Memory::new();
    [memory.replica(), memory].map(|memory| app(layer(&memory), calls))
}

fn request(method: &str, content: impl Into<Body>, headers: &[(&str, &str)]) -> Request {
    support::request(method, URI, headers, content)
}

fn post(content: &'static str) -> Request {
    request("POST", content, &[])
}

/// Fails if the content is not part of the key, on one replica or across two.
#[tokio::test(start_paused = true)]
async fn requests_with_equal_content_share_a_response() {
    let calls = Calls::default();
    let fleet = fleet(&calls);
    let burst = (0..10).map(|number| (fleet[number % 2].clone(), post("red")));
    let responses = send_all(burst.chain([(fleet[0].clone(), post("blue")), (fleet[1].clone(), post(""))])).await;
    assert_eq!((calls.count(), count_led(&responses)), (3, 3));
    assert_eq!(count_joined(&responses), 9);
    let texts = texts(responses).await;
    let contents: Vec<_> = texts.iter().map(|text| text.split_once(": ").unwrap().1).collect();
    assert_eq!(contents[..10], ["POST red 0"; 10]);
    assert_eq!(contents[10..], ["POST blue 0", "POST  0"]);
    assert!(is_hit(&send(&fleet[1], post("blue")).await));
}

/// Fails if the method or one of these headers is not part of the key: they change the meaning of the content.
#[tokio::test(start_paused = true)]
async fn method_and_content_headers_are_part_of_the_key() {
    let calls = Calls::default();
    let [here, there] = fleet(&calls);
    let requests: [(&str, &[(&str, &str)]); 8] = [
        ("POST", &[]),
        ("QUERY", &[]),
        ("POST", &[("content-type", "")]),
        ("POST", &[("content-type", "text/plain")]),
        ("POST", &[("content-type", "text/plain"), ("content-type", "text/html")]),
        ("POST", &[("content-encoding", "text/plain")]),
        ("POST", &[("content-encoding", "gzip")]),
        ("POST", &[("content-language", "gzip")]),
    ];
    for (method, headers) in requests {
        assert_eq!(outcome(&send(&here, request(method, "x", headers)).await), Outcome::Led, "{method} {headers:?}");
        assert!(is_hit(&send(&there, request(method, "x", headers)).await), "{method} {headers:?}");
    }
    assert_eq!(outcome(&send(&here, get(URI)).await), Outcome::Led);
    assert_eq!(calls.count(), requests.len() + 1);
}

/// Fails if the handler loses content that was read for the key, or receives it in another order.
#[tokio::test(start_paused = true)]
async fn handler_receives_the_full_content() {
    let calls = Calls::default();
    let limited = |max_body| app(limited_layer(max_body), &calls);
    let request = || request("POST", slow_body(&["ab", "cd", "ef"], BodyEnd::Complete), &[]);
    let sufficient = limited(6);
    let responses = send_all([(sufficient.clone(), request()), (sufficient, request())]).await;
    assert_eq!((count_led(&responses), calls.count()), (1, 1));
    assert_eq!(texts(responses).await, ["call 1: POST abcdef 0"; 2]);
    for max_body in [5, 4, 3, 1] {
        let start = Instant::now();
        let response = send(&limited(max_body), request()).await;
        // The content takes 3 s, and the handler one more.
        assert_eq!(start.elapsed(), secs(4));
        assert_eq!(outcome(&response), Outcome::Bypassed(BypassReason::Method), "{max_body}");
        assert!(text(response).await.ends_with(": POST abcdef 0"));
    }
}

/// Fails if the layer continues to read for the key above its limits of size and time.
#[tokio::test(start_paused = true)]
async fn long_or_slow_content_is_streamed_to_the_handler() {
    let handler = any(async |body: Body| {
        let mut body = body;
        body.frame().await.unwrap().unwrap().into_data().unwrap()
    });
    let app = |layer: SingleflightLayer<HttpWithBody>| Router::new().route("/search", handler.clone()).layer(layer);
    for (chunks, content_length, received, after) in [
        (&["abc", "def"][..], None, "abc", 0),
        (&["ab", "cd", "ef"], None, "abcd", 1),
        (&["ab", "c"], Some("4"), "ab", 0),
        (&["a"], None, "a", 5),
    ] {
        let start = Instant::now();
        let headers: Vec<_> = content_length.iter().map(|length| ("content-length", *length)).collect();
        let app = app(limited_layer(2));
        let response = send(&app, request("QUERY", slow_body(chunks, BodyEnd::Stall), &headers)).await;
        assert_eq!((text(response).await.as_str(), start.elapsed()), (received, secs(after)));
    }
}

#[tokio::test(start_paused = true)]
async fn requests_with_trailers_or_broken_content_bypass() {
    let trailers = HeaderMap::from_iter([("x-sum".parse().unwrap(), "7".parse().unwrap())]);
    let with_trailers = || {
        let trailers = trailers.clone();
        Body::new(Full::from("ab").with_trailers(async move { Some(Ok(trailers)) }))
    };
    let calls = Calls::default();
    let fleet = fleet(&calls);
    let complete = send_all(fleet.iter().map(|app| (app.clone(), request("POST", with_trailers(), &[])))).await;
    let broken = || request("POST", slow_body(&["ab"], BodyEnd::Error), &[]);
    let broken = send_all(fleet.iter().map(|app| (app.clone(), broken()))).await;
    assert_eq!(calls.count(), 4);
    for response in complete {
        assert!(text(response).await.ends_with(": POST ab 1"));
    }
    for response in broken {
        assert_eq!(outcome(&response), Outcome::Bypassed(BypassReason::Method));
        assert!(text(response).await.ends_with(": broken"));
    }
}

/// Returns the calls that produced the current responses to a `GET` and to a `POST` that reads.
async fn current_calls(app: &Router) -> [String; 2] {
    let mut calls = Vec::new();
    for request in [get(URI), post("red")] {
        calls.push(text(send(app, request).await).await.split_once(':').unwrap().0.to_owned());
    }
    calls.try_into().unwrap()
}

/// Fails if a read invalidates cached responses, if a change does not, or if only those to `GET` are invalidated.
#[tokio::test(start_paused = true)]
async fn changes_invalidate_responses_and_reads_do_not() {
    let calls = Calls::default();
    let [here, there] = fleet(&calls);
    let before = current_calls(&here).await;
    let reads: [&[(&str, &str)]; 6] = [
        &[],
        &[("authorization", "Bearer x")],
        &[("cookie", "a=b")],
        &[("if-none-match", "\"x\"")],
        &[("range", "bytes=0-1")],
        &[("cache-control", "no-store")],
    ];
    for headers in reads {
        assert!(text(send(&there, request("POST", "green", headers)).await).await.contains("green"));
    }
    assert_eq!(text(send(&here, request("QUERY", "set", &[])).await).await, "call 9: QUERY set 0");
    assert_eq!(current_calls(&there).await, before);

    let mut count = calls.count();
    for change in [
        post("set"),
        post("set public"),
        request("PUT", "green", &[]),
        request("DELETE", "", &[]),
        request("POST", "green", &[("expect", "100-continue")]),
        request("POST", slow_body(&["green"], BodyEnd::Error), &[]),
        request("POST", "green", &[("content-length", "65537")]),
    ] {
        let status = send(&here, change).await.status();
        let after = current_calls(&there).await;
        count += 1;
        if status == 200 {
            assert_eq!(after, [format!("call {}", count + 1), format!("call {}", count + 2)]);
            count += 2;
        }
    }
}

/// Fails if a header makes a `GET` bypass, but not a `POST`.
#[tokio::test(start_paused = true)]
async fn read_with_content_bypasses_for_the_same_headers_as_get() {
    let calls = Calls::default();
    let [here, there] = fleet(&calls);
    send(&here, post("red")).await;
    for (name, value, reason) in [
        ("authorization", "Bearer x", BypassReason::Identity),
        ("cookie", "a=b", BypassReason::Identity),
        ("cache-control", "no-store", BypassReason::NoStore),
        ("upgrade", "websocket", BypassReason::Upgrade),
        ("accept", "text/event-stream", BypassReason::EventStream),
        ("if-match", "*", BypassReason::Conditional),
        ("if-none-match", "\"x\"", BypassReason::Conditional),
        ("if-modified-since", "Sun, 06 Nov 1994 08:49:37 GMT", BypassReason::Conditional),
        ("range", "bytes=0-1", BypassReason::Range),
        ("host", "b.test", BypassReason::NoKey),
    ] {
        for method in ["POST", "QUERY"] {
            let response = send(&there, request(method, "red", &[(name, value)])).await;
            assert_eq!(outcome(&response), Outcome::Bypassed(reason), "{method} {name}");
            assert_eq!(response.status(), 200);
        }
    }
}

/// Fails if a `POST` whose method may be replaced by a header counts as a read.
#[tokio::test(start_paused = true)]
async fn post_with_an_override_header_is_a_change() {
    let headers = [("x-http-method-override", "DELETE"), ("x-http-method", "PUT"), ("x-original-url", "/admin")];
    for header in headers {
        let [here, there] = fleet(&Calls::default());
        assert_eq!(current_calls(&here).await, ["call 1", "call 2"]);
        let query = send(&there, request("QUERY", "red", &[header])).await;
        assert_eq!(outcome(&query), Outcome::Bypassed(BypassReason::Override), "{header:?}");
        assert_eq!(current_calls(&there).await, ["call 1", "call 2"]);
        let post = send(&here, request("POST", "red", &[header])).await;
        assert_eq!(outcome(&post), Outcome::Bypassed(BypassReason::Method), "{header:?}");
        assert_eq!(current_calls(&there).await, ["call 5", "call 6"]);
    }
}

/// Fails if the partition is not part of the key, or if a request without a partition receives a response of one.
#[tokio::test(start_paused = true)]
async fn partitions_do_not_share_responses_to_equal_content() {
    let by_user = Identity::new().partition_by(|head| head.headers.get("authorization").cloned());
    let calls = Calls::default();
    let app = app(layer(&Memory::new()).identity(by_user), &calls);
    for (user, call) in [(None, 1), (Some("ada"), 2), (Some("bob"), 3), (Some("ada"), 2), (None, 1)] {
        let headers: Vec<_> = user.iter().map(|user| ("authorization", *user)).collect();
        let response = send(&app, request("POST", "red", &headers)).await;
        assert_eq!(text(response).await, format!("call {call}: POST red 0"));
    }
}

/// Fails if two methods share a response, or if `Vary` is ignored for `POST` and `QUERY`.
#[tokio::test(start_paused = true)]
async fn methods_and_variants_do_not_share_responses() {
    let calls = Calls::default();
    let handler = any(async move |head: Parts| {
        let language = head.headers["accept-language"].to_str().unwrap().to_owned();
        ([("vary", "accept-language")], format!("{} {language} {}", head.method, calls.next()))
    });
    let app = Router::new().route("/search", handler).layer(layer(&Memory::new()));
    let requests = ["GET", "POST", "QUERY"].map(|method| ["en", "de"].map(|language| (method, language)));
    for _ in 0..2 {
        for (number, (method, language)) in requests.into_iter().flatten().enumerate() {
            let response = send(&app, request(method, Body::empty(), &[("accept-language", language)])).await;
            assert_eq!(text(response).await, format!("{method} {language} {}", number + 1));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_if_cached_never_calls_the_handler() {
    let calls = Calls::default();
    let [here, there] = fleet(&calls);
    let only_if_cached = || request("POST", "red", &[("cache-control", "only-if-cached")]);
    assert_eq!(send(&here, only_if_cached()).await.status(), StatusCode::GATEWAY_TIMEOUT);
    send(&there, post("red")).await;
    let cached = send(&here, only_if_cached()).await;
    assert!(is_hit(&cached));
    assert_eq!((text(cached).await, calls.count()), ("call 1: POST red 0".into(), 1));

    // These requests have no key, so that no response is cached for them.
    let short = app(limited_layer(4), &calls);
    let contents: [(&Router, Body); 3] =
        [(&here, "set".into()), (&short, slow_body(&["gre", "en"], BodyEnd::Complete)), (&short, "green".into())];
    for (number, (app, content)) in contents.into_iter().enumerate() {
        let response = send(app, request("QUERY", content, &[("cache-control", "only-if-cached")])).await;
        assert_eq!((response.status(), calls.count()), (StatusCode::GATEWAY_TIMEOUT, 1), "{number}");
    }
}

/// Fails if `max-age` of the response is ignored, or if an expired response to a `POST` is revalidated.
#[tokio::test(start_paused = true)]
async fn response_to_a_post_is_cached_for_its_max_age() {
    let calls = Calls::default();
    let layer =
        SingleflightLayer::new(Memory::new(), "test").http_caching(HttpCaching::new()).body_key(BodyKey::digest());
    let app = app(layer, &calls);
    for (content, wait, call) in
        [("public", 1, 1), ("public", 5, 1), ("public", 0, 2), ("other", 0, 3), ("other", 0, 4)]
    {
        assert_eq!(text(send(&app, post(content)).await).await, format!("call {call}: POST {content} 0"));
        sleep(secs(wait)).await;
    }
}

/// Fails if `body_key` discards settings for `GET`.
#[tokio::test(start_paused = true)]
async fn get_requests_are_coalesced_with_a_body_key() {
    let calls = Calls::default();
    let fleet = fleet(&calls);
    let responses = send_all((0..10).map(|number| (fleet[number % 2].clone(), get(URI)))).await;
    assert_eq!((calls.count(), count_led(&responses)), (1, 1));
    assert!(is_hit(&send(&fleet[0], get(URI)).await));
    let with_content = request("GET", "x", &[]);
    assert_eq!(outcome(&send(&fleet[0], with_content).await), Outcome::Bypassed(BypassReason::Content));
}

/// Collects the log of a test.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Fails if a search for hats returns shoes, if it invalidates other searches, or if the misspelt pointer is not logged once.
#[tokio::test(start_paused = true)]
async fn json_content_bypasses_if_no_pointer_matches() {
    let log = Log::default();
    let writer = log.clone();
    let _subscriber =
        tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(move || writer.clone()).finish());
    let layer = SingleflightLayer::new(Memory::new(), "misspelt").ttl(secs(60));
    let app = app(layer.body_key(BodyKey::json(["/search_text", "/page"])), &Calls::default());

    send(&app, post(r#"{"search_text":"socks"}"#)).await;
    for content in [r#"{"searchText":"shoes"}"#, r#"{"searchText":"hats"}"#, "[]"] {
        let response = send(&app, post(content)).await;
        assert_eq!(outcome(&response), Outcome::Bypassed(BypassReason::Content));
        assert!(text(response).await.contains(content));
    }
    assert!(is_hit(&send(&app, post(r#"{"search_text":"socks"}"#)).await));

    let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    assert_eq!(log.lines().filter(|line| line.contains("WARN") && line.contains("/search_text")).count(), 1, "{log}");
}

/// Fails if mutations are coalesced, or if they do not invalidate the responses to queries.
#[tokio::test(start_paused = true)]
async fn graphql_queries_are_cached_until_a_mutation() {
    let calls = Calls::default();
    let memory = Memory::new();
    let [here, there] = [memory.replica(), memory]
        .map(|memory| app(SingleflightLayer::new(memory, "test").ttl(secs(60)).body_key(BodyKey::graphql()), &calls));
    let query = r#"{"query":"query Q($id: Int) { item(id: $id) { name } }","variables":{"id":7,"of":"x"}}"#;
    let same = r#"{"variables":{"of":"x","id":7},"query":"query Q($id: Int) { item(id: $id) { name } }"}"#;
    let other = r#"{"query":"query Q($id: Int) { item(id: $id) { name } }","variables":{"id":8,"of":"x"}}"#;
    let burst = [query, same, other].map(|content| [(here.clone(), post(content)), (there.clone(), post(content))]);
    assert_eq!((count_led(&send_all(burst.into_iter().flatten()).await), calls.count()), (2, 2));

    let mutation = r#"{"query":"mutation { rename(id: 7) { name } }"}"#;
    let mutations = send_all([(here.clone(), post(mutation)), (there.clone(), post(mutation))]).await;
    assert!(mutations.iter().all(|response| outcome(response) == Outcome::Bypassed(BypassReason::Method)));
    assert_eq!((outcome(&send(&there, post(same)).await), calls.count()), (Outcome::Led, 5));
}
