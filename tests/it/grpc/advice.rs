//! The log gives a gRPC layer only advice that it can follow.

use axum::{Router, body::Body, response::Response};
use bytes::Bytes;
use http::{HeaderMap, Request};
use support::log::Log;
use tokio::time::sleep;
use tower::{Layer, ServiceExt, service_fn, util::BoxCloneSyncService};
use tower_singleflight::{GrpcSingleflightLayer, Identity, Mode, SingleflightLayer, admin::LivePage, backend::Memory};

use super::support::{message, millis, ok, received, request, send, server, spawn, status};
use crate::{
    http::support::{self as http_support, Calls, get, is_hit, join_all, secs},
    long::savings::assert_names_a_guide,
};

const GET: &str = "/shop.Prices/Get";
const SET: &str = "/shop.Prices/Set";
const CART: &str = "/shop.Carts/Get";

/// Settings and terms that a gRPC layer lacks, or that are unsafe for it.
const FOR_HTTP: [&str; 12] = [
    "a clone with",
    "its clone",
    "'s clone",
    "unpartitioned",
    "everything",
    "Invalidation",
    "Cache-Control",
    "`share`",
    "5xx",
    "403",
    "page",
    "routes",
];

type Answer = fn(HeaderMap, Bytes, usize) -> Response;

fn layer() -> GrpcSingleflightLayer {
    GrpcSingleflightLayer::new(Memory::new(), "shop").methods([GET]).writes([SET]).ttl(secs(600))
}

fn call(method: &str, metadata: &[(&str, &str)]) -> Request<Body> {
    let mut call = request(metadata, message("7"));
    *call.uri_mut() = method.parse().unwrap();
    call
}

fn as_user(method: &str, number: usize) -> Request<Body> {
    call(method, &[("authorization", &format!("Bearer {number}"))])
}

fn ignoring() -> Identity {
    Identity::new().ignore_header("authorization")
}

/// Fails unless a line has all `parts`, and no line has advice for HTTP.
#[track_caller]
fn assert_advice(log: &Log, parts: &[&str]) {
    let lines = log.take();
    assert!(lines.iter().any(|line| parts.iter().all(|part| line.contains(part))), "{parts:?} in {lines:#?}");
    for line in lines {
        assert_eq!(FOR_HTTP.iter().find(|words| line.contains(*words)), None, "{line}");
    }
}

/// Starts five calls a second for a minute.
async fn run(layer: GrpcSingleflightLayer, answer: Answer, traffic: impl Fn(usize) -> Request<Body>) {
    let app = server(&layer, &Calls::default(), answer);
    let mut calls = Vec::new();
    for call in (0..300).map(traffic) {
        let reply = spawn(&app, call);
        calls.push(tokio::spawn(async { received(reply.await.unwrap()).await }));
        sleep(millis(200)).await;
    }
    join_all(calls).await;
}

/// Fails if credentials lead to the guide for HTTP, whose clone would keep the personal methods.
#[tokio::test(start_paused = true)]
async fn credentials_get_the_guide_for_calls() {
    let log = Log::install();
    let guide = "docs/grpc-and-clients.md#grpc-servers";
    assert_names_a_guide(&format!("see the guide {guide}"));
    for credential in [("authorization", "Bearer ada"), ("cookie", "sid=1")] {
        received(send(&server(&layer(), &Calls::default(), |_, _, _| ok("")), call(GET, &[credential])).await).await;
        assert_advice(&log, &["INFO", guide]);
    }

    run(layer(), |_, _, _| ok(""), |number| as_user(GET, number)).await;
    assert_advice(&log, &["WARN", "saves little", "the header \"authorization\"", guide]);

    let per_user = layer().identity(ignoring().partition_by(|_| Some("ada")));
    drop(server(&per_user.identity(ignoring()), &Calls::default(), |_, _, _| ok("")));
    assert_advice(&log, &["WARN", "lacks the `partition_by`", "keeps from its original"]);
}

