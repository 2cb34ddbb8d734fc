//! The counts of requests that pass several layers.

use axum::{Router, middleware::map_response, response::Response};
use support::log::Log;
use tokio::time::{sleep, timeout};
use tower_singleflight::{GrpcSingleflightLayer, Identity, Mode, backend::Memory};

use super::{read, shadow};
use crate::{
    http::support::{Calls, app, get, millis, request, secs},
    monitoring::Metrics,
};

const MODES: [Mode; 3] = [Mode::On, Mode::Shadow, Mode::Off];
const TOKEN: &[(&str, &str)] = &[("authorization", "Bearer ann")];

/// Returns a service whose inner layer shares among signed-in users. Middleware between the layers builds a new response.
fn guarded(outer: Mode, inner: Mode) -> Router {
    let base = shadow(&Memory::new());
    let inner = base.clone().mode(inner).identity(Identity::new().ignore_header("authorization"));
    let rebuild = map_response(async |response: Response| Response::new(response.into_body()));
    app(&inner, &Calls::default(), |_, _| "page").layer(rebuild).layer(base.mode(outer))
}

/// Returns the requests, and the requests and executions of shadow mode.
fn counts(metrics: &Metrics) -> [u32; 3] {
    ["requests", "shadow_requests", "shadow_executions"]
        .map(|name| metrics.sum(&format!("singleflight_{name}_total"), &[]) as u32)
}

/// Fails if an outer layer counts a read, a bypass or a write that an inner layer counts too, even if its client leaves.
#[tokio::test(start_paused = true)]
async fn request_counts_once_under_two_layers() {
    for (outer, inner) in MODES.into_iter().flat_map(|outer| MODES.map(|inner| (outer, inner))) {
        for (method, headers, patience, executions) in [
            ("GET", &[][..], secs(5), 1),
            ("GET", TOKEN, secs(5), 1),
            ("GET", &[("cookie", "session=ann")], secs(5), 3),
            ("GET", &[("cache-control", "no-store")], secs(5), 3),
            ("PUT", TOKEN, secs(5), 3),
            ("GET", &[], millis(500), 3),
            ("GET", TOKEN, millis(500), 3),
            ("PUT", TOKEN, millis(500), 3),
        ] {
            let (metrics, _recorder) = Metrics::install();
            let app = guarded(outer, inner);
            for _ in 0..3 {
                let _ = timeout(patience, read(&app, request(method, "/", headers, ""))).await;
                sleep(secs(3)).await;
            }

            let expected = if inner == Mode::Shadow { [3, 3, executions] } else { [3, 0, 0] };
            assert_eq!(counts(&metrics), expected, "{outer:?} {inner:?} {method} {headers:?} {patience:?}");
        }
    }
}

/// Fails if the outer layer names a credential whose requests the inner layer would share.
#[tokio::test(start_paused = true)]
async fn outer_layer_gives_no_advice_about_a_request_that_it_leaves() {
    let log = Log::install();
    read(&guarded(Mode::Shadow, Mode::Shadow), request("GET", "/", TOKEN, "")).await;
    log.assert(&[]);
}

/// Fails if an inner layer that would only pass a request on takes it away from the prediction.
#[tokio::test(start_paused = true)]
async fn page_is_predicted_despite_an_inner_layer_for_grpc() {
    let (metrics, _recorder) = Metrics::install();
    let memory = Memory::new();
    let grpc = GrpcSingleflightLayer::new(memory.clone(), "calls").methods(["/shop.Prices/Get"]).mode(Mode::Shadow);
    let app = Router::new().fallback(async || "page").layer(grpc).layer(shadow(&memory));

    for _ in 0..3 {
        read(&app, get("/")).await;
    }
    read(&app, request("GET", "/", TOKEN, "")).await;
    assert_eq!(counts(&metrics), [4, 4, 2]);
    assert_eq!(metrics.sum("singleflight_shadow_requests_total", &[("layer", "shop")]), 4.0);
}
