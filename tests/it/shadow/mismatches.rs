//! The responses that shadow mode reports, and those that it does not.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{Router, extract::Request, http::StatusCode, response::IntoResponse};
use metrics_exporter_prometheus::PrometheusBuilder;
use serde_json::json;
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{Identity, backend::Memory};

use super::{finding, findings, outwait_races, read, shadow};
use crate::http::support::{Calls, URI, app, call_number, get, get_with, head, request, secs, send_all, texts};

fn line<'r>(request: &'r Request, name: &str) -> &'r str {
    request.headers().get(name).map_or("", |line| line.to_str().unwrap())
}

/// Fails if a difference between replicas is missed, or if the report has a value or lacks a name.
#[tokio::test(start_paused = true)]
async fn concurrent_difference_names_headers_and_cookies() {
    let (log, memory, calls) = (Log::install(), Memory::new(), Calls::default());
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recorder = metrics::set_default_local_recorder(&recorder);
    let respond =
        |request: &Request, _| ([("x-price", line(request, "x-plan").to_owned())], line(request, "cookie").to_owned());
    let layer = |memory: &Memory| {
        shadow(memory).identity(Identity::new().ignore_cookies(["theme", "_ga"]).ignore_header("x-plan"))
    };
    let other = memory.replica();
    let apps = [&memory, &other].map(|memory| app(&layer(memory), &calls, respond));

    let visit = |secret: &str| {
        let cookie = format!("_ga=same; theme={secret}");
        request("GET", URI, &[("x-plan", secret), ("x-request-id", secret), ("cookie", &cookie), ("accept", "*/*")], "")
    };
    texts(send_all(apps.iter().cloned().zip([visit("s3cret-1"), visit("s3cret-2")])).await).await;

    let expected = json!({
        "layer": "shop", "route": "/report", "requests": 2, "executions": { "miss": 1 }, "comparisons": 1, "concurrent": 1,
        "over_time": 0, "result": { "body": 1, "x-price": 1 }, "request": { "cookie theme": 1, "x-plan": 1 },
    });
    assert_eq!(finding(&memory).await, expected);
    let [message] = <[String; 1]>::try_from(log.take()).unwrap();
    assert!(message.contains("concurrent requests would share a response although theirs differ in: body, x-price"));
    assert!(message.contains("the requests differed in: cookie theme, x-plan;") && !message.contains("s3cret"));

    let metrics = recorder.handle().render();
    for series in [
        r#"singleflight_shadow_requests_total{layer="shop",route="/report"} 2"#,
        r#"singleflight_shadow_executions_total{layer="shop",route="/report",reason="miss"} 1"#,
        r#"singleflight_shadow_comparisons_total{layer="shop",route="/report"} 1"#,
        r#"singleflight_shadow_mismatches_total{layer="shop",route="/report",kind="concurrent"} 1"#,
        r#"singleflight_shadow_mismatches_total{layer="shop",route="/report",kind="over_time"} 0"#,
        r#"singleflight_requests_total{layer="shop",outcome="bypassed",reason="shadow"} 2"#,
    ] {
        assert!(metrics.contains(series), "{series} in {metrics}");
    }
}

/// Fails if an edit looks like a page per user, or if an invalidated edit is reported.
#[tokio::test(start_paused = true)]
async fn change_over_time_is_reported_unless_it_was_invalidated() {
    let (log, memory) = (Log::install(), Memory::new());
    let version = Arc::new(AtomicUsize::new(0));
    let read_version = Arc::clone(&version);
    let layer = shadow(&memory).tags(|_, _| ["report"]);
    let app = app(&layer, &Calls::default(), move |_, _| read_version.load(Ordering::Relaxed).to_string());
    let burst = async || texts(send_all((0..3).map(|_| (app.clone(), get(URI)))).await).await;

    burst().await;
    version.fetch_add(1, Ordering::Relaxed);
    read(&app, request("PUT", URI, &[], "")).await;
    burst().await;
    sleep(secs(1)).await;
    version.fetch_add(1, Ordering::Relaxed);
    layer.handle().purge_tag("report").await.unwrap();
    burst().await;
    sleep(secs(1)).await;
    log.assert(&[]);

    version.fetch_add(1, Ordering::Relaxed);
    burst().await;
    let row = finding(&memory).await;
    assert_eq!((&row["concurrent"], &row["over_time"], &row["comparisons"]), (&json!(0), &json!(3), &json!(9)));
    log.assert(&[&["WARN", "a cached response would differ from the current one in: body", "shorten the TTL"]]);
}

/// Fails if a token for each request looks like an edit, only because a response is cached.
#[tokio::test(start_paused = true)]
async fn concurrent_difference_is_found_during_the_ttl() {
    let memory = Memory::new();
    let app = app(&shadow(&memory), &Calls::default(), call_number);
    read(&app, get(URI)).await;
    texts(send_all((0..4).map(|_| (app.clone(), get(URI)))).await).await;

    let row = finding(&memory).await;
    assert_eq!((&row["concurrent"], &row["over_time"], &row["request"]), (&json!(3), &json!(1), &json!({})));
}

