//! A clone or an inner layer without the `partition_by` of its original or outer layer.

use axum::{Router, routing::any};
use support::log::Log;
use tower::{Layer, ServiceExt};
use tower_singleflight::{BodyKey, GrpcSingleflightLayer, Identity, Mode, SingleflightLayer, backend::Memory};

use super::support::{get_with, is_hit, layer, request, secs, send, text, trusting_vary};
use crate::grpc::support as grpc;

const CLONE: &[&str] = &["WARN", "\"test\"", "`partition_by`", "lost_partitions.rs:", "`Identity::unpartitioned()`"];
const INNER: &[&str] = &["WARN", "\"test\"", "`partition_by`", "outer layer", "`Identity::unpartitioned()`"];

fn per_shop() -> Identity {
    Identity::new().partition_by(|request| request.headers.get("x-shop").cloned())
}

fn base() -> SingleflightLayer {
    layer().identity(per_shop())
}

fn routes() -> Router {
    Router::new().route("/orders", any(async || "orders")).route("/invoices", any(async || "invoices"))
}

/// The first layer is the innermost.
fn app(layers: impl IntoIterator<Item = SingleflightLayer>) -> Router {
    layers.into_iter().fold(routes(), |app, layer| app.layer(trusting_vary(layer).ttl(secs(60))))
}

async fn shops_share(app: &Router, uri: &str) -> bool {
    text(send(app, get_with(uri, "x-shop", "acme")).await).await;
    is_hit(&send(app, get_with(uri, "x-shop", "globex")).await)
}

/// Fails if the warning waits for traffic, is repeated, or is lost by later settings, or if the clone behaves differently.
#[tokio::test(start_paused = true)]
async fn clone_without_the_partition_is_logged_once() {
    let log = Log::install();
    let public = || base().identity(Identity::new().ignore_header("cookie"));
    for layers in [vec![public()], vec![public(), base()], vec![public().identity(Identity::new())]] {
        let app = app(layers);
        log.assert(&[CLONE]);
        assert!(shops_share(&app, "/orders").await);
        log.assert(&[]);
    }
}

/// Fails if the warning needs a second request, an equal name or the mode "on", or if it is repeated for each route.
#[tokio::test(start_paused = true)]
async fn inner_layer_without_the_partition_is_logged_once() {
    let log = Log::install();
    for app in [
        app([layer(), base()]),
        app([layer(), SingleflightLayer::new(Memory::new(), "other").identity(per_shop())]),
        app([layer().mode(Mode::Shadow), base().mode(Mode::Shadow)]),
        app([layer(), layer().mode(Mode::Off), base()]),
    ] {
        send(&app, get_with("/orders", "x-shop", "acme")).await;
        log.assert(&[&[INNER, &["\"/orders\""]].concat()]);
        shops_share(&app, "/invoices").await;
        log.assert(&[]);
    }

    let search = routes().layer(layer().body_key(BodyKey::digest())).layer(base());
    send(&search, request("POST", "/orders", &[("x-shop", "acme")], "tea")).await;
    log.assert(&[INNER]);
}

/// Fails if only HTTP layers are checked, or if a layer is blamed for a method that it does not list.
#[tokio::test(start_paused = true)]
async fn grpc_layer_without_the_partition_is_logged() {
    const REMEDY: &str = "repeat `partition_by` in its `Identity`, and let it return a constant";

    let log = Log::install();
    let listing = |method| GrpcSingleflightLayer::new(Memory::new(), "test").methods([method]);
    let outer = listing("/hello.Greeter/SayHello").identity(per_shop());
    for (inner, expected) in [
        (outer.clone().identity(Identity::new()), &[&["WARN", "lost_partitions.rs:", REMEDY][..]][..]),
        (listing("/hello.Greeter/SayHello"), &[&["WARN", "outer layer", REMEDY]]),
        (listing("/shop.Prices/List"), &[]),
    ] {
        let server = Router::new().fallback(async || ()).layer(inner);
        outer.layer(server).oneshot(grpc::say_hello("ada")).await.unwrap();
        log.assert(expected);
    }
}

/// Fails if a correct setup is logged, or if `unpartitioned` shares differently from `new`.
#[tokio::test(start_paused = true)]
async fn kept_or_waived_partition_is_not_logged() {
    let log = Log::install();
    let for_all = || Identity::unpartitioned().ignore_header("cookie");
    for (number, (layers, is_shared)) in [
        (vec![base().identity(for_all()), base()], true),
        (vec![layer(), layer().identity(for_all()), base()], true),
        (vec![base().identity(per_shop().ignore_header("cookie")), base()], false),
        (vec![base().identity(Identity::new()).identity(per_shop())], false),
        (vec![base(), layer()], false),
        (vec![layer().mode(Mode::Off), base()], false),
        (vec![layer().outgoing(), base()], false),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(shops_share(&app(layers), "/orders").await, is_shared, "{number}");
        log.assert(&[]);
    }
}
