//! One line of the log names all that keeps the requests of a route apart, and the cure.

use std::net::SocketAddr;

use axum::{
    Extension, Router,
    extract::ConnectInfo,
    routing::{get as on_get, post},
};
use support::{log::Log, platforms};
use tokio::time::sleep;
use tower_singleflight::{Limits, Mode, SingleflightLayer};

use crate::http::support::{Calls, URI, get, get_with, layer, request, secs, send, send_all, text, texts};

fn reports(layer: SingleflightLayer, calls: &Calls) -> Router {
    let calls = calls.clone();
    let report = async move || {
        calls.next();
        sleep(secs(1)).await;
    };
    Router::new().route("/report", on_get(report.clone())).route("/other", on_get(report)).layer(layer.ttl(secs(60)))
}

/// Sends 100 different visitors at once, through a load balancer.
async fn burst(app: &Router) {
    let heroku = platforms::all().into_iter().find(|platform| platform.name == "Heroku").unwrap();
    let visit = |number| {
        let headers = heroku.any_visitor("/report", number);
        let lines: Vec<_> = headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        (app.clone(), request("GET", URI, &lines, ""))
    };
    texts(send_all((0..100).map(visit)).await).await;
}

/// Fails if one cause hides another, or if the cure that the line names does not work.
#[tokio::test(start_paused = true)]
async fn burst_of_visitors_has_one_line_with_all_causes() {
    let log = Log::install();
    let peer = Extension(ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 4711))));
    for mode in [Mode::On, Mode::Shadow] {
        burst(&reports(layer().mode(mode), &Calls::default()).layer(peer)).await;
        let headers = r#"["accept", "accept-language", "dnt", "origin", "sec-fetch-dest", "sec-fetch-mode", "sec-gpc", "user-agent", "x-app_version"]"#;
        log.assert(&[&[
            "WARN",
            "route \"/report\"",
            "cookie \"_ga\"",
            "cookie \"consent\"",
            "header \"authorization\"",
            "extension `axum::extract::connect_info::ConnectInfo<",
            &format!("ignore_headers({headers})"),
            "`public(true)` is for pages that are the same for everyone",
        ]]);
    }

    let calls = Calls::default();
    burst(&reports(layer().public(true), &calls).layer(peer)).await;
    assert_eq!(calls.count(), 1);
    log.assert(&[]);
}

/// Fails if the log is silent because no single header has many values, or speaks of two or three variants.
#[tokio::test(start_paused = true)]
async fn headers_that_split_a_page_only_together_are_named() {
    let log = Log::install();
    for mode in [Mode::On, Mode::Shadow] {
        let app = reports(layer().mode(mode), &Calls::default());
        for lines in [&[][..], &[("dnt", "1")], &[("accept", "*/*")], &[("dnt", "1"), ("accept", "*/*")]] {
            log.assert(&[]);
            text(send(&app, request("GET", URI, lines, "")).await).await;
            sleep(secs(1)).await;
        }
        log.assert(&[&[
            "INFO",
            "route \"/report\"",
            "ignore_headers([\"accept\", \"dnt\"])",
            "trust_vary",
            "public(true)",
        ]]);
    }
}

#[tokio::test(start_paused = true)]
async fn each_route_has_its_line_and_a_later_cause_joins_the_earlier_ones() {
    let log = Log::install();
    let app = reports(layer(), &Calls::default());
    for path in ["/report", "/other"] {
        send(&app, get_with(path, "cookie", "_ga=1")).await;
        log.assert(&[&[path, "cookie \"_ga\""]]);
    }
    for _ in 0..20 {
        send(&app, get_with("/report", "authorization", "Bearer x")).await;
    }
    log.assert(&[&["/report", "cookie \"_ga\"", "header \"authorization\""]]);
}

#[tokio::test(start_paused = true)]
async fn layer_that_cannot_be_public_is_not_told_to() {
    let log = Log::install();
    for layer in [layer().outgoing(), layer().public(true)] {
        let app = reports(layer, &Calls::default()).layer(Extension(7_u8));
        send(&app, get(URI)).await;
        let [line] = <[String; 1]>::try_from(log.take()).unwrap();
        assert!(line.contains("extension `u8`") && !line.contains("public"), "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_empties_the_cache_most_often_is_named() {
    let log = Log::install();
    let app = Router::new()
        .route("/csp-report", post(async || ()))
        .route("/orders", post(async || ()))
        .layer(layer().ttl(secs(60)));
    for number in 0..30 {
        send(&app, request("POST", if number % 5 == 0 { "/orders" } else { "/csp-report" }, &[], "")).await;
    }
    log.assert(&[&["INFO", "each \"POST /csp-report\" invalidates all", "Invalidation::route"]]);
}

#[tokio::test(start_paused = true)]
async fn page_above_max_body_is_named() {
    let log = Log::install();
    for (layer, expected) in
        [(layer().ttl(secs(60)), 1), (layer().ttl(secs(60)).stream_followers(false), 1), (layer(), 0)]
    {
        let app = Router::new()
            .route("/report", on_get(async || "a long page"))
            .layer(layer.limits(Limits::new().max_body(4)));
        for _ in 0..3 {
            text(send(&app, get(URI)).await).await;
        }
        log.assert(&[&["INFO", "route \"/report\"", "`Limits::max_body` (4 bytes)"][..]][..expected]);
    }
}
