//! The settings that the layer for gRPC has in common with that for HTTP.

use axum::body::Body;
use http::{Request, Version};
use tokio::time::sleep;
use tower_singleflight::{BypassReason, GrpcSingleflightLayer, Outcome, backend::Memory};

use crate::{
    grpc::support::{
        METADATA, burst, layer, message, ok, received, replicas, request, response, say_hello, send, server, status,
    },
    http::support::{Calls, header, is_hit, is_stale, outcome, secs},
};

fn to_pod(pod: usize) -> Request<Body> {
    let mut call = say_hello("ada");
    *call.uri_mut() = format!("http://pod-{}.greeter:50051/hello.Greeter/SayHello", pod % 2).parse().unwrap();
    *call.version_mut() = Version::HTTP_2;
    call
}

#[tokio::test(start_paused = true)]
#[allow(
    clippy::redundant_closure_for_method_calls,
    reason = "the method alone is not generic over the lifetime of the key"
)]
async fn pods_share_a_call_if_the_key_ignores_the_host() {
    let executions = async |set: fn(GrpcSingleflightLayer) -> GrpcSingleflightLayer| {
        let calls = Calls::default();
        burst(&replicas(set, &calls, |_, _, _| ok("hello")), 10, to_pod).await;
        calls.count()
    };
    assert_eq!(executions(|layer| layer).await, 2);
    assert_eq!(executions(|layer| layer.key(|key| key.ignore_host())).await, 1);
}

/// Fails if a closure that changes nothing gives other keys than none, or if one that adds to the key is ignored.
#[tokio::test(start_paused = true)]
#[allow(
    clippy::redundant_closure_for_method_calls,
    reason = "the method alone is not generic over the lifetime of the key"
)]
async fn key_adds_metadata_and_excludes_calls() {
    let plain = layer(&Memory::new()).ttl(secs(60));
    let server = |layer: GrpcSingleflightLayer| server(&layer, &Calls::default(), |_, _, _| ok("hello"));
    send(&server(plain.clone()), say_hello("ada")).await;
    assert!(is_hit(&send(&server(plain.clone().key(|key| key)), say_hello("ada")).await));

    let by_tenant = server(plain.clone().key(|key| key.header("x-tenant")));
    for (tenant, is_shared) in [("a", false), ("b", false), ("a", true)] {
        assert_eq!(is_hit(&send(&by_tenant, request(&[("x-tenant", tenant)], message("ada"))).await), is_shared);
    }
    let excluded = send(&server(plain.key(|key| key.bypass())), say_hello("ada")).await;
    assert_eq!(outcome(&excluded), Outcome::Bypassed(BypassReason::NoKey));
}

/// Fails if a failure in the headers or in the trailers is passed on, or if an answer about the request is replaced.
#[tokio::test(start_paused = true)]
async fn stale_reply_replaces_a_failure_of_the_server() {
    for (code, in_trailers, is_replaced) in
        [("14", false, true), ("13", true, true), ("5", false, false), ("7", true, false)]
    {
        let layer = layer(&Memory::new()).ttl(secs(10)).stale_if_error(secs(60));
        let server = server(&layer, &Calls::default(), move |_, _, call| match (call, in_trailers) {
            (1, _) => ok("hello"),
            (_, false) => status(code),
            (_, true) => response(&METADATA, "", &[("grpc-status", code)]),
        });
        let first = received(send(&server, say_hello("ada")).await).await;

        sleep(secs(20)).await;
        let reply = send(&server, say_hello("ada")).await;
        assert_eq!(is_stale(&reply), is_replaced, "{code}");
        assert_eq!(received(reply).await == first, is_replaced, "{code}");

        sleep(secs(60)).await;
        assert_ne!(received(send(&server, say_hello("ada")).await).await, first, "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn cache_status_is_in_the_metadata() {
    let layer = layer(&Memory::new()).ttl(secs(10)).cache_status(true);
    let server = server(&layer, &Calls::default(), |_, _, _| ok("hello"));
    for (lines, expected) in [
        (&[][..], "test; fwd=uri-miss; stored"),
        (&[], "test; hit; ttl=10"),
        (&[("authorization", "a")], "test; fwd=bypass; detail=\"identity\""),
    ] {
        assert_eq!(header(&send(&server, request(lines, message("ada"))).await, "cache-status"), Some(expected));
    }
}
