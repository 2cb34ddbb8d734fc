//! APIs that page with a `Range` in another unit than bytes.

use axum::{Router, extract::Request, http::StatusCode};
use serde_json::json;
use tokio::time::{Instant, sleep};
use tower_singleflight::{BypassReason, HttpCaching, Mode, Outcome, SingleflightLayer, backend::Memory};

use crate::{
    http::support::{Calls, app, get, get_with, header, is_hit, layer, outcome, request, secs, send, send_all, text},
    shadow::page_data,
};

const URI: &str = "http://a.test/rows";

const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

/// Answers each page with a 200 that names its `Range`. The page `broken` fails.
fn rows(layer: &SingleflightLayer) -> Router {
    app(layer, &Calls::default(), |request: &Request, _| {
        let ranges: Vec<_> = request.headers().get_all("range").iter().map(|line| line.to_str().unwrap()).collect();
        let page = if ranges.is_empty() { "first".to_owned() } else { ranges.join(" ") };
        let status = if page == "broken" { StatusCode::BAD_GATEWAY } else { StatusCode::OK };
        let headers = [("cache-control", "max-age=60"), ("etag", "\"1\""), ("last-modified", DATE), ("vary", "range")];
        (status, headers, [("x-page", page.clone())], page)
    })
}

/// Fails if a later page is answered from the first one, is confirmed by its validators, or takes its place in the cache.
#[tokio::test(start_paused = true)]
async fn range_in_another_unit_reaches_the_handler() {
    let with_parts = || layer().http_caching(HttpCaching::new().cache_ranges(true));
    for layer in [layer().ttl(secs(60)), layer().ttl(secs(60)).outgoing(), with_parts()] {
        let app = rows(&layer);
        assert_eq!(text(send(&app, get_with(URI, "range", "items=0-9")).await).await, "items=0-9");
        assert_eq!(text(send(&app, get(URI)).await).await, "first");

        for range in ["items=20-29", "10-19", "id ]30..; max=10", "bytes", "bytesize=0-1"] {
            for (method, condition) in [
                ("GET", ("accept", "*/*")),
                ("HEAD", ("accept", "*/*")),
                ("GET", ("if-modified-since", DATE)),
                ("GET", ("if-none-match", "\"1\"")),
                ("GET", ("if-range", "\"0\"")),
            ] {
                let response = send(&app, request(method, URI, &[("range", range), condition], "")).await;
                assert_eq!(
                    outcome(&response),
                    Outcome::Bypassed(BypassReason::Range),
                    "{method} {range} {condition:?}"
                );
                assert_eq!(header(&response, "x-page"), Some(range));
            }
        }

        let two_lines = request("GET", URI, &[("range", "bytes=0-1"), ("range", "10-19")], "");
        assert_eq!(text(send(&app, two_lines).await).await, "bytes=0-1 10-19");
        let only_cached = request("GET", URI, &[("range", "10-19"), ("cache-control", "only-if-cached")], "");
        assert_eq!(send(&app, only_cached).await.status(), 504);

        for request in [get(URI), get_with(URI, "range", "bytes=x"), get_with(URI, "range", "Bytes=3-1")] {
            let response = send(&app, request).await;
            assert!(is_hit(&response));
            assert_eq!(text(response).await, "first");
        }
    }
}

/// Fails if the stale first page replaces the error of a later one.
#[tokio::test(start_paused = true)]
async fn range_in_another_unit_keeps_its_error() {
    let app = rows(&layer().ttl(secs(60)).stale_if_error(secs(600)));
    send(&app, get(URI)).await;
    sleep(secs(61)).await;
    assert_eq!(send(&app, get_with(URI, "range", "broken")).await.status(), 502);
}

/// Fails if a made-up unit lets clients around `max_executions`.
#[tokio::test(start_paused = true)]
async fn range_in_another_unit_waits_for_a_permit() {
    let app = rows(&layer().ttl(secs(60)).max_executions(1));
    send(&app, get(URI)).await;

    let start = Instant::now();
    send_all((0..3).map(|_| (app.clone(), get_with(URI, "range", "10-19")))).await;
    assert_eq!(start.elapsed().as_secs(), 3);
}

/// Fails if shadow mode predicts a hit for a later page.
#[tokio::test(start_paused = true)]
async fn range_in_another_unit_is_predicted_as_an_execution() {
    let memory = Memory::new();
    let app = rows(&SingleflightLayer::new(memory.clone(), "rows").ttl(secs(60)).mode(Mode::Shadow));
    for request in [get(URI), get_with(URI, "range", "10-19")] {
        text(send(&app, request).await).await;
        sleep(secs(1)).await;
    }
    assert_eq!(page_data(&memory).await["shadow"][0]["executions"], json!({ "miss": 1, "range": 1 }));
}
