//! Responses with `Vary`: each request receives its variant, and each variant costs one execution.

use std::{future::poll_fn, task::Poll};

use axum::{Router, extract::Request};
use fakes::faulty_backend::FaultyBackend;
use tokio::time::{Instant, sleep};
use tower_singleflight::{BypassReason, HttpCaching, Outcome, SingleflightLayer, backend::Memory};

use crate::http::support::{
    Calls, app, fleet, get_with, join_all, layer, millis, outcome, secs, send, send_all, spawn, text, texts,
    trusting_vary,
};

const URI: &str = "http://a.test/report";

/// Returns the values that a request has in a header.
fn values(request: &Request, name: &str) -> String {
    let lines = request.headers().get_all(name).iter().map(|line| line.to_str().unwrap());
    format!("{name}: {:?}", lines.collect::<Vec<_>>())
}

/// Returns two replicas whose responses vary on the header `name`, and contain its values.
fn replicas(calls: &Calls, ttl: u64, name: &'static str) -> [Router; 2] {
    fleet(
        |layer| trusting_vary(layer).ttl(secs(ttl)),
        calls,
        move |request, _| ([("vary", name)], values(request, name)),
    )
}

/// Returns `each` requests per language and replica.
fn requests(apps: &[Router], each: usize, languages: &[&str]) -> Vec<(Router, Request)> {
    let repeated = apps.iter().flat_map(|app| (0..each).map(move |_| app));
    repeated
        .flat_map(|app| languages.iter().map(|language| (app.clone(), get_with(URI, "accept-language", language))))
        .collect()
}

async fn assert_own_variants(requests: Vec<(Router, Request)>) -> Vec<Outcome> {
    let expected: Vec<_> = requests.iter().map(|(_, request)| values(request, "accept-language")).collect();
    let mut outcomes = Vec::new();
    for (response, expected) in send_all(requests).await.into_iter().zip(expected) {
        outcomes.push(outcome(&response));
        assert_eq!(text(response).await, expected);
    }
    outcomes
}

const LANGUAGES: [&str; 4] = ["de", "da", "en", "fr"];

/// The first response reveals `Vary`, so the other variants run a second later. After that, all run at the same time.
#[tokio::test(start_paused = true)]
async fn burst_executes_each_variant_once() {
    for number in [1, 2] {
        let calls = Calls::default();
        let apps = &replicas(&calls, 0, "accept-language")[..number];
        for (seconds, executions) in [(2, 4), (1, 8), (1, 12)] {
            let start = Instant::now();
            assert_own_variants(requests(apps, 10, &LANGUAGES)).await;
            assert_eq!((start.elapsed().as_secs(), calls.count()), (seconds, executions), "replicas: {number}");
            sleep(secs(1)).await;
        }
    }
}

/// Fails if requests that mean the same run twice, or if the handler receives another form than the one that selects its response.
#[tokio::test(start_paused = true)]
async fn requests_that_mean_the_same_share_on_request() {
    for (normalizes, executions) in [(true, 1), (false, 3)] {
        let (calls, caching) = (Calls::default(), HttpCaching::new().normalize_headers(normalizes));
        let respond = |request: &Request, _| {
            ([("vary", "accept-language"), ("cache-control", "max-age=60")], values(request, "accept-language"))
        };
        let [app, _] = fleet(|layer| layer.http_caching(caching.clone()), &calls, respond);
        for language in ["DE;q=0.50 , en", "en,de;q=0.5", "en, de;q=0.5"] {
            let received = text(send(&app, get_with(URI, "accept-language", language)).await).await;
            let expected = if normalizes { "en, de;q=0.5" } else { language };
            assert_eq!(received, format!("accept-language: {:?}", [expected]));
        }
        assert_eq!(calls.count(), executions);
    }
}

#[tokio::test(start_paused = true)]
async fn each_variant_is_cached() {
    let calls = Calls::default();
    let apps = replicas(&calls, 60, "accept-language");
    assert_own_variants(requests(&apps, 3, &LANGUAGES)).await;
    assert_eq!(calls.count(), 4);
    for _ in 0..2 {
        let outcomes = assert_own_variants(requests(&apps, 2, &LANGUAGES)).await;
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Hit { .. })), "{outcomes:?}");
    }
    // A replica learns the variants from the first cached response.
    assert_eq!(calls.count(), 4);
}

