//! Calls that a handler can tell apart share no reply.

use std::any::type_name;

use axum::body::Body;
use http::Request;
use tower_singleflight::{BypassReason, GrpcSingleflightLayer, Outcome, backend::Memory, settings::GrpcSettings};

use super::support::{App, layer, message, ok, received, request, say_hello, send, server};
use crate::http::support::{Calls, outcome, secs};

#[derive(Clone)]
struct User;

fn cached(layer: GrpcSingleflightLayer) -> App {
    server(&layer.ttl(secs(60)), &Calls::default(), |_, _, _| ok("hello"))
}

/// Sends a call to each server, and returns the outcome of the second one.
async fn second([one, other]: [&App; 2], [first, second]: [Request<Body>; 2]) -> Outcome {
    received(send(one, first).await).await;
    outcome(&send(other, second).await)
}

fn is_hit(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::Hit { .. })
}

fn from_file(layer: GrpcSingleflightLayer, settings: serde_json::Value) -> GrpcSingleflightLayer {
    layer.settings(&serde_json::from_value::<GrpcSettings>(settings).unwrap())
}

#[tokio::test(start_paused = true)]
#[expect(clippy::redundant_closure_for_method_calls, reason = "only the closure is generic over the lifetime")]
async fn metadata_is_in_the_key_unless_it_is_listed_or_removed() {
    let new = || layer(&Memory::new());
    for (layer, name, is_shared) in [
        (new(), "x-shop", false),
        (new(), "traceparent", true),
        (new(), "grpc-previous-rpc-attempts", true),
        (new().metadata(["traceparent"]), "traceparent", false),
        (new().key(|key| key.ignore_headers(["x-shop"])), "x-shop", true),
        (new().key(|key| key.trust_vary()), "x-shop", true),
        (from_file(new(), serde_json::json!({ "key": { "ignore_headers": "x-shop" } })), "x-shop", true),
        (from_file(new(), serde_json::json!({ "key": { "trust_vary": true } })), "x-shop", true),
    ] {
        let app = cached(layer);
        let calls = ["1", "2"].map(|value| request(&[(name, value)], message("ada")));
        assert_eq!(is_hit(second([&app, &app], calls).await), is_shared, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn call_with_an_unknown_extension_bypasses() {
    let calls = || {
        [(); 2].map(|()| {
            let mut call = say_hello("ada");
            call.extensions_mut().insert(User);
            call
        })
    };
    let new = || layer(&Memory::new());
    let app = cached(new());
    assert_eq!(second([&app, &app], calls()).await, Outcome::Bypassed(BypassReason::Extension));

    let name = type_name::<User>();
    for declared in
        [new().ignore_extensions([name]), from_file(new(), serde_json::json!({ "ignore_extensions": [name] }))]
    {
        let app = cached(declared);
        assert!(is_hit(second([&app, &app], calls()).await));
    }
}

#[tokio::test(start_paused = true)]
async fn first_methods_of_a_clone_replace_the_inherited_ones() {
    let original =
        || GrpcSingleflightLayer::new(Memory::new(), "test").methods(["/a.A/Unary"]).share_streams(["/a.A/Stream"]);
    let clone = || original().clone();
    let file = || serde_json::json!({ "methods": ["/a.A/Two"] });

    for (layer, expected) in [
        (original().methods(["/a.A/One"]), "Unary Stream One"),
        (clone(), "Unary Stream"),
        (clone().methods(["/a.A/One"]), "One"),
        (clone().methods(["/a.A/One"]).methods(["/a.A/Two"]), "One Two"),
        (clone().share_streams(["/a.A/Two"]).methods(["/a.A/One"]), "One Two"),
        (from_file(clone(), file()), "Unary Stream Two"),
        (from_file(clone(), file()).methods(["/a.A/One"]), "One Two"),
    ] {
        let app = cached(layer.writes(["/a.A/Set"]));
        let mut listed = Vec::new();
        for method in ["Unary", "Stream", "One", "Two"] {
            let mut call = say_hello("ada");
            *call.uri_mut() = format!("http://a.test/a.A/{method}").parse().unwrap();
            listed.extend((outcome(&send(&app, call).await) == Outcome::Led).then_some(method));
        }
        assert_eq!(listed.join(" "), expected);
    }
}

/// tonic's `Channel` adds the host below the layer.
#[tokio::test(start_paused = true)]
async fn outgoing_calls_without_a_host_are_shared_within_one_client() {
    let to = |uri: &str| {
        [(); 2].map(|()| {
            let mut call = say_hello("ada");
            *call.uri_mut() = format!("{uri}/hello.Greeter/SayHello").parse().unwrap();
            call
        })
    };
    let clients = |layer: GrpcSingleflightLayer| [layer.clone(), layer].map(|layer| cached(layer.outgoing()));

    let [one, other] = clients(layer(&Memory::new()));
    assert_eq!(second([&one, &other], to("")).await, Outcome::Led);
    assert!(is_hit(second([&one, &one.clone()], to("")).await));
    assert!(is_hit(second([&one, &other], to("http://prices.test")).await));

    let [one, other] = clients(layer(&Memory::new()).key(|key| key.part("prices.test")));
    assert!(is_hit(second([&one, &other], to("")).await));
}
