//! An application on axum 0.7, whose `OriginalUri` the layer cannot read.

use axum_0_7::{Router, body::Body, extract::Request, routing::get};
use support::log::Log;
use tower::ServiceExt;
use tower_singleflight::{BodyKey, GrpcSingleflightLayer, Mode, SingleflightLayer, backend::Memory};

fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "shop")
}

fn orders() -> Router {
    Router::new().route("/orders", get(async || "orders"))
}

/// Fails if tenants below different prefixes share responses silently, or if each request is logged.
#[tokio::test(start_paused = true)]
async fn request_from_axum_0_7_is_logged_once() {
    let log = Log::install();
    for orders in [
        orders().layer(layer()),
        orders().layer(layer().mode(Mode::Shadow)),
        orders().layer(layer().body_key(BodyKey::digest())),
        orders().layer(GrpcSingleflightLayer::new(Memory::new(), "shop").methods(["/shop.Orders/List"])),
    ] {
        let app = Router::new().nest("/:tenant", orders);
        let send = |uri| app.clone().oneshot(Request::get(uri).body(Body::empty()).unwrap());

        send("/acme/orders").await.unwrap();
        log.assert(&[&["WARN", "\"shop\"", "another major version of axum", "`nest`", "axum 0.8"]]);
        send("/globex/orders").await.unwrap();
        log.assert(&[]);
    }
}

/// Fails if the supported version is logged, or a client that only borrows axum's body type.
#[tokio::test(start_paused = true)]
async fn axum_0_8_and_outgoing_requests_are_not_logged() {
    let log = Log::install();
    let request = || Request::get("http://shop.test/orders").body(String::new()).unwrap();

    axum::Router::new().fallback(async || "orders").layer(layer()).oneshot(request()).await.unwrap();
    orders().layer(layer().outgoing()).oneshot(request()).await.unwrap();
    log.assert(&[]);
}
