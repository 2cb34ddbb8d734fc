//! Shadow mode and `verify` on a real Redis, in the examples, and on the live page.

use std::{
    fs::{self, File},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    http::Request,
    routing::{get, put},
};
use http_body_util::BodyExt;
use reqwest::Client;
use serde_json::json;
use tokio::net::TcpListener;
use tower::ServiceExt;
use tower_singleflight::{
    Group, Invalidation, Mode, SingleflightLayer, admin::LivePage, group::Source, settings::BackendSettings,
};

use crate::support::{
    Server,
    browser::Browser,
    example::{self, Example},
    fleet::until,
    proxy::Proxy,
};

const PAGE: &str = "a body that must not be stored";

/// Returns an application in shadow mode, on a backend from settings.
async fn app(address: &str, budget: &str) -> Router {
    let settings = json!({ "address": address, "application": "shop", "budget": budget, "command_timeout": "1h" });
    let backend = serde_json::from_value::<BackendSettings>(settings).unwrap().connect().await.unwrap();
    let layer = SingleflightLayer::new(backend, "pages").ttl(Duration::from_secs(600)).mode(Mode::Shadow);
    Router::new().route("/", get(async || PAGE).put(async || ())).layer(layer)
}

fn request(method: &str) -> Request<Body> {
    Request::builder().method(method).header("x-plan", "a value that must not be stored").body(Body::empty()).unwrap()
}

/// Returns all records as text.
async fn records(server: &Server) -> String {
    let mut text = String::new();
    for key in server.run::<Vec<String>>(&["KEYS", "sf2:shop:*:r"]).await {
        text += &String::from_utf8_lossy(&server.run::<Vec<u8>>(&["GET", &key]).await);
    }
    text
}

/// Fails if a read needs anything from Redis: it must be complete at its first poll.
#[tokio::test]
async fn read_does_not_wait_for_a_hanging_redis() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let app = app(&proxy.url(), "100ms").await;
    proxy.hang(true);

    for _ in 0..100 {
        let read = async { app.clone().oneshot(request("GET")).await.unwrap().into_body().collect().await.unwrap() };
        let body = tokio::select! {
            biased;
            body = read => body,
            () = std::future::ready(()) => panic!("the read waits"),
        };
        assert_eq!(body.to_bytes(), PAGE);
        tokio::task::yield_now().await;
    }

    // The commands have a timeout of an hour, so only the budget lets this write return.
    assert!(app.oneshot(request("PUT")).await.unwrap().status().is_success());
}

#[tokio::test]
async fn redis_has_neither_bodies_nor_values_of_headers() {
    let server = Server::start();
    let app = app(&server.url(), "1m").await;
    app.oneshot(request("GET")).await.unwrap().into_body().collect().await.unwrap();

    until(true, async || records(&server).await.contains("x-plan")).await;
    assert!(!records(&server).await.contains("must not"));
}

/// The reports of the example contain the number of their execution, like a nonce.
#[tokio::test]
async fn page_shows_the_findings_of_all_replicas() {
    example::build();
    let (server, client) = (Server::start(), Client::new());
    let args =
        ["--redis", &server.url(), "--live-page", "--mode", "shadow", "--result-ttl-ms", "600000", "--work-ms", "0"];
    let args = [&args[..], &["--redis-budget-ms", "60000"]].concat();
    let replicas = [Example::start("axum", &args).await, Example::start("axum", &args).await];
    for replica in &replicas {
        // The page lists a replica once it is connected.
        let data = async || {
            client
                .get(format!("http://{}/singleflight?data", replica.place))
                .send()
                .await
                .unwrap()
                .text()
                .await
                .unwrap()
        };
        until(true, async || data().await.matches("\"here\"").count() == 2).await;
    }

    for replica in replicas.iter().cycle().take(4) {
        let response = client.get(format!("http://{}/report/7", replica.place)).send().await.unwrap();
        assert_eq!(response.headers()["x-outcome"], "bypassed: shadow");
        response.text().await.unwrap();
        until(true, async || server.run::<Vec<String>>(&["KEYS", "sf2:shop:*:r"]).await.len() == 1).await;
    }

    let browser = Browser::start().await;
    browser.goto(&format!("http://{}/singleflight", replicas[1].place)).await;
    browser.wait_until("document.querySelector('#shadow:not([hidden]) tbody tr').cells[5].textContent === '3'").await;
    let row = browser
        .execute("return [...document.querySelector('#shadow tbody tr').cells].map(cell => cell.textContent)")
        .await;
    assert_eq!(
        row,
        json!(["/report/{id}", "reports", "4", "75.0 %", "1 miss", "3", "3 over time", "body", "host", ""])
    );
}

