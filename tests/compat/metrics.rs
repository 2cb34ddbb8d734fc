//! The metrics as Prometheus reads them: a service that has met each event must export the series of the release.

use std::{collections::BTreeSet, convert::Infallible, fs, future::pending, sync::Arc, time::Duration};

use axum::{
    Extension, Router,
    body::Body,
    extract::Request,
    http::{HeaderName, StatusCode},
    response::{IntoResponse, Response},
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use serde_json::json;
use support::{LONG, Server};
use tokio::{sync::Notify, task::JoinSet, time::sleep};
use tower::ServiceExt;
use tower_singleflight::{
    BypassReason, ExecutionLimit, Group, IdempotencyLayer, Limits, Mode, Mutex, Overload, SingleflightLayer,
    backend::Memory, settings::BackendSettings,
};

use crate::{
    fixture::Fixture,
    observe::{PATIENCE, until},
    release,
};

const SECOND: Duration = Duration::from_secs(1);

/// Fails if a metric, a label or a value of a label is renamed or removed, or if a metric changes its type.
#[test]
fn released_series_are_exported() {
    let metrics = PrometheusBuilder::new().set_buckets(&[1.0]).unwrap().install_recorder().unwrap();
    let runtime =
        |is_paused| tokio::runtime::Builder::new_current_thread().enable_all().start_paused(is_paused).build().unwrap();
    runtime(true).block_on(serve_requests());
    runtime(true).block_on(use_modes_and_limits());
    runtime(true).block_on(verify_a_hit());
    runtime(false).block_on(use_redis(&metrics));

    let exported = metrics.render();
    let listed = listed_series();
    let missing: Vec<_> = listed.lines().filter(|series| !is_exported(&exported, series)).collect();
    assert!(missing.is_empty(), "these series are missing:\n{}\n\n{exported}", missing.join("\n"));
}

/// Fails if the release has a metric that the fixtures, and therefore the test above, leave out.
#[test]
fn fixtures_list_each_released_metric() {
    let listed = listed_series();
    let source = release::read("src/monitor/metrics.rs");
    let names: Vec<_> = source.split('"').filter(|text| text.starts_with("singleflight_")).collect();
    assert!(names.len() > 20, "the release declares its metrics in another place");

    for name in names {
        assert!(
            listed.split_whitespace().any(|word| word == name),
            "add {name} to {:?}",
            Fixture::Release.file("metrics")
        );
    }
}

/// Returns one series per line: its type, its name, and its labels. `*` stands for any value. A fixture that adds none has no file.
fn listed_series() -> String {
    Fixture::ALL.map(|fixture| fs::read_to_string(fixture.file("metrics")).unwrap_or_default()).concat()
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
        (Off, "off"),
        (Shadow, "shadow"),
        (Extension, "extension"),
        (UniqueHeader, "unique header"),
        (Probe, "probe"),
    ];
    for (reason, text) in reasons {
        assert_eq!(reason.to_string(), text);
    }
}

/// Returns whether the metric has the type, and a series with at least the labels, of a line in a fixture.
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

/// An extension that the layer does not know.
#[derive(Clone)]
struct User;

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
        "/extension" => Extension(User).into_response(),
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
        "/extension",
        "/large",
        "/forbidden",
        "/error",
        "/panic",
    ] {
        let _panics_once = tokio::spawn(get(&one, path)).await;
    }
    send(&one, "PUT", "/hot", ("accept", "*/*")).await;
    send(&one, "PUT", "/error", ("accept", "*/*")).await;
    for header in [("cookie", "a=b"), ("cache-control", "no-store"), ("cache-control", "only-if-cached")] {
        send(&one, "GET", "/bypassed", header).await;
    }
    send(&one, "GET", "/bypassed", ("user-agent", "kube-probe/1.33")).await;
    get(&one.clone().layer(Extension(User)), "/bypassed").await;

    let limited =
        app(layer(&memory).limits(Limits::new().max_waiters(1).overload(Overload::Refuse { retry_after: SECOND })));
    JoinSet::from_iter([(); 3].map(|()| get(&limited, "/refused"))).join_all().await;

    // Its client leaves, and the execution is cancelled later.
    let _elapsed = tokio::time::timeout(SECOND, get(&one, "/endless")).await;
    sleep(LONG).await;
}

