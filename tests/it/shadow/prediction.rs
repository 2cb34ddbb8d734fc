//! The offload ratio that shadow mode predicts, against that of the mode "on" for the same traffic.

use std::time::Duration;

use axum::{
    Router,
    extract::{Path, Request},
    http::{HeaderMap, StatusCode},
    response::IntoResponse,
    routing::get as on_get,
};
use metrics_exporter_prometheus::PrometheusBuilder;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};
use support::matrix::corners;
use tokio::{task::JoinSet, time::sleep};
use tower_singleflight::{Limits, Mode, SingleflightLayer, backend::Memory};

use super::{finding, findings, read, shadow};
use crate::http::support::{Calls, URI, app, get, get_with, millis, request, secs, send, spawn, text};

const SEED: u64 = 7;
const REQUESTS: usize = 3000;

/// Returns requests of 30 s for two replicas: a few hot products, many cold ones, writes, users, and pages that cannot be shared.
fn traffic() -> Vec<(Duration, usize, Request)> {
    let mut random = StdRng::seed_from_u64(SEED);
    let next = |_| {
        // The frequency of a product falls with its number.
        let product = 2000_f64.powf(random.random::<f64>().powi(2)) as u32;
        let uri = format!("/products/{product}");
        let request = match random.random_range(0..100) {
            0..2 => request("PUT", &uri, &[], ""),
            2..8 => get_with(&uri, "authorization", "Bearer a"),
            8..12 => get("/cart"),
            12..14 => get("/broken"),
            14..17 => request("HEAD", &uri, &[], ""),
            17..22 => get_with(&uri, "if-none-match", "\"1\""),
            22..32 => get_with("/news", "accept-language", ["de", "da", "en"][random.random_range(0..3)]),
            _ => get(&uri),
        };
        (millis(random.random_range(0..30_000)), random.random_range(0..2), request)
    };
    (0..REQUESTS).map(next).collect()
}

fn shop(calls: &Calls) -> Router {
    let calls = calls.clone();
    let product = async |Path(product): Path<u64>, headers: HeaderMap| {
        sleep(millis(20 + product % 5 * 60)).await;
        match headers.contains_key("if-none-match") {
            true => (StatusCode::NOT_MODIFIED, [("etag", "\"1\"")]).into_response(),
            false => ([("etag", "\"1\"")], product.to_string()).into_response(),
        }
    };
    let news = async |headers: HeaderMap| ([("vary", "accept-language")], format!("{:?}", headers["accept-language"]));
    let count = axum::middleware::map_request(move |request: Request| {
        calls.next();
        async {
            sleep(millis(30)).await;
            request
        }
    });
    Router::new()
        .route("/products/{id}", on_get(product).put(async || ()))
        .route("/news", on_get(news))
        .route("/cart", on_get(async || ([("set-cookie", "cart=1")], "cart")))
        .route("/broken", on_get(async || StatusCode::BAD_GATEWAY))
        .layer(count)
}

/// Replays the traffic. Returns the executions, and the findings.
async fn replay(configure: impl Fn(SingleflightLayer) -> SingleflightLayer) -> (usize, Vec<Value>) {
    let (memory, calls) = (Memory::new(), Calls::default());
    let apps = [memory.clone(), memory.replica()]
        .map(|memory| shop(&calls).layer(configure(SingleflightLayer::new(memory, "shop"))));
    let client = |(at, replica, request): (_, usize, _)| {
        let app = apps[replica].clone();
        async move {
            sleep(at).await;
            text(send(&app, request).await).await
        }
    };
    traffic().into_iter().map(client).collect::<JoinSet<_>>().join_all().await;

    let findings = findings(&memory).await;
    (calls.count(), findings)
}

fn total(findings: &[Value], field: &str) -> u64 {
    let count = |value: &Value| {
        value.as_u64().unwrap_or_else(|| value.as_object().unwrap().values().filter_map(Value::as_u64).sum())
    };
    findings.iter().map(|row| count(&row[field])).sum()
}