/// Fails if a clone leaks a method of its original in silence, or if a method that was listed for the clone is reported.
#[tokio::test(start_paused = true)]
async fn clone_that_shares_an_inherited_method_is_named() {
    let log = Log::install();
    let base = || GrpcSingleflightLayer::new(Memory::new(), "shop").methods([CART]);
    let per_user = || ignoring().partition_by(|call| call.headers.get("authorization").cloned());
    let adds_get = serde_json::from_value(serde_json::json!({ "methods": [GET] })).unwrap();

    for (outer, identity, is_named) in [
        (base(), ignoring(), true),
        (base().identity(per_user()), Identity::unpartitioned().ignore_header("authorization"), true),
        (base(), per_user(), false),
        (base().identity(ignoring()), ignoring(), false),
        (base().identity(ignoring()), Identity::new(), false),
    ] {
        let inner = outer.clone().settings(&adds_get).identity(identity);
        let app = BoxCloneSyncService::new(Router::new().fallback(async || ok("")).layer(inner).layer(outer));
        for (method, is_named) in [(GET, false), (CART, is_named), (CART, false)] {
            received(send(&app, as_user(method, 1)).await).await;
            let mut warnings = log.take();
            warnings.retain(|line| line.contains("WARN"));
            assert_eq!(
                warnings.iter().map(|line| line.contains(CART)).collect::<Vec<_>>(),
                vec![true; is_named.into()]
            );
        }
    }
}

/// Fails if shadow mode or `verify` names a setting of HTTP, for any kind of difference.
#[tokio::test(start_paused = true)]
async fn differences_get_remedies_for_calls() {
    let log = Log::install();
    let changing: Answer = |_, _, call| ok(if call == 1 { "first" } else { "changed" });
    let personal: Answer = |metadata, _, _| ok(metadata["authorization"].to_str().unwrap());
    let refusing: Answer = |_, _, call| if call == 1 { ok("first") } else { status("7") };
    let with_clock: Answer = |_, _, call| ok(&call.to_string());

    for (layer, answer, users, parts) in [
        (layer().mode(Mode::Shadow), changing, 1, ["shadow mode", "`writes` names the write"]),
        (layer().mode(Mode::Shadow), personal, 3, ["concurrent calls", "`metadata`"]),
        (layer().verify(1.0), changing, 1, ["verify", "missing from `writes`"]),
        (layer().verify(1.0), personal, 3, ["verify", "return the user for this method"]),
        (layer().verify(1.0), refusing, 1, ["verify", "`PERMISSION_DENIED`"]),
        (layer().verify(1.0), with_clock, 1, ["a nonce", "out of `methods`"]),
    ] {
        run(layer.identity(ignoring()), answer, |number| as_user(GET, number % users)).await;
        assert_advice(&log, &parts);
    }
}

/// Fails if a gRPC layer is told to share its errors as HTTP responses.
#[tokio::test(start_paused = true)]
async fn failing_method_gets_a_remedy_for_calls() {
    let log = Log::install();
    let unreachable = layer().layer(service_fn(async |_| {
        sleep(secs(1)).await;
        Err::<Response, _>("connection refused")
    }));
    join_all((0..10).map(|_| tokio::spawn(unreachable.clone().oneshot(call(GET, &[])))).collect()).await;
    assert_advice(&log, &["WARN", "keeps failing", "`max_executions`"]);
}

/// Fails if the purge of a page on the live page reports that a gRPC layer beside it has no URIs.
#[tokio::test(start_paused = true)]
async fn live_page_purges_a_page_beside_a_grpc_layer() {
    let memory = Memory::new();
    let _calls = server(&GrpcSingleflightLayer::new(memory.clone(), "calls"), &Calls::default(), |_, _, _| ok(""));
    let pages = Router::new().fallback("page").layer(SingleflightLayer::new(memory.clone(), "pages").ttl(secs(600)));
    let live_page = Router::new().fallback_service(LivePage::new(memory));

    http_support::send(&pages, get("http://a.test/tea")).await;
    let purge =
        http_support::request("POST", "/?purge=/tea", &[("host", "a.test"), ("x-singleflight-page", "purge")], "");
    assert_eq!(http_support::send(&live_page, purge).await.status(), 200);
    assert!(!is_hit(&http_support::send(&pages, get("http://a.test/tea")).await));
}
