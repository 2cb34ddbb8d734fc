//! The metrics of the feature `metrics`, as Prometheus reads them.

use std::convert::Infallible;

use axum::{
    Router,
    body::Body,
    http::{Request, StatusCode},
    response::{IntoResponse, Response},
    routing::get as on_get,
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{
    BodyKey, Group, Limits, Overload, SingleflightLayer,
    backend::Memory,
    group::{Source, Uncoordinated},
};

use crate::http::support::{Calls, app, get, get_with, millis, secs, send, send_all, spawn};

/// The recorder of one test. Tests run on their own threads.
pub(crate) struct Metrics(PrometheusHandle);

impl Metrics {
    pub(crate) fn install() -> (Self, ::metrics::LocalRecorderGuard<'static>) {
        let recorder: &'static PrometheusRecorder = Box::leak(Box::new(PrometheusBuilder::new().build_recorder()));
        (Self(recorder.handle()), ::metrics::set_default_local_recorder(recorder))
    }

    /// Returns the sum of all series of a metric that have these labels.
    pub(crate) fn sum(&self, metric: &str, labels: &[(&str, &str)]) -> f64 {
        let text = self.0.render();
        let has = |line: &str, (name, value): &(&str, &str)| line.contains(&format!("{name}=\"{value}\""));
        let lines = text.lines().filter(|line| line.split(['{', ' ']).next() == Some(metric));
        let lines = lines.filter(|line| labels.iter().all(|label| has(line, label)));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    }

    pub(crate) fn stream_events(&self, event: &str) -> f64 {
        self.sum("singleflight_streams_total", &[("event", event)])
    }

    pub(crate) fn lease_events(&self, event: &str) -> f64 {
        self.sum("singleflight_leases_total", &[("event", event)])
    }

    /// Fails unless the metric has these series and no others.
    #[track_caller]
    fn assert(&self, metric: &str, label: &str, expected: &[(&str, u32)]) {
        for (value, count) in expected {
            assert_eq!(self.sum(metric, &[(label, value)]), f64::from(*count), "{metric} {value}\n{}", self.0.render());
        }
        let all: u32 = expected.iter().map(|(_, count)| count).sum();
        assert_eq!(self.sum(metric, &[]), f64::from(all), "{}", self.0.render());
    }

    #[track_caller]
    fn assert_requests(&self, expected: &[(&str, u32)]) {
        self.assert("singleflight_requests_total", "outcome", expected);
    }

    #[track_caller]
    fn assert_executions(&self, expected: &[(&str, u32)]) {
        self.assert("singleflight_executions_total", "result", expected);
    }
}

/// Responds as the path wants.
fn respond(request: &Request<Body>, call: usize) -> Response {
    match request.uri().path() {
        "/cookie" => ([("set-cookie", "a=b")], format!("call {call}")).into_response(),
        "/error" => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        "/panic" => panic!("expected"),
        _ => format!("call {call}").into_response(),
    }
}

/// Fails if an outcome is counted twice or not at all.
#[tokio::test(start_paused = true)]
async fn each_outcome_counts_once() {
    let (metrics, _recorder) = Metrics::install();
    let (calls, memory) = (Calls::default(), Memory::new());
    let layer = |memory| SingleflightLayer::new(memory, "shop").ttl(secs(10)).stale_while_revalidate(secs(10));
    let apps = [app(&layer(memory.clone()), &calls, respond), app(&layer(memory.replica()), &calls, respond)];
    let requests = apps.iter().flat_map(|app| (0..10).map(|_| (app.clone(), get("http://a.test/hot"))));
    send_all(requests).await;
    metrics.assert_requests(&[("led", 1), ("joined", 9), ("followed", 10)]);
    metrics.assert_executions(&[("shared", 1)]);
    assert_eq!(metrics.sum("singleflight_wait_seconds_count", &[]), 19.0);
    assert_eq!(metrics.sum("singleflight_wait_seconds_sum", &[]), 19.0);

    send(&apps[0], get("http://a.test/hot")).await;
    sleep(secs(11)).await;
    send(&apps[0], get("http://a.test/hot")).await;
    sleep(secs(2)).await;
    let led = ("led", 1);
    metrics.assert_requests(&[led, ("joined", 9), ("followed", 10), ("hit", 1), ("stale", 1)]);
    metrics.assert_executions(&[("shared", 2)]);

    send(&apps[0], get_with("http://a.test/hot", "cookie", "a=b")).await;
    send(&apps[0], Request::post("http://a.test/hot").body(Body::empty()).unwrap()).await;
    assert_eq!(metrics.sum("singleflight_requests_total", &[("reason", "identity")]), 1.0);
    assert_eq!(metrics.sum("singleflight_requests_total", &[("reason", "method")]), 1.0);
    metrics.assert_executions(&[("shared", 2), ("bypassed", 2)]);
    assert_eq!(metrics.sum("singleflight_requests_total", &[]), 24.0);
    assert_eq!(calls.count(), 4);
    assert_eq!(metrics.sum("singleflight_in_flight", &[]), 0.0);
    assert_eq!(metrics.sum("singleflight_waiters", &[]), 0.0);
}

/// Fails if an early refresh is counted by each replica that tries, or if its request counts as a hit.
#[tokio::test(start_paused = true)]
async fn early_refresh_counts_once() {
    let (metrics, _recorder) = Metrics::install();
    let (calls, memory) = (Calls::default(), Memory::new());
    let apps = [memory.replica(), memory]
        .map(|memory| app(&SingleflightLayer::new(memory, "shop").ttl(secs(10)), &calls, respond));
    send(&apps[0], get("http://a.test/hot")).await;
    sleep(secs(9)).await;
    send_all(apps.iter().cycle().take(6).map(|app| (app.clone(), get("http://a.test/hot")))).await;
    sleep(secs(2)).await;
    metrics.assert_requests(&[("led", 2), ("hit", 5)]);
    metrics.assert_executions(&[("shared", 2)]);
    metrics.assert("singleflight_early_refreshes_total", "layer", &[("shop", 1)]);
}

/// Fails if a purge of several tags counts for each of them, if other replicas count it, or if it counts as an invalidation.
#[tokio::test(start_paused = true)]
async fn purge_counts_once() {
    let (metrics, _recorder) = Metrics::install();
    let memory = Memory::new();
    let [one, other] = [memory.replica(), memory].map(|memory| Group::<u64>::new(memory, "orders"));
    one.purge_tags(["a", "b"]).await.unwrap();
    other.purge_tag("a").await.unwrap();
    one.purge_all().await.unwrap();
    metrics.assert("singleflight_purges_total", "kind", &[("tag", 2), ("all", 1)]);
    metrics.assert("singleflight_invalidations_total", "source", &[]);
}

/// Fails if the share of executions spared is wrong after failures.
#[tokio::test(start_paused = true)]
async fn failed_executions_count() {
    let (metrics, _recorder) = Metrics::install();
    let calls = Calls::default();
    let app = app(&SingleflightLayer::new(Memory::new(), "shop").ttl(secs(10)), &calls, respond);
    send(&app, get("http://a.test/cookie")).await;
    send(&app, get("http://a.test/error")).await;
    metrics.assert_executions(&[("uncacheable", 1), ("failed", 1)]);
    metrics.assert("singleflight_not_cached_total", "reason", &[("set_cookie", 1)]);
    assert!(tokio::spawn(app.clone().oneshot(get("http://a.test/panic"))).await.unwrap_err().is_panic());
    metrics.assert_executions(&[("uncacheable", 1), ("failed", 1), ("panicked", 1)]);
    metrics.assert_requests(&[("led", 3)]);
    assert_eq!(calls.count(), 3);
}

/// Fails if a client that leaves is not counted, or if its execution counts as a failure.
#[tokio::test(start_paused = true)]
async fn client_that_leaves_counts_as_cancelled() {
    let (metrics, _recorder) = Metrics::install();
    let calls = Calls::default();
    let app = app(&SingleflightLayer::new(Memory::new(), "shop"), &calls, respond);
    let request = spawn(&app, get("http://a.test/hot"));
    sleep(millis(500)).await;
    assert_eq!(metrics.sum("singleflight_in_flight", &[]), 1.0);
    request.abort();
    sleep(secs(1)).await;
    metrics.assert_requests(&[("cancelled", 1)]);
    metrics.assert_executions(&[("abandoned", 1)]);
}

/// Fails if both layers count a request.
#[tokio::test(start_paused = true)]
async fn request_through_two_layers_counts_once() {
    for inner in ["shop", "hot"] {
        let (metrics, _recorder) = Metrics::install();
        let (calls, memory) = (Calls::default(), Memory::new());
        let layer = |name| SingleflightLayer::new(memory.clone(), name).ttl(secs(10));
        let handler = on_get({
            let calls = calls.clone();
            async move || {
                sleep(secs(1)).await;
                calls.next().to_string()
            }
        });
        let app = Router::new().route("/hot", handler.layer(layer(inner))).layer(layer("shop"));
        for _ in 0..2 {
            send_all((0..10).map(|_| (app.clone(), get("http://a.test/hot")))).await;
        }
        metrics.assert_requests(&[("led", 1), ("joined", 9), ("hit", 10)]);
        metrics.assert_executions(&[("shared", 1)]);
        assert_eq!(metrics.sum("singleflight_requests_total", &[("layer", inner)]), 20.0);
    }
}

/// Fails if both layers count a request that neither of them coalesces, or if one layer that is applied twice counts twice.
#[tokio::test(start_paused = true)]
async fn bypassing_request_through_two_layers_counts_once() {
    let (metrics, _recorder) = Metrics::install();
    let (calls, memory) = (Calls::default(), Memory::new());
    let layer = |name| SingleflightLayer::new(memory.clone(), name);
    let inner = app(&layer("hot"), &calls, respond);
    let nested = Router::new().fallback_service(inner).layer(layer("shop"));
    send(&nested, get_with("http://a.test/", "cookie", "a=b")).await;
    send(&nested, Request::post("http://a.test/").body(Body::empty()).unwrap()).await;
    metrics.assert_requests(&[("bypassed", 2)]);
    metrics.assert_executions(&[("bypassed", 2)]);
    assert_eq!(metrics.sum("singleflight_requests_total", &[("layer", "hot")]), 2.0);

    let same = layer("same");
    let twice = app(&same, &calls, respond).layer(same);
    send(&twice, get("http://a.test/twice")).await;
    metrics.assert_requests(&[("bypassed", 2), ("led", 1)]);
    metrics.assert_executions(&[("bypassed", 2), ("shared", 1)]);
}

/// Fails if a request that received no response of the handler looks like one that was spared an execution.
#[tokio::test(start_paused = true)]
async fn refused_request_is_not_spared() {
    let (metrics, _recorder) = Metrics::install();
    let limits = Limits::new().max_waiters(1).overload(Overload::Refuse { retry_after: secs(1) });
    let app = app(&SingleflightLayer::new(Memory::new(), "shop").limits(limits), &Calls::default(), respond);
    send_all((0..10).map(|_| (app.clone(), get("http://a.test/")))).await;
    send(&app, get_with("http://a.test/", "cache-control", "only-if-cached")).await;
    metrics.assert_requests(&[("led", 1), ("joined", 1), ("refused", 9)]);
    metrics.assert_executions(&[("shared", 1)]);
}

/// Fails if each id of a batch counts as an execution, although one query loads them all.
#[tokio::test(start_paused = true)]
async fn query_of_a_batch_counts_once() {
    let (metrics, _recorder) = Metrics::install();
    let users: Group<u64> = Group::new(Memory::new(), "users").ttl(secs(10));
    let load = async |ids: Vec<u64>| Ok::<_, Infallible>(ids.into_iter().filter(|id| *id < 9).map(|id| (id, id)));
    users.run_many([7, 8, 9], move |ids| load(ids)).await.unwrap();
    metrics.assert_requests(&[("led", 3)]);
    metrics.assert_executions(&[("shared", 1)]);
}

/// Fails if the requests after an idle time are lost, because the exporter has forgotten the metrics.
#[tokio::test(start_paused = true)]
async fn requests_count_after_a_recorder_was_replaced() {
    let app = app(&SingleflightLayer::new(Memory::new(), "shop").ttl(secs(10)), &Calls::default(), respond);
    for outcome in ["led", "hit", "hit"] {
        let (metrics, _recorder) = Metrics::install();
        send(&app, get("http://a.test/")).await;
        metrics.assert_requests(&[(outcome, 1)]);
    }
}

/// Fails if a request whose content is read first is not counted by its outcome.
#[tokio::test(start_paused = true)]
async fn request_with_content_counts_once() {
    let (metrics, _recorder) = Metrics::install();
    let layer = SingleflightLayer::new(Memory::new(), "search").ttl(secs(10)).body_key(BodyKey::digest());
    let app = Router::new().fallback(async |words: String| words).layer(layer);
    let search = |words: &'static str| Request::post("http://a.test/").body(Body::from(words)).unwrap();
    for _ in 0..2 {
        send(&app, search("a")).await;
    }
    send(&app, get("http://a.test/")).await;
    metrics.assert_requests(&[("led", 2), ("hit", 1)]);
}

/// Fails if the calls of a group are not counted, or not under its name.
#[tokio::test(start_paused = true)]
async fn calls_of_a_group_count() {
    let (metrics, _recorder) = Metrics::install();
    let users: Group<String> = Group::new(Memory::new(), "users").ttl(secs(10)).max_waiters(1);
    let load = || async {
        sleep(secs(1)).await;
        Ok::<_, Infallible>("Ada".to_owned())
    };
    let (one, two, three) = tokio::join!(users.run(7, load), users.run(7, load), users.run_with_source(7, load));
    assert_eq!((one.unwrap(), two.unwrap()), ("Ada".to_owned(), "Ada".to_owned()));
    assert_eq!(three.unwrap().source, Source::Uncoordinated(Uncoordinated::Overloaded));
    users.run(7, load).await.unwrap();
    let fail = || async { Err::<String, _>("expected") };
    users.run(8, fail).await.unwrap_err();
    metrics.assert_requests(&[("led", 2), ("joined", 1), ("bypassed", 1), ("hit", 1)]);
    metrics.assert_executions(&[("shared", 1), ("bypassed", 1), ("failed", 1)]);
    assert_eq!(metrics.sum("singleflight_requests_total", &[("layer", "users")]), 5.0);
}

/// Fails if a gauge keeps a permit or a waiter that is gone, or if work beyond the limit is not counted.
#[tokio::test(start_paused = true)]
async fn permits_and_their_queue_are_counted() {
    let (metrics, _recorder) = Metrics::install();
    let limits = Limits::new().wait_timeout(millis(1500));
    let layer = SingleflightLayer::new(Memory::new(), "shop").max_executions(2).limits(limits);
    let app = app(&layer, &Calls::default(), respond);
    let gauges = || {
        let names = ["singleflight_permits", "singleflight_permits_in_use", "singleflight_permit_queue"];
        names.map(|name| metrics.sum(name, &[("limit", "shop")]))
    };

    for page in 0..5 {
        spawn(&app, get(&format!("http://a.test/{page}")));
    }
    sleep(millis(500)).await;
    assert_eq!(gauges(), [2.0, 2.0, 3.0]);

    sleep(secs(3)).await;
    assert_eq!(gauges(), [2.0, 0.0, 0.0]);
    assert_eq!(metrics.sum("singleflight_permit_wait_seconds_sum", &[]), 2.0);
    metrics.assert("singleflight_permit_overruns_total", "reason", &[("wait_timeout", 1)]);
}

#[cfg(feature = "idempotency")]
#[tokio::test(start_paused = true)]
async fn idempotency_keys_count_each_outcome_once() {
    let (metrics, _guard) = Metrics::install();
    let layer = tower_singleflight::IdempotencyLayer::new(Memory::new(), "payments", |_| Some("ada"))
        .max_response_body(10)
        .wait_timeout(secs(1));
    let echo = async |body: String| {
        sleep(millis(if body == "slow" { 5000 } else { 100 })).await;
        body
    };
    let app = Router::new().fallback(echo).layer(layer);
    let post =
        |header: &str, key: &str, body: &'static str| Request::post("/").header(header, key).body(body.into()).unwrap();
    let keyed = |key, body| post("idempotency-key", key, body);

    send_all(
        [keyed("a", "1"), keyed("a", "1"), keyed("b", "slow"), keyed("b", "slow")]
            .map(|request| (app.clone(), request)),
    )
    .await;
    for request in
        [keyed("a", "1"), keyed("a", "2"), keyed("", ""), keyed("c", "above the limit"), post("x-other", "", "")]
    {
        send(&app, request).await;
    }

    metrics.assert_requests(&[("led", 3), ("followed", 1), ("hit", 1), ("refused", 3), ("bypassed", 1)]);
    for reason in ["in_progress", "key_reused", "malformed_key", "missing_key"] {
        assert_eq!(
            metrics.sum("singleflight_requests_total", &[("layer", "payments"), ("reason", reason)]),
            1.0,
            "{reason}"
        );
    }
    metrics.assert_executions(&[("shared", 2), ("uncacheable", 1)]);
    assert_eq!(metrics.sum("singleflight_in_flight", &[]), 0.0);
}

/// Fails if a series appears only with its first event, in which Prometheus sees no increase.
#[tokio::test(start_paused = true)]
async fn lease_events_start_at_zero() {
    let (metrics, _recorder) = Metrics::install();
    send(&app(&SingleflightLayer::new(Memory::new(), "shop"), &Calls::default(), respond), get("/")).await;

    for event in ["lost", "taken_over", "superseded", "poisoned", "hedged"] {
        assert!(metrics.0.render().contains(&format!("singleflight_leases_total{{event=\"{event}\"}} 0\n")), "{event}");
    }
}

/// Fails if the first unknown outcome creates its series, so that the alert on its increase misses it.
#[cfg(feature = "idempotency")]
#[tokio::test(start_paused = true)]
async fn unknown_outcomes_start_at_zero() {
    let layer = || tower_singleflight::IdempotencyLayer::new(Memory::new(), "payments", |_| Some("ada"));
    let zero = r#"singleflight_requests_total{layer="payments",outcome="refused",reason="outcome_unknown"} 0"#;
    let selector = r#"singleflight_requests_total{reason="outcome_unknown"}"#;
    assert!(include_str!("../../examples/dashboard/alerts.yml").contains(selector));
    let before_the_recorder = Router::new().fallback(async || ()).layer(layer());

    let (metrics, recorder) = Metrics::install();
    drop(layer());
    assert!(metrics.0.render().contains(zero), "before any request");
    drop(recorder);

    let (metrics, _recorder) = Metrics::install();
    send(&before_the_recorder, Request::post("/").body(Body::empty()).unwrap()).await;
    assert!(metrics.0.render().contains(zero), "with a recorder that was installed late");
}