/// Fails if a client that would miss its cookie or its refusal is not reported.
#[tokio::test(start_paused = true)]
async fn status_and_cookie_of_a_later_response_are_mismatches() {
    let memory = Memory::new();
    let app = app(&shadow(&memory), &Calls::default(), |_, call| match call {
        1 => "page".into_response(),
        2 => ([("set-cookie", "a=b")], "page").into_response(),
        _ => (StatusCode::FORBIDDEN, "page").into_response(),
    });
    for _ in 0..3 {
        read(&app, get(URI)).await;
    }
    assert_eq!(finding(&memory).await["result"], json!({ "set-cookie": 1, "status": 1 }));
}

/// Fails if a difference is reported that the mode "on" handles, or that no client would notice.
#[tokio::test(start_paused = true)]
async fn public_page_is_no_mismatch() {
    let (log, memory) = (Log::install(), Memory::new());
    let app = app(&shadow(&memory), &Calls::default(), |request, call| {
        let varying = ["date", "x-request-id", "x-response-time", "server-timing"].map(|name| (name, call.to_string()));
        let (status, body) = match (line(request, "if-none-match"), line(request, "range")) {
            ("", "") => (StatusCode::OK, line(request, "accept-language")),
            ("", _) => (StatusCode::PARTIAL_CONTENT, "d"),
            _ => (StatusCode::NOT_MODIFIED, ""),
        };
        (status, varying, [("vary", "accept-language")], body.to_owned())
    });
    for _ in 0..2 {
        for request in [
            get(URI),
            get_with(URI, "accept-language", "de"),
            get_with(URI, "accept-language", "da"),
            get_with(URI, "if-none-match", "\"1\""),
            get_with(URI, "range", "bytes=0-0"),
            head(URI),
        ] {
            read(&app, request).await;
        }
    }

    let row = finding(&memory).await;
    assert_eq!(
        (&row["requests"], &row["executions"], &row["comparisons"]),
        (&json!(12), &json!({ "miss": 3 }), &json!(3))
    );
    log.assert(&[]);
}

/// Fails if a lasting mismatch floods the log, or if the log has no prediction.
#[tokio::test(start_paused = true)]
async fn log_has_a_summary_and_one_warning_per_minute() {
    let (log, memory) = (Log::install(), Memory::new());
    let app = app(&shadow(&memory).ttl(secs(600)), &Calls::default(), call_number);
    for _ in 0..50 {
        read(&app, get(URI)).await;
    }
    outwait_races().await;
    log.assert(&[&["WARN", "route \"/report\"", "no request header or cookie differed", "Cache-Control: private"]]);

    sleep(secs(15)).await;
    log.assert(&[&["INFO", "would be 98.0 % for 50 requests", "1 miss", "49 over time"]]);
    read(&app, get(URI)).await;
    outwait_races().await;
    log.assert(&[&["WARN"]]);
}

/// Fails if a scanner, or many cookies, hide the route or the number of candidates for the cause.
#[tokio::test(start_paused = true)]
async fn mismatch_is_named_beyond_the_limits_of_routes_and_names() {
    let (log, memory) = (Log::install(), Memory::new());
    let layer = shadow(&memory).identity(Identity::new().ignore_cookies(["c*"]));
    let app = app(&layer, &Calls::default(), call_number);
    let word =
        |number: u32| number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect::<String>();
    texts(send_all((0..120).map(|number| (app.clone(), get(&format!("http://a.test/{}", word(number)))))).await).await;

    for value in 0..2 {
        let cookies: Vec<_> = (0..40).map(|name| format!("c{name}={value}")).collect();
        read(&app, get_with("http://a.test/account", "cookie", &cookies.join("; "))).await;
    }
    outwait_races().await;
    log.assert(&[&["WARN", "route \"/account\"", "and 8 more"]]);
}

/// Fails if clients can invent routes without a bound, or push a declared route out.
#[tokio::test(start_paused = true)]
async fn invented_routes_are_bounded() {
    let memory = Memory::new();
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recorder = metrics::set_default_local_recorder(&recorder);
    let app = Router::new().route("/products/{sku}", axum::routing::get(async || "")).layer(shadow(&memory));
    for number in 0..300_u32 {
        let word: String = number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect();
        read(&app, get(&format!("/{word}"))).await;
    }
    read(&app, get("/products/shoe")).await;

    let metrics = recorder.handle().render();
    assert_eq!(metrics.matches("singleflight_shadow_requests_total{").count(), 102);
    assert!(metrics.contains(r#"singleflight_shadow_requests_total{layer="shop",route="/products/{sku}"} 1"#));
    assert_eq!(findings(&memory).await[0]["route"], "other");
}
