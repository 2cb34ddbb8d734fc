//! gRPC calls with raw messages, metadata and trailers.

use std::convert::Infallible;

use axum::{body::Body, response::Response};
use bytes::Bytes;
use http::{HeaderValue, Request};
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep};
use tower::service_fn;
use tower_singleflight::{BypassReason, Identity, Limits, Outcome, Overload, backend::Memory, middleware::RequestBody};

use crate::{
    grpc::support::{
        METADATA, TRAILERS, boxed, burst, code, header_map, layer, message, ok, received, replicas, request, response,
        say_hello, send, server, spawn, status,
    },
    http::support::{BodyEnd, Calls, count_led, outcome, secs, slow_body},
};

/// Fails if a shared response has an additional header such as `Age`, or lacks a repeated or binary one.
#[tokio::test(start_paused = true)]
async fn equal_calls_receive_same_message_metadata_and_trailers() {
    let calls = Calls::default();
    let replicas = replicas(
        |layer| layer.ttl(secs(60)),
        &calls,
        |_, body, call| ok(&format!("{call} {}", String::from_utf8_lossy(&body[5..]))),
    );
    let mut responses = burst(&replicas, 10, |_| say_hello("ada")).await;
    assert_eq!((count_led(&responses), calls.count()), (1, 1));
    sleep(secs(7)).await;
    let hit = send(&replicas[1], say_hello("ada")).await;
    assert!(matches!(outcome(&hit), Outcome::Hit { .. }));
    responses.push(hit);
    for response in responses {
        assert_eq!(response.status(), 200);
        assert_eq!(received(response).await, (header_map(&METADATA), message("1 ada"), Some(header_map(&TRAILERS))));
    }
    assert_eq!(received(send(&replicas[0], say_hello("bob")).await).await.1, message("2 bob"));
}

/// Fails if the compression flag is lost, if a list of values is split, or if a value must be text.
#[tokio::test(start_paused = true)]
async fn compressed_message_and_binary_metadata_are_shared_unchanged() {
    const HEAD: [(&str, &str); 3] =
        [("content-type", "application/grpc+proto"), ("grpc-encoding", "gzip"), ("a-bin", "AAEC")];
    const LAST: [(&str, &str); 3] = [("grpc-status", "0"), ("b-bin", "AAEC,AQ=="), ("b-bin", "+/8")];
    let compressed = Bytes::from_static(b"\x01\0\0\0\x02\x1f\x8b");
    let raw = HeaderValue::from_bytes(b"\xff\xfe").unwrap();
    let mut head = header_map(&HEAD);
    head.append("x-raw", raw.clone());
    let (calls, answer) = (Calls::default(), compressed.clone());
    let replicas = replicas(
        |layer| layer.ttl(secs(60)),
        &calls,
        move |_, _, _| {
            let mut response = response(&HEAD, answer.clone(), &LAST);
            response.headers_mut().append("x-raw", raw.clone());
            response
        },
    );
    let accepting = |encodings| request(&[("grpc-accept-encoding", encodings)], message("ada"));
    let mut responses = burst(&replicas, 10, |_| accepting("gzip,deflate")).await;
    responses.push(send(&replicas[1], accepting("deflate , gzip")).await);
    for response in responses {
        assert_eq!(received(response).await, (head.clone(), compressed.clone(), Some(header_map(&LAST))));
    }
    assert_eq!(calls.count(), 1);
}

