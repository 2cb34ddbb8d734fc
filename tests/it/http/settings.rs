//! Settings of a layer that apply together.

use axum::{Router, extract::Request, routing::post};
use http::HeaderMap;
use tower_singleflight::{BodyKey, Identity, Invalidation, Outcome, backend::Memory};

use crate::{
    grpc::support as grpc_support,
    http::support::{Calls, app, get, get_with, layer, outcome, request, secs, send, text},
};

const URI: &str = "https://shop.example/";

fn number(_: &Request, call: usize) -> String {
    format!("call {call}")
}

/// Fails if a response without `public` is shared, because its request was coalesced by its content.
#[tokio::test(start_paused = true)]
async fn authorization_needs_permission_also_with_a_body_key() {
    let layer = layer().ttl(secs(60)).identity(Identity::new().rfc9111_authorization()).body_key(BodyKey::digest());
    let search = post(async |headers: HeaderMap| headers["authorization"].to_str().unwrap().to_owned());
    let app: Router = Router::new().route("/search", search.layer(layer));
    for user in ["ada", "bob"] {
        let request = request("POST", "/search", &[("authorization", user), ("host", "a.test")], "q");
        assert_eq!(text(send(&app, request).await).await, user);
    }
}

/// Fails if a response without `public` is shared among gRPC calls of two users.
#[tokio::test(start_paused = true)]
async fn authorization_needs_permission_also_over_grpc() {
    let calls = Calls::default();
    let layer = grpc_support::layer(&Memory::new()).ttl(secs(60)).identity(Identity::new().rfc9111_authorization());
    let app = grpc_support::server(&layer, &calls, |_, _, _| grpc_support::ok("x"));
    for user in ["ada", "bob"] {
        let call = grpc_support::request(&[("authorization", user)], grpc_support::message("m"));
        grpc_support::received(grpc_support::send(&app, call).await).await;
    }
    assert_eq!(calls.count(), 2);
}

/// Fails if a clone of the layer loses a part of the key.
#[tokio::test(start_paused = true)]
async fn second_key_adds_to_the_first() {
    let layer = layer().ttl(secs(60)).key(|key| key.header("accept-language")).key(|key| key.ignore_query(["utm_*"]));
    let app = app(&layer, &Calls::default(), number);
    for (language, query, expected) in [("de", "?utm_id=1", "call 1"), ("da", "", "call 2"), ("de", "", "call 1")] {
        let request = get_with(&format!("{URI}{query}"), "accept-language", language);
        assert_eq!(text(send(&app, request).await).await, expected, "{language}");
    }
}

/// Fails if a URI without the ignored parameters has another key than in a layer that ignores none.
#[tokio::test(start_paused = true)]
async fn layer_invalidates_responses_of_its_clone_that_ignores_parameters() {
    let layer = layer().ttl(secs(60));
    let clone = layer.clone().key(|key| key.ignore_query(["utm_*"]).sort_query().header("accept-language"));
    let app = app(&clone, &Calls::default(), number);
    send(&app, get(&format!("{URI}?utm_id=1"))).await;
    layer.handle().invalidate(URI).await.unwrap();
    assert_eq!(text(send(&app, get(URI)).await).await, "call 2");
}

/// Fails if requests over HTTP/2, which have no header `Host`, share a response that depends on it.
#[tokio::test(start_paused = true)]
async fn response_that_varies_on_the_host_is_not_shared() {
    let layer = layer().ttl(secs(60)).key(|key| key.ignore_host().ignore_query(["utm_*"]));
    let app = app(&layer, &Calls::default(), |_, _| ([("vary", "host")], "x"));
    for uri in ["https://a.test/", "https://b.test/"] {
        assert!(!matches!(outcome(&send(&app, get(uri)).await), Outcome::Hit { .. }), "{uri}");
    }
}

/// Fails if an invalidation returns without an error although it cannot find any response.
#[tokio::test(start_paused = true)]
async fn handle_refuses_a_uri_that_no_client_sends() {
    for uri in ["https://shop.example/straße", "shop.example:443", "/products/7"] {
        assert!(layer().handle().invalidate(uri).await.is_err(), "{uri}");
    }
}

#[test]
#[should_panic = "`Invalidation::none` disables `also`"]
fn further_uris_without_invalidation_panic() {
    let _ = Invalidation::none().also(|_| ["/"]);
}

#[test]
#[should_panic = "`max_waiters` is zero"]
fn max_waiters_of_zero_is_refused_by_its_name() {
    let _ = tower_singleflight::Limits::new().max_waiters(0);
}