#[tokio::test(start_paused = true)]
async fn executions_have_their_reasons() {
    let memory = Memory::new();
    let layer = shadow(&memory).limits(Limits::new().max_body(10)).failure_if(|_, body| body == b"sorry");
    let app = app(&layer, &Calls::default(), |request, _| match request.uri().query() {
        Some("cookie") => [("set-cookie", "a=b")].into_response(),
        Some("private") => [("cache-control", "private")].into_response(),
        Some("large") => "more than ten bytes".into_response(),
        Some("sorry") => "sorry".into_response(),
        _ => "page".into_response(),
    });
    for query in ["cookie", "private", "large", "sorry", "page", "page"] {
        read(&app, get(&format!("{URI}?{query}"))).await;
    }
    read(&app, get_with(URI, "cookie", "sid=1")).await;
    read(&app, get_with(URI, "range", "bytes=0-1")).await;
    read(&app, request("DELETE", URI, &[], "")).await;
    let leaving = spawn(&app, get(URI));
    sleep(millis(500)).await;
    leaving.abort();

    let reasons = json!({
        "set_cookie": 1, "cache_control": 1, "too_large": 1, "failed": 1, "miss": 1, "identity": 1, "range": 1, "method": 1, "cancelled": 1,
    });
    let row = finding(&memory).await;
    assert_eq!((&row["requests"], &row["executions"]), (&json!(10), &reasons));
}

/// Fails if replicas sample different keys, or if keys outside the sample reach the store or the counts.
#[tokio::test(start_paused = true)]
async fn sample_has_all_requests_for_its_keys() {
    let memory = Memory::new();
    let apps = [memory.clone(), memory.replica()]
        .map(|memory| Router::new().fallback(async || "page").layer(shadow(&memory).shadow_sample(0.1)));
    for key in 0..500 {
        let uri = format!("/products/{key}");
        read(&apps[0], get(&uri)).await;
        read(&apps[1], get(&uri)).await;
        read(&apps[1], get_with(&uri, "cookie", "sid=1")).await;
    }

    let row = finding(&memory).await;
    let keys = row["executions"]["miss"].as_u64().unwrap();
    assert!((30..70).contains(&keys), "{row}");
    assert_eq!((&row["requests"], &row["executions"]["identity"]), (&json!(3 * keys), &json!(keys)));
    assert!(memory.len() as u64 <= 2 * keys, "{}", memory.len());
}

/// Fails if hanging work makes shadow mode use memory without a bound, or if its flights count as waiting requests.
#[tokio::test(start_paused = true)]
async fn requests_above_the_limit_are_skipped() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recorder = metrics::set_default_local_recorder(&recorder);
    let group = tower_singleflight::Group::<u8>::new(Memory::new(), "users").mode(Mode::Shadow);
    let call = |_| {
        let group = group.clone();
        async move { group.run(1, std::future::pending::<Result<u8, ()>>).await }
    };
    let _calls: JoinSet<_> = (0..16_384 + 5).map(call).collect();
    sleep(secs(1)).await;

    let metrics = recorder.handle().render();
    assert!(metrics.contains("singleflight_shadow_skipped_total{layer=\"users\"} 5\n"), "{metrics}");
    assert!(
        !metrics.lines().any(|line| line.starts_with("singleflight_waiters ") && !line.ends_with(" 0")),
        "{metrics}"
    );
}

mod long {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn predicted_offload_ratio_is_that_of_the_mode_on() {
        for (ttl, stale) in corners([(0, 0), (2, 10), (60, 0)], [(1, 0), (5, 0)]) {
            let layer = |mode| {
                move |layer: SingleflightLayer| layer.ttl(secs(ttl)).stale_while_revalidate(secs(stale)).mode(mode)
            };
            let (executions, _) = replay(layer(Mode::On)).await;
            let (own_executions, findings) = replay(layer(Mode::Shadow)).await;

            let ratio = |executions: f64| 100.0 * (1.0 - executions / REQUESTS as f64);
            let (measured, predicted) = (ratio(executions as f64), ratio(total(&findings, "executions") as f64));
            println!(
                "seed {SEED}, ttl {ttl:>2} s, stale {stale:>2} s: measured {measured:.1} %, predicted {predicted:.1} %"
            );
            assert_eq!((own_executions, total(&findings, "requests")), (REQUESTS, REQUESTS as u64));
            assert!(measured > 5.0 && (measured - predicted).abs() <= 2.0, "{findings:#?}");
            assert_eq!(total(&findings, "concurrent") + total(&findings, "over_time"), 0, "{findings:#?}");
        }
    }
}