/// Fails if a shared response contains metadata about one request or connection, or lacks other metadata.
#[tokio::test(start_paused = true)]
async fn metadata_about_one_request_is_not_shared() {
    const NOT_SHARED: [(&str, &str); 15] = [
        ("age", "42"),
        ("connection", "x-hop"),
        ("x-hop", "1"),
        ("keep-alive", "7"),
        ("upgrade", "x"),
        ("proxy-status", "x"),
        ("proxy-authenticate", "x"),
        ("x-request-id", "1"),
        ("x-correlation-id", "1"),
        ("traceresponse", "1"),
        ("server-timing", "a"),
        ("traceparent", "1"),
        ("tracestate", "1"),
        ("x-trace-id", "1"),
        ("authentication-info", "x"),
    ];
    const SHARED: [(&str, &str); 7] = [
        ("content-type", "application/grpc"),
        ("date", "x"),
        ("etag", "\"a\""),
        ("last-modified", "x"),
        ("server", "a"),
        ("warning", "x"),
        ("x-user", "ada"),
    ];
    const LAST: [(&str, &str); 2] = [("grpc-status", "0"), ("x-user", "ada")];
    let head = [&SHARED[..], &NOT_SHARED[..]].concat();
    let last = [&LAST[..], &[("age", "1"), ("x-request-id", "2"), ("server-timing", "b")]].concat();
    let (all_headers, all_trailers) = (header_map(&head), header_map(&last));
    let calls = Calls::default();
    let app = server(&layer(&Memory::new()).ttl(secs(60)), &calls, move |_, _, _| response(&head, message("a"), &last));
    assert_eq!(received(send(&app, say_hello("ada")).await).await, (all_headers, message("a"), Some(all_trailers)));
    let hit = send(&app, say_hello("ada")).await;
    assert!(matches!(outcome(&hit), Outcome::Hit { .. }), "{}", outcome(&hit));
    assert_eq!(received(hit).await, (header_map(&SHARED), message("a"), Some(header_map(&LAST))));
    assert_eq!(calls.count(), 1);
}

/// Fails if a conditional, `Range` or `Cache-Control` header changes the response to a call, or makes it bypass.
#[tokio::test(start_paused = true)]
async fn http_conditions_and_ranges_are_ignored() {
    const HEAD: [(&str, &str); 3] =
        [("content-type", "application/grpc"), ("etag", "\"a\""), ("last-modified", "Sun, 06 Nov 1994 08:49:37 GMT")];
    let calls = Calls::default();
    let app = server(&layer(&Memory::new()).ttl(secs(60)), &calls, |_, _, _| response(&HEAD, message("a"), &TRAILERS));
    for lines in [
        &[][..],
        &[("if-none-match", "\"a\"")],
        &[("if-none-match", "*"), ("grpc-timeout", "5S")],
        &[("if-modified-since", "Sun, 06 Nov 2094 08:49:37 GMT"), ("grpc-timeout", "5S")],
        &[("range", "bytes=0-1"), ("grpc-timeout", "5S")],
        &[("cache-control", "only-if-cached, no-cache")],
    ] {
        let response = send(&app, request(lines, message("ada"))).await;
        assert_eq!(response.status(), 200);
        assert_eq!(received(response).await, (header_map(&HEAD), message("a"), Some(header_map(&TRAILERS))));
    }
    assert_eq!(calls.count(), 1);
}

/// Fails if a trailers-only response is replayed in another form, or is cached as long as a successful one.
#[tokio::test(start_paused = true)]
async fn listed_code_is_shared_and_cached_briefly() {
    let calls = Calls::default();
    let replicas = replicas(|layer| layer.ttl(secs(30)).share_codes([5]), &calls, |_, _, _| status("5"));
    let responses = burst(&replicas, 10, |_| say_hello("ada")).await;
    assert_eq!((count_led(&responses), calls.count()), (1, 1));
    sleep(secs(2)).await;
    let hit = send(&replicas[0], say_hello("ada")).await;
    assert!(matches!(outcome(&hit), Outcome::Hit { .. }));
    for response in responses.into_iter().chain([hit]) {
        assert!(http_body::Body::is_end_stream(response.body()), "the response is trailers-only");
        let (headers, body, trailers) = received(response).await;
        assert_eq!((headers, body.len(), trailers), (status("5").headers().clone(), 0, None));
    }
    sleep(secs(2)).await;
    assert_eq!(
        outcome(&send(&replicas[0], say_hello("ada")).await),
        Outcome::Led,
        "it is cached for a tenth of the TTL"
    );
}

