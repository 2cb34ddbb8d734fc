//! Responses with `Vary`, whose records a replica remembers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    routing::{get, post},
};
use http_body_util::BodyExt;
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::SingleflightLayer;

use crate::rig::{Endpoint, MOMENT, Server};

/// Hangs if a request blocks its thread when it looks twice for a variant that a write has purged before its first hit.
#[tokio::test(start_paused = true)]
async fn variant_is_computed_again_after_a_write() {
    let server = Server::start();
    let layer = SingleflightLayer::new(server.connect().await, "shop").ttl(Duration::from_secs(60));
    let calls = Arc::new(AtomicU64::new(0));
    let page = async move || ([("vary", "accept-encoding")], calls.fetch_add(1, Relaxed).to_string());
    let app = Router::new().route("/page", get(page)).route("/other", post(async || ())).layer(layer);
    let read = async |encoding| {
        let request = Request::get("/page").header("accept-encoding", encoding).body(Body::empty()).unwrap();
        let body = app.clone().oneshot(request).await.unwrap().into_body().collect().await.unwrap();
        sleep(MOMENT).await;
        body.to_bytes()
    };

    assert_eq!([read("gzip").await, read("br").await], ["0", "1"]);
    app.clone().oneshot(Request::post("/other").body(Body::empty()).unwrap()).await.unwrap();
    assert_eq!([read("br").await, read("br").await], ["2", "2"]);
}