#[tokio::test(start_paused = true)]
async fn invented_encodings_do_not_affect_other_clients() {
    let calls = Calls::default();
    let apps = replicas(&calls, 60, "accept-encoding");
    for number in 0..40 {
        send(&apps[0], get_with(URI, "accept-encoding", &format!("x{number}"))).await;
    }
    // Browsers list the same codings in different ways.
    let lists = ["gzip, deflate, br", "br;q=1.0, gzip;q=0.8, deflate", "deflate,gzip,br"];
    for executions in [1, 0] {
        let before = calls.count();
        let requests =
            apps.iter().flat_map(|app| lists.map(|list| (app.clone(), get_with(URI, "accept-encoding", list))));
        let responses = send_all(requests).await;
        assert_eq!(calls.count() - before, executions);
        assert!(responses.iter().all(|response| !matches!(outcome(response), Outcome::Bypassed(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn vary_header_may_change_after_expiry() {
    let calls = Calls::default();
    let layer = SingleflightLayer::new(Memory::new(), "test").ttl(secs(5));
    let app = app(&layer, &calls, |request, call| {
        let name = if call <= 2 { "accept-language" } else { "x-tenant" };
        ([("vary", name)], values(request, name))
    });
    for language in ["de", "da"] {
        send(&app, get_with(URI, "accept-language", language)).await;
    }
    sleep(secs(6)).await;
    for _ in 0..2 {
        for tenant in ["a", "b"] {
            let response = send(&app, get_with(URI, "x-tenant", tenant)).await;
            assert_eq!(text(response).await, format!("x-tenant: [{tenant:?}]"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stale_variant_is_served_only_to_matching_requests() {
    let calls = Calls::default();
    let memory = Memory::new();
    let app = |memory: &Memory| {
        let layer = SingleflightLayer::new(memory.clone(), "test").ttl(secs(5)).stale_while_revalidate(secs(60));
        app(&layer, &calls, |request, _| ([("vary", "accept-language")], values(request, "accept-language")))
    };
    send(&app(&memory), get_with(URI, "accept-language", "de")).await;
    sleep(secs(6)).await;
    // A replica that knows no variants finds the stale German response, and has to refresh it.
    let new_replica = app(&memory.replica());
    assert_own_variants(requests(&[new_replica], 3, &["da"])).await;
    assert_own_variants(requests(&[app(&memory)], 1, &["de", "da"])).await;
}

/// Fails if a request is sent to refresh another variant, which is purged before that work starts. Its client then finds it gone.
#[tokio::test(start_paused = true)]
async fn request_keeps_its_call_when_the_foreign_variant_to_refresh_is_purged() {
    let calls = Calls::default();
    let memory = Memory::new();
    let configure =
        |layer: SingleflightLayer| layer.ttl(secs(5)).stale_while_revalidate(secs(60)).tags(|_, _| ["report"]);
    let respond = |request: &Request, _| ([("vary", "accept-language")], values(request, "accept-language"));
    let other = app(&configure(SingleflightLayer::new(memory.replica(), "test")), &calls, respond);
    send(&other, get_with(URI, "accept-language", "de")).await;
    sleep(secs(6)).await;

    // This replica knows no variants yet, and its only permit is taken for a second.
    let backend = FaultyBackend::slow(memory, |_| secs(1) / 100);
    let layer = configure(SingleflightLayer::new(backend, "test")).max_executions(1);
    let app = app(&layer, &calls, respond);
    let busy = spawn(&app, get_with("http://a.test/busy", "accept-language", "de"));
    sleep(secs(1) / 10).await;

    // Its client is not polled again until the refresh has left the queue.
    let mut danish = Box::pin(send(&app, get_with(URI, "accept-language", "da")));
    assert!(poll_fn(|cx| Poll::Ready(danish.as_mut().poll(cx))).await.is_pending());
    sleep(secs(1) / 10).await;
    layer.handle().purge_tag("report").await.unwrap();
    busy.await.unwrap();
    sleep(secs(1) / 10).await;

    assert_eq!(text(danish.await).await, r#"accept-language: ["da"]"#);
}

/// Each response varies on one more header, so it is of no use to the requests that have waited for it.
///
/// Fails if a request follows such responses without end, or gives up before its third key.
#[tokio::test(start_paused = true)]
async fn request_bypasses_after_three_foreign_variants() {
    const NAMES: [&str; 6] = ["x-a", "x-b", "x-c", "x-d", "x-e", "x-f"];
    let calls = Calls::default();
    let app = app(&trusting_vary(layer()), &calls, |request, _| {
        let own = NAMES.iter().position(|name| request.headers().contains_key(*name)).unwrap();
        ([("vary", NAMES[..=own].join(", "))], NAMES[own])
    });

    let mut requests = Vec::new();
    for name in NAMES {
        requests.push(spawn(&app, get_with(URI, name, "1")));
        sleep(millis(1)).await;
    }
    let responses = join_all(requests).await;

    let outcomes: Vec<_> = responses.iter().map(outcome).collect();
    assert_eq!(outcomes[..3], [Outcome::Led; 3]);
    assert_eq!(outcomes[3..], [Outcome::Bypassed(BypassReason::Variants); 3]);
    assert_eq!(texts(responses).await, NAMES);
}