#[test]
#[should_panic = "`share_codes`"]
fn unshareable_code_panics() {
    let _ = layer(&Memory::new()).share_codes([5, 14]);
}

#[test]
#[should_panic = "`methods`"]
fn method_without_leading_slash_panics() {
    let _ = layer(&Memory::new()).methods(["hello.Greeter/Say"]);
}

/// Fails if a request above `max_message` is coalesced.
#[tokio::test(start_paused = true)]
async fn long_request_is_not_shared() {
    let calls = Calls::default();
    let app = server(&layer(&Memory::new()).max_message(12), &calls, |_, _, _| ok("a"));
    assert_eq!(outcome(&send(&app, say_hello("1234567")).await), Outcome::Led);
    assert_eq!(outcome(&send(&app, say_hello("12345678")).await), Outcome::Bypassed(BypassReason::Content));
}

/// Fails if a reply above `max_body` runs once for each call, or is shared before its status is known.
#[tokio::test(start_paused = true)]
async fn long_reply_is_shared_if_its_status_is_ok() {
    for (status, is_shared) in [("0", true), ("13", false)] {
        let calls = Calls::default();
        let trailers = [("grpc-status", status)];
        let apps = replicas(
            |layer| layer.limits(Limits::new().max_body(9)),
            &calls,
            move |_, _, _| response(&METADATA, message("hello"), &trailers),
        );
        for response in burst(&apps, 4, |_| say_hello("ada")).await {
            assert_eq!(
                received(response).await,
                (header_map(&METADATA), message("hello"), Some(header_map(&trailers)))
            );
        }
        assert_eq!(calls.count(), if is_shared { 1 } else { 4 });
    }
}

/// A request body, its content, and the milliseconds until the handler receives it.
type BodyCase<'a> = (fn() -> Body, &'a [u8], u64);

/// Fails if a bypassing call loses data that the layer has read, or if the layer waits too long for the rest of a message.
#[tokio::test(start_paused = true)]
async fn request_without_exactly_one_message_reaches_handler_unchanged() {
    let calls = Calls::default();
    let inner = service_fn(|request: Request<RequestBody<Body>>| async {
        Ok::<_, Infallible>(Response::new(Body::new(request.into_body())))
    });
    let app = boxed(&layer(&Memory::new()).max_message(12), inner);
    let two_messages = [message("ada"), message("bob")].concat();
    // Functions, because the pauses of a body begin when it is created.
    let bodies: [BodyCase<'_>; 9] = [
        (|| [message("ada"), message("bob")].concat().into(), &two_messages, 0),
        (|| slow_body(&["\0\0\0\0\x01a", "\0\0\0\0\x01b"], BodyEnd::Complete), b"\0\0\0\0\x01a\0\0\0\0\x01b", 100),
        (|| slow_body(&["\0\0\0\0\x01a"], BodyEnd::Stall), b"\0\0\0\0\x01a", 100),
        (|| slow_body(&["\0\0\0\0\x02a", "b"], BodyEnd::Stall), b"\0\0\0\0\x02ab", 1100),
        (|| slow_body(&["\0\0\0\0\x02a"], BodyEnd::Stall), b"\0\0\0\0\x02a", 5000),
        (|| slow_body(&["\0\0\0\0\x08a", "b"], BodyEnd::Complete), b"\0\0\0\0\x08ab", 0),
        (|| slow_body(&[], BodyEnd::Stall), b"", 500),
        (|| Bytes::from_static(b"\0\0").into(), b"\0\0", 0),
        (Body::empty, b"", 0),
    ];
    for (body, content, millis) in bodies {
        let start = Instant::now();
        let mut response = send(&app, request(&[], body())).await;
        assert_eq!(start.elapsed().as_millis(), u128::from(millis), "{content:?}");
        assert_eq!(outcome(&response), Outcome::Bypassed(BypassReason::Content));
        let mut echoed = Vec::new();
        while echoed.len() < content.len() {
            echoed.extend(response.body_mut().frame().await.unwrap().unwrap().into_data().unwrap());
        }
        assert_eq!(echoed, content);
    }
    let app = server(&layer(&Memory::new()), &calls, |_, _, call| ok(&call.to_string()));
    for uri in ["http://a.test/hello.Greeter/Chat", "http://a.test/grpc.health.v1.Health/Watch"] {
        let mut other = say_hello("ada");
        *other.uri_mut() = uri.parse().unwrap();
        assert_eq!(outcome(&send(&app, other).await), Outcome::Bypassed(BypassReason::Method));
    }
}

