//! Keys that a closure derives from the message.

use axum::body::Body;
use http::{Method, Request};
use support::log::Log;
use tower_singleflight::{GrpcSingleflightLayer, Identity, backend::Memory};

use super::support::{layer, message, ok, request, say_hello, send, server};
use crate::http::support::{Calls, is_hit, secs};

const METHOD: &str = "/hello.Greeter/SayHello";

fn by_first_word() -> GrpcSingleflightLayer {
    layer(&Memory::new())
        .ttl(secs(600))
        .message_key(METHOD, |_, _| Some("replaced by the next closure"))
        .message_key(METHOD, |_, message| Some(str::from_utf8(message).ok()?.split_once(' ')?.0.to_owned()))
}

async fn is_cached(layer: &GrpcSingleflightLayer, call: Request<Body>) -> bool {
    is_hit(&send(&server(layer, &Calls::default(), |_, _, _| ok("hello")), call).await)
}

/// Fails if the closure sees the length prefix, if messages without a derived key collide, or if another method uses the closure.
#[tokio::test(start_paused = true)]
async fn closure_replaces_the_message_of_its_method() {
    let layer = by_first_word();
    for (text, expected) in
        [("ada 1", false), ("ada 22", true), ("bob 1", false), ("ada", false), ("bob", false), ("ada", true)]
    {
        assert_eq!(is_cached(&layer, say_hello(text)).await, expected, "{text}");
    }
    for text in ["ada 1", "ada 2"] {
        let mut call = say_hello(text);
        *call.uri_mut() = "/hello.Greeter/SayGoodbye".parse().unwrap();
        assert!(!is_cached(&layer, call).await);
    }
}

#[tokio::test(start_paused = true)]
async fn compressed_message_is_keyed_by_its_bytes_and_logged_once() {
    let log = Log::install();
    let layer = by_first_word();
    for (text, expected) in [("ada 1", false), ("ada 2", false), ("ada 1", true)] {
        let call = request(&[("grpc-encoding", "gzip")], [&[1], &message(text)[1..]].concat());
        assert_eq!(is_cached(&layer, call).await, expected, "{text}");
    }
    log.assert(&[&["WARN", "compressed", METHOD]]);
}

#[tokio::test(start_paused = true)]
async fn derived_key_never_equals_that_of_a_replica_without_the_closure() {
    let plain = layer(&Memory::new()).ttl(secs(600));
    let derived = plain.clone().message_key(METHOD, |_, _| Some(message("ada")));
    assert!(!is_cached(&plain, say_hello("ada")).await);
    assert!(!is_cached(&derived, say_hello("bob")).await);
}

#[tokio::test(start_paused = true)]
async fn derived_key_keeps_users_apart_and_obeys_rules() {
    let layer = by_first_word()
        .identity(Identity::new().partition_by(|head| head.headers.get("authorization").cloned()))
        .rule("/hello.Greeter/Forget", [METHOD]);
    for _ in 0..2 {
        for (user, text, expected) in [("a", "ada 1", false), ("b", "ada 1", false), ("a", "ada 2", true)] {
            assert_eq!(is_cached(&layer, request(&[("authorization", user)], message(text))).await, expected);
        }
        layer.handle().apply_rules(Method::POST, "/hello.Greeter/Forget").await.unwrap();
    }
}
