//! axum-prometheus, which uses version 0.24 of the facade `metrics`.

use std::time::Duration;

use axum::{Router, body::Body, extract::Request, routing::get};
use axum_prometheus::PrometheusMetricLayer;
use tower::ServiceExt;
use tower_singleflight::{SingleflightLayer, backend::Memory};

#[tokio::test]
async fn axum_prometheus_exports_our_series() {
    let (prometheus, metrics) = PrometheusMetricLayer::pair();
    let singleflight = SingleflightLayer::new(Memory::new(), "exported").ttl(Duration::from_secs(3600));
    let app = Router::new().route("/", get(async || "page")).layer(singleflight).layer(prometheus);
    for _ in 0..3 {
        app.clone().oneshot(Request::new(Body::empty())).await.unwrap();
    }

    let text = metrics.render();
    assert!(text.contains("axum_http_requests_total{"), "{text}");
    assert!(text.contains("singleflight_requests_total{layer=\"exported\",outcome=\"hit\"} 2\n"), "{text}");
    assert!(text.contains("singleflight_executions_total{layer=\"exported\",result=\"shared\"} 1\n"), "{text}");
}
