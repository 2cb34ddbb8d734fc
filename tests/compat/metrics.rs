//! The metrics as Prometheus reads them: a service that has met each event must export the series of the release.

use std::{collections::BTreeSet, convert::Infallible, future::pending, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{HeaderName, StatusCode},
    response::{IntoResponse, Response},
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio::{sync::Notify, task::JoinSet, time::sleep};
use tower::ServiceExt;
use tower_singleflight::{
    BypassReason, Group, Limits, Mutex, Overload, SingleflightLayer,
    backend::{Memory, Redis},
};

use crate::support::{Server, calls::LONG, calls::PATIENCE, fleet::until};

/// One series per line: its type, its name, and its labels. `*` stands for any value.
const RELEASED: &str = include_str!("fixtures/393e657.metrics");

const SECOND: Duration = Duration::from_secs(1);

/// Fails if a metric, a label or a value of a label is renamed or removed, or if a metric changes its type.
#[test]
fn released_series_are_exported() {
    let metrics = PrometheusBuilder::new().set_buckets(&[1.0]).unwrap().install_recorder().unwrap();
    let runtime =
        |is_paused| tokio::runtime::Builder::new_current_thread().enable_all().start_paused(is_paused).build().unwrap();
    runtime(true).block_on(serve_requests());
    runtime(false).block_on(use_redis(&metrics));

    let exported = metrics.render();
    let missing: Vec<_> = RELEASED.lines().filter(|series| !is_exported(&exported, series)).collect();
    assert!(missing.is_empty(), "these series of the release are missing:\n{}\n\n{exported}", missing.join("\n"));
}

/// The label `reason` has these texts, with underscores. The test above provokes only some of them.
#[test]
fn bypass_reasons_keep_their_texts() {
    use BypassReason::*;

    let reasons = [
        (Method, "method"),
        (Content, "content"),
        (Identity, "identity"),
        (NoStore, "no-store"),
        (Override, "override"),
        (Upgrade, "upgrade"),
        (EventStream, "event stream"),
        (Range, "range"),
        (Conditional, "conditional"),
        (OnlyIfCached, "only-if-cached"),
        (Directive, "directive"),
        (Expect, "expect"),
        (NoKey, "no key"),
        (Nested, "nested"),
        (Uncacheable, "uncacheable"),
        (NoCache, "no-cache"),
        (Variants, "variants"),
        (WaitTimeout, "wait timeout"),
        (BackendUnavailable, "backend unavailable"),
        (RepeatedFailures, "repeated failures"),
        (LeaseLost, "lease lost"),
        (Deadline, "deadline exceeded"),
        (Overloaded, "overloaded"),
    ];
    for (reason, text) in reasons {
        assert_eq!(reason.to_string(), text);
    }
}

/// Returns whether the metric has the type, and a series with at least the labels, of a line of [`RELEASED`].
fn is_exported(exported: &str, series: &str) -> bool {
    let words: Vec<_> = series.split(' ').collect();
    let [kind, name, labels @ ..] = &words[..] else { panic!("a type and a name: {series}") };
    let sample = if *kind == "histogram" { format!("{name}_count") } else { (*name).to_owned() };

    let has_labels = |line: &str| {
        let found: BTreeSet<_> = line.split(['{', ',', '}']).map(|label| label.replace('"', "")).collect();
        labels.iter().all(|label| match label.strip_suffix('*') {
            Some(name) => found.iter().any(|found| found.starts_with(name)),
            None => found.contains(*label),
        })
    };
    let mut samples = exported.lines().filter(|line| line.split(['{', ' ']).next() == Some(&sample));
    exported.contains(&format!("# TYPE {name} {kind}\n")) && samples.any(has_labels)
}

/// Takes a second, and responds as the path says.
async fn handle(request: Request) -> Response {
    sleep(SECOND).await;
    let with = |name, value| [(HeaderName::from_static(name), value)].into_response();
    match request.uri().path() {
        "/cookie" => with("set-cookie", "a=b"),
        "/private" => with("cache-control", "private"),
        "/token" => with("x-csrf-token", "secret"),
        "/vary" => with("vary", "*"),
        "/events" => with("content-type", "text/event-stream"),
        "/coded" => with("transfer-encoding", "gzip"),
        "/tags" => with("cache-groups", "\"unclosed"),
        "/large" => "x".repeat(2000).into_response(),
        "/forbidden" => StatusCode::FORBIDDEN.into_response(),
        "/error" => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        "/panic" => panic!("expected"),
        "/endless" => pending().await,
        _ => "page".into_response(),
    }
}

/// Provokes each outcome of a request, and each result of an execution.
async fn serve_requests() {
    let memory = Memory::new();
    let layer = |memory: &Memory| {
        SingleflightLayer::new(memory.replica(), "shop").ttl(10 * SECOND).limits(Limits::new().max_body(1000))
    };
    let app = |layer: SingleflightLayer| Router::new().fallback(handle).layer(layer);
    let send = |app: &Router, method: &str, path: &str, header: (&str, &str)| {
        let request = Request::builder().method(method).uri(path).header(header.0, header.1);
        let response = app.clone().oneshot(request.body(Body::empty()).unwrap());
        async { drop(axum::body::to_bytes(response.await.unwrap().into_body(), usize::MAX).await) }
    };
    let get = |app: &Router, path: &str| send(app, "GET", path, ("accept", "*/*"));
    let [one, other] = [app(layer(&memory)), app(layer(&memory))];

    // Led, joined and followed. Two hits shortly before the expiry start a refresh.
    JoinSet::from_iter([&one, &one, &other].map(|app| get(app, "/hot"))).join_all().await;
    sleep(9 * SECOND).await;
    for _ in 0..3 {
        get(&one, "/hot").await;
    }

    let with_stale = app(layer(&memory).stale_while_revalidate(LONG));
    get(&with_stale, "/stale").await;
    sleep(11 * SECOND).await;
    get(&with_stale, "/stale").await;

    for path in [
        "/cookie",
        "/private",
        "/token",
        "/vary",
        "/events",
        "/coded",
        "/tags",
        "/large",
        "/forbidden",
        "/error",
        "/panic",
    ] {
        let _panics_once = tokio::spawn(get(&one, path)).await;
    }
    send(&one, "PUT", "/hot", ("accept", "*/*")).await;
    for header in [("cookie", "a=b"), ("cache-control", "no-store"), ("cache-control", "only-if-cached")] {
        send(&one, "GET", "/bypassed", header).await;
    }

    let limited =
        app(layer(&memory).limits(Limits::new().max_waiting(1).overload(Overload::Refuse { retry_after: SECOND })));
    JoinSet::from_iter([(); 3].map(|()| get(&limited, "/refused"))).join_all().await;

    // Its client leaves, and the execution is cancelled later.
    let _elapsed = tokio::time::timeout(SECOND, get(&one, "/endless")).await;
    sleep(LONG).await;
}

/// Runs each operation on Redis, uses a lock, and makes Redis close the connections.
async fn use_redis(metrics: &PrometheusHandle) {
    let server = Server::start_with(&[]);
    let builder = Redis::builder("shop").budget(PATIENCE).command_timeout(PATIENCE).near_cache(1 << 20);
    let redis = builder.connect(&server.url()).await.unwrap();
    let group: Group<String> = Group::new(redis.clone(), "values").ttl(LONG);
    let until_exported = async |series| until(true, async || is_exported(&metrics.render(), series)).await;

    let renewed = Arc::new(Notify::new());
    let work = Arc::clone(&renewed).notified_owned();
    let work = async move || {
        work.await;
        Ok::<_, Infallible>("slow".to_owned())
    };
    let (value, ()) = tokio::join!(group.run(1, work), async {
        until_exported("histogram singleflight_backend_seconds operation=renew").await;
        renewed.notify_one();
    });
    assert_eq!(value.unwrap(), "slow");

    group.run(2, async || Err::<String, _>("expected")).await.unwrap_err();
    group.put(3, &crate::samples::noise(100_000)).await.unwrap();
    group.get(3).await.unwrap();
    // A copy is used once Redis has proven that messages arrive.
    until(true, async || {
        group.run(3, async || Err::<String, _>("it is cached")).await.unwrap();
        is_exported(&metrics.render(), "counter singleflight_near_hits_total")
    })
    .await;
    group.invalidate(3).await.unwrap();
    group.purge_tag("tag").await.unwrap();
    Mutex::new(redis.clone(), "stock").label("stock").ttl(LONG).with_lock(async || ()).await.unwrap();
    redis.drain(PATIENCE).await;

    let () = server.run(&["ACL", "SETUSER", "default", "-evalsha", "-eval"]).await;
    group.invalidate(4).await.unwrap_err();

    let _: u32 = server.run(&["CLIENT", "KILL", "TYPE", "pubsub"]).await;
    until_exported("counter singleflight_backend_reconnects_total").await;
}