/// Provokes the events of the modes, of limits, of codecs, of large bodies and of idempotency keys.
async fn use_modes_and_limits() {
    let memory = Memory::new();
    let group = |name| Group::<String>::new(memory.clone(), name).ttl(LONG);
    let run = |group: &Group<String>, key: u32| {
        let group = group.clone();
        let work = async || {
            sleep(10 * SECOND).await;
            Ok::<_, Infallible>("value".to_owned())
        };
        async move { group.run(key, work).await.unwrap() }
    };

    run(&group("off").mode(Mode::Off), 1).await;
    let shadow = group("shadow").mode(Mode::Shadow);
    for _ in 0..2 {
        run(&shadow, 1).await;
    }
    // More ids than shadow mode observes at a time. Their tasks end with this runtime.
    let flood = shadow.run_many(0..16_400_u32, async |_| pending::<Result<Vec<(u32, String)>, Infallible>>().await);

    let limited = group("limited").max_executions(ExecutionLimit::named("postgres", 1));
    JoinSet::from_iter([1, 2].map(|key| run(&limited, key))).join_all().await;
    JoinSet::from_iter([3, 4].map(|key| run(&limited.clone().wait_timeout(SECOND), key))).join_all().await;
    JoinSet::from_iter([5, 6, 7].map(|key| run(&limited.clone().max_waiters(1), key))).join_all().await;

    // JSON has no NaN, and a text is no number.
    let numbers = Group::<f64>::new(memory.replica(), "numbers").ttl(LONG);
    run(&group("numbers"), 1).await;
    numbers.run(1_u32, async || Ok::<_, Infallible>(f64::NAN)).await.unwrap();

    let send = |app: &Router, request: http::request::Builder, body: &'static str| {
        let response = app.clone().oneshot(request.body(Body::from(body)).unwrap());
        async { response.await.unwrap() }
    };
    let payments =
        Router::new().fallback(handle).layer(IdempotencyLayer::new(memory.clone(), "payments", |_| Some("ada")));
    for body in ["first", "first", "another"] {
        send(&payments, Request::post("/").header("idempotency-key", "7"), body).await;
    }
    send(&payments, Request::post("/"), "").await;

    // The part of a body that only one of two clients has read goes to the disk.
    let layer = SingleflightLayer::new(memory, "downloads").limits(Limits::new().max_body(1000).max_buffered(1000));
    let download = async || {
        let (mut sender, body) = http_body_util::channel::Channel::<axum::body::Bytes>::new(1);
        tokio::spawn(async move {
            for _ in 0..8 {
                sender.send_data(vec![0; 1 << 20].into()).await.ok()?;
            }
            Some(())
        });
        sleep(SECOND).await;
        Body::new(body)
    };
    let downloads = Router::new().fallback(download).layer(layer);
    let (fast, _slow) = tokio::join!(send(&downloads, Request::get("/"), ""), send(&downloads, Request::get("/"), ""));
    axum::body::to_bytes(fast.into_body(), usize::MAX).await.unwrap();

    tokio::select! {
        biased;
        _ = flood => unreachable!("the query never ends"),
        () = std::future::ready(()) => {}
    }
}

/// Provokes a check of `verify`.
async fn verify_a_hit() {
    let settings = serde_json::from_value(json!({ "ttl": "1h", "verify": 1 })).unwrap();
    let layer = SingleflightLayer::new(Memory::new(), "verified").settings(&settings);
    let app = Router::new().fallback(handle).layer(layer);
    for _ in 0..2 {
        app.clone().oneshot(Request::get("/page").body(Body::empty()).unwrap()).await.unwrap();
        sleep(10 * SECOND).await;
    }
}

/// Runs each operation on Redis, uses a lock, and makes Redis refuse writes, close the connections, and stop.
async fn use_redis(metrics: &PrometheusHandle) {
    let mut server = Server::start_with(&[]);
    let settings = json!({
        "address": server.url(), "application": "shop", "connect_timeout": "1h", "budget": "1h", "command_timeout": "1h",
        "transfer_timeout": "1h", "near_cache": 1 << 20, "outage_cache": { "ttl": "1h", "bytes": 1 << 20 },
    });
    let redis = serde_json::from_value::<BackendSettings>(settings).unwrap().connect().await.unwrap();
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

    server.kill();
    until(true, async || {
        group.run(5, async || Ok::<_, Infallible>("a copy".to_owned())).await.unwrap();
        is_exported(&metrics.render(), "counter singleflight_requests_total reason=outage")
    })
    .await;
    // More tags than wait for a retry.
    group.purge_tags((0..10_001).map(|tag| tag.to_string())).await.unwrap_err();
}
