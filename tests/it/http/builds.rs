//! The recipe for rolling deploys in `docs/production.md`.

use axum::{Router, routing::get as on_get};
use http::{HeaderMap, StatusCode};
use tokio::time::sleep;
use tower_singleflight::{HttpCaching, SingleflightLayer, backend::Memory};

use super::support::{get, secs, send, text};

/// Returns a replica with `id` in the keys of its pages. Its responses name the `build`, but their date is that of the data.
fn replica(memory: &Memory, build: &'static str, id: &'static str) -> Router {
    let handler = on_get(async move |request: HeaderMap| match request.contains_key("if-modified-since") {
        true => Err(StatusCode::NOT_MODIFIED),
        false => Ok(([("last-modified", "Sun, 06 Nov 1994 08:49:37 GMT")], build)),
    });
    let layer = SingleflightLayer::new(memory.replica(), "shop").ttl(secs(60)).http_caching(HttpCaching::new());
    let layer = layer.max_executions(20);
    let per_build = layer.clone().key(move |key| key.part(id));

    let pages = Router::new().route("/", handler.clone());
    let api = Router::new().route("/api", handler);
    pages.layer(per_build).merge(api.layer(layer))
}

/// Fails if a rolled-back page survives despite the recipe, if it goes away without the recipe, or if other routes start cold.
#[tokio::test(start_paused = true)]
async fn rollback_replaces_a_page_only_if_its_key_names_the_build() {
    for (ids, expected) in [(["0.1.0", "0.1.0"], "broken"), (["5f0c1d2", "9be41a7"], "restored")] {
        let memory = Memory::new();
        let broken = replica(&memory, "broken", ids[0]);
        for uri in ["/", "/api"] {
            text(send(&broken, get(uri)).await).await;
        }

        let restored = replica(&memory, "restored", ids[1]);
        assert_eq!(text(send(&restored, get("/api")).await).await, "broken");
        for _ in 0..3 {
            assert_eq!(text(send(&restored, get("/")).await).await, expected);
            sleep(secs(61)).await;
        }
    }
}
