//! `verify` with other kinds of requests, in settings, and on the live page. `tests/paused/verify.rs` tests its findings.

use std::convert::Infallible;

use axum::{Router, body::Body, extract::Request, response::Response, routing::get as route};
use http_body_util::Limited;
use serde_json::json;
use support::log::Log;
use tokio::time::sleep;
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{SingleflightLayer, backend::Memory, settings::LayerSettings};

use crate::{
    grpc::support as grpc,
    http::support::{Calls, app, get, layer, millis, secs, send, text},
    monitoring::Metrics,
    shadow::page_data,
};

/// Fails if a repeated call lacks its message, or if a failure counts as a difference.
#[tokio::test(start_paused = true)]
async fn grpc_reply_is_checked() {
    let log = Log::install();
    for (later, expected) in [
        ("changed", Some("a job")),
        ("nonce", Some("a nonce")),
        ("5", Some("a job")),
        ("7", Some("refuses")),
        ("16", Some("refuses")),
        ("14", None),
    ] {
        let settings = serde_json::from_value(json!({ "ttl": "1h", "verify": 1 })).unwrap();
        let layer = grpc::layer(&Memory::new()).settings(&settings);
        let server = grpc::server(&layer, &Calls::default(), move |_, message, call| match later {
            _ if call == 1 || message != grpc::message("ada") => grpc::ok("first"),
            "changed" => grpc::ok("changed"),
            "nonce" => grpc::ok(&call.to_string()),
            code => grpc::status(code),
        });

        for _ in 0..2 {
            assert_eq!(
                grpc::received(grpc::send(&server, grpc::say_hello("ada")).await).await.1,
                grpc::message("first")
            );
            sleep(secs(20)).await;
        }
        match expected {
            Some(cause) => log.assert(&[&["WARN", "/hello.Greeter/SayHello", cause]]),
            None => log.assert(&[]),
        }
    }
}

/// Fails if a nonce passes for a job where the layer cannot make a second request body, as with plain hyper.
#[tokio::test(start_paused = true)]
async fn request_with_an_opaque_body_is_repeated() {
    let log = Log::install();
    let calls = Calls::default();
    let service = layer().ttl(secs(600)).verify(0.05).layer(service_fn(move |_: Request<Limited<Body>>| {
        std::future::ready(Ok::<_, Infallible>(Response::new(calls.next().to_string())))
    }));

    for _ in 0..300 {
        service.clone().oneshot(get("/form").map(|body| Limited::new(body, 1))).await.unwrap();
        sleep(millis(100)).await;
    }
    log.assert(&[&["/form", "a nonce"]]);
}

#[tokio::test(start_paused = true)]
async fn check_and_its_repetition_have_the_scope_of_their_request() {
    tokio::task_local!(static TENANT: &'static str);
    let log = Log::install();
    let calls = Calls::default();
    let layer = layer().ttl(secs(600)).verify(1.0).scope(|call| TENANT.scope(TENANT.get(), call));
    let app =
        Router::new().route("/", route(async move || format!("{} {}", TENANT.get(), calls.next().min(2)))).layer(layer);

    for expected in ["acme 1", "acme 1", "acme 2"] {
        assert_eq!(text(TENANT.scope("acme", send(&app, get("/"))).await).await, expected);
        sleep(secs(10)).await;
    }
    log.assert(&[&["a job"]]);
}

/// Fails if invented paths add rows or labels without a bound.
#[tokio::test(start_paused = true)]
async fn live_page_and_metrics_count_differences_for_a_bounded_number_of_routes() {
    let (metrics, _guard) = Metrics::install();
    let memory = Memory::new();
    let settings = serde_json::from_value(json!({ "ttl": "1h", "verify": "1" })).unwrap();
    let layer = SingleflightLayer::new(memory.replica(), "shop").settings(&settings);
    let app = app(&layer, &Calls::default(), |_, call| call.min(2).to_string());
    for path in ('a'..='o').flat_map(|first| ('a'..='j').map(move |second| format!("/{first}{second}"))) {
        for _ in 0..2 {
            send(&app, get(&path)).await;
            sleep(secs(3)).await;
        }
    }

    let rows = page_data(&memory).await["verified"].clone();
    let counts = |row: usize| json!([rows[row]["route"], rows[row]["checks"], rows[row]["differences"]]);
    assert_eq!([counts(0), counts(1)], [json!(["/aa", 1, 1]), json!(["other", 50, 0])]);
    let checks = metrics.sum("singleflight_verify_checks_total", &[("route", "other")]);
    let differences = metrics.sum("singleflight_verify_differences_total", &[("route", "/aa"), ("kind", "outdated")]);
    assert_eq!((checks, differences), (50.0, 1.0));
}

#[test]
fn share_outside_its_range_is_refused() {
    assert!(serde_json::from_value::<LayerSettings>(json!({ "verify": 0 })).is_ok());
    for share in [-0.1, 5.0, f64::NAN] {
        let error = serde_json::from_value::<LayerSettings>(json!({ "verify": share.to_string() })).unwrap_err();
        assert!(error.to_string().contains("from 0 to 1"), "{error}");
        assert!(std::panic::catch_unwind(|| drop(layer().verify(share))).is_err());
    }
}