/// Fails if Redis does not carry the writes of one replica to another, or if the page does not name them.
#[tokio::test]
async fn page_names_a_write_on_another_replica() {
    let server = Server::start();
    let version = Arc::new(AtomicUsize::new(0));
    let replica = async || {
        let settings =
            json!({ "address": server.url(), "application": "shop", "budget": "1m", "command_timeout": "1m" });
        let backend = serde_json::from_value::<BackendSettings>(settings).unwrap().connect().await.unwrap();
        let layer = SingleflightLayer::new(backend.clone(), "pages").ttl(Duration::from_secs(600)).mode(Mode::Shadow);
        let layer = layer.invalidation(Invalidation::new().own_uri());
        let version = Arc::clone(&version);
        Router::new()
            .route("/", get(async move || version.load(Ordering::Relaxed).to_string()))
            .route("/items/{id}", put(async || ()))
            .layer(layer)
            .nest_service("/singleflight", LivePage::new(backend))
    };
    let (writer, reader) = (replica().await, replica().await);
    let read = async || reader.clone().oneshot(request("GET")).await.unwrap().into_body().collect().await.unwrap();

    read().await;
    until(true, async || records(&server).await.contains("x-plan")).await;
    let write = async || writer.clone().oneshot(Request::put("/items/7").body(Body::empty()).unwrap()).await.unwrap();
    // A write is noted in the background, so the first mismatch may not find it.
    until(true, async || {
        version.fetch_add(1, Ordering::Relaxed);
        write().await;
        read().await;
        let data =
            reader.clone().oneshot(Request::get("/singleflight?data").body(Body::empty()).unwrap()).await.unwrap();
        String::from_utf8_lossy(&data.into_body().collect().await.unwrap().to_bytes()).contains("PUT /items/{id}")
    })
    .await;

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let page = format!("http://{}/singleflight", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, writer).into_future());
    let browser = Browser::start().await;
    browser.goto(&page).await;
    browser
        .wait_until("document.querySelector('#shadow:not([hidden]) tbody')?.textContent.includes('PUT /items/{id} (')")
        .await;
}

#[tokio::test]
async fn page_shows_a_finding_of_verify() {
    let server = Server::start();
    let settings = json!({ "address": server.url(), "application": "shop", "budget": "1m", "command_timeout": "1m" });
    let backend = serde_json::from_value::<BackendSettings>(settings).unwrap().connect().await.unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let app = Router::new()
        .route("/", get(async move || calls.fetch_add(1, Ordering::Relaxed).min(1).to_string()))
        .layer(SingleflightLayer::new(backend.clone(), "pages").ttl(Duration::from_secs(600)).verify(1.0))
        .nest_service("/singleflight", LivePage::new(backend));
    let read =
        async || app.clone().oneshot(request("GET")).await.unwrap().into_body().collect().await.unwrap().to_bytes();
    until(true, async || read().await == "1").await;

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let page = format!("http://{}/singleflight", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, app).into_future());
    let browser = Browser::start().await;
    browser.goto(&page).await;
    browser.wait_until("document.querySelector('#verified:not([hidden]) td.bad')").await;
    let row = browser
        .execute("return [...document.querySelector('#verified tbody tr').cells].map(cell => cell.textContent)")
        .await;
    assert_eq!([&row[0], &row[3]], ["/", "1"]);
}

#[tokio::test]
async fn proxy_warns_of_flags_without_an_effect_and_logs_mismatches() {
    example::build();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("errors");
    let start =
        async |args: &[&str]| Example::start_with("reverse-proxy", args, File::create(&path).unwrap().into()).await;
    let errors = || fs::read_to_string(&path).unwrap();

    for (args, warning) in [
        (
            &["--policy", "origin", "--ttl-ms", "5"][..],
            "--ttl-ms has no effect with `--policy origin`: send `Cache-Control`",
        ),
        (&["--max-ttl-ms", "5"], "--max-ttl-ms has no effect with `--policy route`: add `--policy origin`"),
        (&["--near-cache-mb", "5"], "--near-cache-mb has no effect without Redis: add `--redis`"),
        (&["--mode", "off", "--max-executions", "2"], "--max-executions has no effect until you set `--mode on`"),
        (&["--rfc", "--policy", "route"], "--policy has no effect with `--rfc`"),
    ] {
        let _proxy = start(args).await;
        assert!(errors().contains(warning) && errors().lines().count() == 1, "{}", errors());
    }

    let proxy = start(&["--mode", "shadow", "--ttl-ms", "600000"]).await;
    assert_eq!(errors(), "");
    for number in 1..=2 {
        let response = reqwest::get(format!("http://{}/news/7", proxy.place)).await.unwrap();
        assert_eq!(response.text().await.unwrap(), format!("response {number} of the upstream\n"));
    }
    until(true, async || errors().contains("route \"/news/{id}\"")).await;
}

/// Fails if the settings lose the cache for outages, or if a mode that shares nothing serves one of its copies.
#[tokio::test]
async fn copy_for_outages_is_served_only_in_the_mode_on() {
    let mut server = Server::start();
    let cache = json!({ "ttl": "1h", "bytes": 1 << 20 });
    let settings = json!({ "address": server.url(), "application": "shop", "budget": "1m", "command_timeout": "1m", "outage_cache": cache });
    let backend = serde_json::from_value::<BackendSettings>(settings).unwrap().connect().await.unwrap();
    let group = Group::<u8>::new(backend, "users").ttl(Duration::from_secs(3600));
    let run = async |value| group.run_with_source(7, move || async move { Ok::<_, ()>(value) }).await.unwrap();
    until(true, async || matches!(run(1).await.source, Source::Hit { .. })).await;

    server.kill();
    until(true, async || matches!(run(1).await.source, Source::OutageHit { .. })).await;
    for mode in [Mode::Off, Mode::Shadow] {
        group.set_mode(mode);
        assert_eq!((run(2).await.value, group.get(7).await.unwrap()), (2, None), "{mode}");
    }
}
