//! Each replica answers its own health checks and scrapes.

use axum::extract::Request;
use http::StatusCode;
use tokio::time::{Instant, sleep};
use tower_singleflight::{BypassReason, Outcome};

use crate::{
    fleet::Fleet,
    http::support::{
        Calls, URI, app, caching_fleet, call_number, get, get_with, is_hit, layer, millis, outcome, request, secs,
        send, send_all, spawn,
    },
};

fn at(host: &str, path: &str) -> Request {
    get_with(path, "host", host)
}

#[tokio::test(start_paused = true)]
async fn broken_replica_reports_its_own_health() {
    let probes: [fn() -> Request; 13] = [
        || at("shop.example", "/health"),
        || at("shop.example", "/healthz?full"),
        || at("shop.example", "/livez"),
        || at("shop.example", "/readyz"),
        || get_with(URI, "user-agent", "Render/1.0"),
        || at("10.1.0.7:3000", "/healthz"),
        || at("203.0.113.9", "/ready/"),
        || at("[::1]:3000", "/api/health?full"),
        || at("localhost:3000", "/metrics"),
        || at("127.0.0.1", "/actuator/health/readiness"),
        || get("/health"),
        || get_with(URI, "user-agent", "kube-probe/1.33"),
        || get_with(URI, "user-agent", "ELB-HealthChecker/2.0"),
    ];
    let layers = Fleet::new(|layer| layer.ttl(secs(60)), |_, _| ()).layers;
    let well = app(&layers[0], &Calls::default(), |_, _| StatusCode::OK);
    let ill = app(&layers[1], &Calls::default(), |_, _| StatusCode::SERVICE_UNAVAILABLE);

    for probe in probes {
        assert_eq!(outcome(&send(&well, probe()).await), Outcome::Bypassed(BypassReason::Probe), "{:?}", probe());
        assert_eq!(send(&ill, probe()).await.status(), StatusCode::SERVICE_UNAVAILABLE);
    }
}

#[tokio::test(start_paused = true)]
async fn pages_with_similar_names_and_pages_on_localhost_are_shared() {
    let [one, other] = caching_fleet(&Calls::default(), call_number);
    for (first, second, path) in [
        ("shop.example", "shop.example", "/topics/health"),
        ("shop.example", "shop.example", "/health/diets"),
        ("shop.example", "shop.example", "/status"),
        ("127.0.0.1:3000", "127.0.0.1:3001", "/products/7"),
        ("localhost", "localhost", "/orders/7/status"),
    ] {
        send(&one, at(first, path)).await;
        assert!(is_hit(&send(&other, at(second, path)).await), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn probe_takes_no_permit() {
    let app = app(&layer().max_executions(1).limit_bypassed(true), &Calls::default(), call_number);
    spawn(&app, get(URI));
    sleep(millis(10)).await;

    let scrape = || request("GET", URI, &[("user-agent", "Prometheus/3.5.0"), ("authorization", "Bearer x")], "");
    let start = Instant::now();
    send_all(
        [scrape(), scrape(), at("10.1.0.7", "/healthz"), at("shop.example", "/readyz")]
            .map(|probe| (app.clone(), probe)),
    )
    .await;
    assert_eq!(start.elapsed(), secs(1));
}
