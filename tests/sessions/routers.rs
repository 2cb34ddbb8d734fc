//! An optional layer, and a layer around a whole router.

use std::time::Duration;

use axum::{Router, body::Body, extract::Request, response::IntoResponse, routing::get};
use tokio::net::TcpListener;
use tower::{
    Layer, ServiceExt,
    util::{MapResponseLayer, option_layer},
};
use tower_singleflight::{Outcome, SingleflightLayer, backend::Memory};

fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "shop").ttl(Duration::from_secs(3600)).cache_status(true)
}

fn router() -> Router {
    Router::new().route("/", get(async || "page"))
}

#[tokio::test]
async fn option_layer_needs_the_body_of_axum() {
    for (singleflight, expected) in [(Some(layer()), Some(&Outcome::Led)), (None, None)] {
        let optional =
            option_layer(singleflight.map(|layer| (MapResponseLayer::new(IntoResponse::into_response), layer)));
        let response = router().layer(optional).oneshot(Request::new(Body::empty())).await.unwrap();
        assert_eq!(response.extensions().get(), expected);
    }
}

#[tokio::test]
async fn layer_around_a_router_is_served() {
    let app = Router::new().fallback_service(layer().layer(router()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, app).await });

    reqwest::get(&url).await.unwrap().text().await.unwrap();
    let response = reqwest::get(&url).await.unwrap();
    assert!(response.headers()["cache-status"].to_str().unwrap().starts_with("shop; hit"));
}