/// Fails if a partition or listed metadata is not part of the key, or if callers with equal values do not share.
#[tokio::test(start_paused = true)]
async fn callers_share_within_partition_and_metadata() {
    let calls = Calls::default();
    let identity = Identity::new().partition_by(|head| head.headers.get("authorization").cloned());
    let replicas = replicas(
        move |layer| layer.identity(identity.clone()).metadata(["x-tenant"]),
        &calls,
        |_, _, call| ok(&call.to_string()),
    );
    let mut tasks = Vec::new();
    for lines in [&[][..], &[("authorization", "ada")], &[("authorization", "bob")], &[("x-tenant", "1")]] {
        tasks.extend(replicas.each_ref().map(|app| spawn(app, request(lines, message("hi")))));
    }
    for task in tasks {
        assert_eq!(task.await.unwrap().status(), 200);
    }
    assert_eq!(calls.count(), 4);
}

/// Fails if a refused call receives an HTTP status, which gRPC clients do not read.
#[tokio::test(start_paused = true)]
async fn refused_call_receives_trailers_only_response() {
    let layer =
        layer(&Memory::new()).limits(Limits::new().max_waiters(1).overload(Overload::Refuse { retry_after: secs(3) }));
    let app = server(&layer, &Calls::default(), |_, _, _| ok("a"));
    let mut refused = burst(&[app], 4, |_| say_hello("ada")).await;
    refused.retain(|response| outcome(response) == Outcome::Bypassed(BypassReason::Overloaded));
    assert_eq!(refused.len(), 2);
    for response in refused {
        assert_eq!((response.status().as_u16(), code(&response)), (200, &HeaderValue::from_static("14")));
        assert_eq!(response.headers()["content-type"], "application/grpc");
        let (_, body, trailers) = received(response).await;
        assert_eq!((body.len(), trailers), (0, None));
    }
}

/// Fails if a purged reply is returned, or if the handle accepts a URI, by which it finds no reply.
#[tokio::test(start_paused = true)]
async fn purge_removes_replies_with_the_tag() {
    let calls = Calls::default();
    let layer = layer(&Memory::new()).ttl(secs(60)).tags(|call, _| [call.uri.path().to_owned()]);
    let app = server(&layer, &calls, |_, body, _| {
        let name = String::from_utf8_lossy(&body[5..]);
        let mut reply = ok(&name);
        reply.headers_mut().insert("cache-groups", format!("\"{name}\"").parse().unwrap());
        reply
    });
    let read = async || {
        for name in ["ada", "bob"] {
            send(&app, say_hello(name)).await;
        }
        calls.count()
    };
    let cache = layer.handle();
    for (tag, executions) in [("other", 2), ("ada", 3), ("/hello.Greeter/SayHello", 5)] {
        read().await;
        cache.purge_tag(tag).await.unwrap();
        assert_eq!(read().await, executions, "{tag}");
    }
    assert!(cache.invalidate("http://a.test/hello.Greeter/SayHello").await.is_err());
}
