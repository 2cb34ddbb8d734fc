//! A cache that saves little has one line for each cause, and one that works has none.

use std::{fs, path::Path as FilePath};

use axum::{
    Router,
    extract::{Path, Request},
    routing::{get as route, post},
};
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{HttpCaching, Identity, Invalidation, Limits, Mode, SingleflightLayer, backend::Memory};

use crate::http::support::{get, get_with, millis, request, secs, send, text, trusting_vary};

fn site(layer: SingleflightLayer) -> Router {
    let for_everyone = || Identity::new().ignore_header("cookie");
    let public = layer.clone().identity(for_everyone());
    let other = SingleflightLayer::new(Memory::new(), "other").ttl(secs(600)).identity(for_everyone());
    Router::new()
        .route("/pages/{id}", route(async |Path(id): Path<String>| id))
        .route("/public", route(async || "public").layer(public))
        .route("/other", route(async || "other").layer(other))
        .route("/with/{name}/{value}", route(async |Path(header): Path<(String, String)>| ([header], "page")))
        .route("/views", post(async || ()))
        .route("/orders", post(async || ()))
        .fallback(async || "any")
        .layer(layer)
}

/// Sends 20 requests a second for a minute, in the mode "on" and in shadow mode. Fails unless each mode logs exactly the `expected` lines
/// about savings, and unless each of them names a section of a guide, and neither code nor a value.
async fn assert_lines(
    configure: impl Fn(SingleflightLayer) -> SingleflightLayer,
    traffic: impl Fn(usize) -> Request,
    expected: &[&[&str]],
) {
    let log = Log::install();
    for mode in [Mode::On, Mode::Shadow] {
        let app = site(configure(SingleflightLayer::new(Memory::new(), "shop").ttl(secs(600)).mode(mode)));
        for request in (0..1200).map(&traffic) {
            text(send(&app, request).await).await;
            sleep(millis(50)).await;
        }

        let mut lines = log.take();
        assert!(!lines.concat().contains("s3cret"));
        lines.retain(|line| line.contains("saves little"));
        assert_eq!(lines.len(), expected.len(), "{mode}: {lines:#?}");
        for parts in expected {
            assert!(lines.iter().any(|line| parts.iter().all(|part| line.contains(part))), "{mode}: {lines:#?}");
        }
        assert!(!lines.concat().contains('`'), "{lines:#?}");
        lines.iter().for_each(|line| assert_names_a_guide(line));
    }
}

/// Fails if a line offers to ignore something, or unless it ends with a section of a guide that exists.
#[track_caller]
pub(crate) fn assert_names_a_guide(line: &str) {
    assert!(!line.contains("ignore"), "{line}");
    let (file, anchor) = line.split_once("see the guide ").and_then(|(_, guide)| guide.split_once('#')).expect(line);
    let guide = fs::read_to_string(FilePath::new(env!("CARGO_MANIFEST_DIR")).join(file)).expect(line);
    let mut headings = guide.lines().filter_map(|line| line.strip_prefix("## "));
    assert!(headings.any(|heading| heading.to_lowercase().replace(' ', "-") == anchor), "{line}");
}

fn signed_in(path: &str, number: usize) -> Request {
    get_with(path, "cookie", &format!("sid=s3cret{number}"))
}

/// Fails if an ignored or a rare cookie is named, or if the count is not that of the requests.
#[tokio::test(start_paused = true)]
async fn each_cookie_that_causes_bypasses_has_a_line_with_its_count() {
    let traffic = |number: usize| {
        let more = ["; _ga=s3cret", "", "; _ga=s3cret", "", "; _ga=s3cret", "", "; _ga=s3cret", "; rare=s3cret"];
        get_with("/pages/1", "cookie", &format!("sid=s3cret{number}; theme=s3cret{}", more[number % 8]))
    };
    let sid = ["WARN", "about 439 of its last 439 reads bypassed it with the cookie \"sid\"", "keys.md"];
    let analytics = ["WARN", "about 189 of its last 439 reads bypassed it with the cookie \"_ga\""];
    assert_lines(|layer| layer.identity(Identity::new().ignore_cookies(["theme"])), traffic, &[&sid, &analytics]).await;
}

/// Fails if a bypass is not counted, with or without a permit, or if a header in the key is blamed for it.
#[tokio::test(start_paused = true)]
async fn header_that_causes_bypasses_is_named() {
    for (name, value, guide) in [
        ("x-arr-clientcert", "s3cret", "keys.md"),
        ("x-original-url", "/s3cret", "keys.md"),
        ("cache-control", "no-store", "keys.md"),
        ("cache-control", "no-cache", "keys.md"),
    ] {
        for is_limited in [false, true] {
            let configure = |layer: SingleflightLayer| {
                let layer = layer.http_caching(HttpCaching::new().request_directives(true));
                layer.max_executions(4).limit_bypassed(is_limited).key(|key| key.header("x-tenant"))
            };
            let traffic = |_| request("GET", "/pages/1", &[(name, value), ("x-tenant", "s3cret")], "");
            assert_lines(configure, traffic, &[&["WARN", &format!("bypassed it with the header {name:?}"), guide]])
                .await;
        }
    }
}

/// Fails if a parameter with few values is named, or if the signature of a link gets any advice but the guide.
#[tokio::test(start_paused = true)]
async fn query_parameter_that_splits_the_key_is_named() {
    for name in ["t", "X-Amz-Signature"] {
        let traffic = |number| get(&format!("/pages/{}?page={}&{name}=s3cret{number}", number % 5, number % 3));
        let cause = format!("missed with a new value in the query parameter {name:?}");
        assert_lines(|layer| layer, traffic, &[&["WARN", &cause, "keys.md"]]).await;
        assert_lines(|layer| layer.key(move |key| key.ignore_query([name])), traffic, &[]).await;
    }

    let nameless = |number| get(&format!("/pages/1?s3cret{number}"));
    assert_lines(|layer| layer, nameless, &[&["WARN", "a query parameter whose name is missing"]]).await;
}

#[tokio::test(start_paused = true)]
async fn header_that_splits_the_key_is_named() {
    let traffic = |number| get_with("/pages/1", "correlation_id", &format!("s3cret{number}"));
    assert_lines(trusting_vary, traffic, &[&["WARN", "a new value in the header \"correlation_id\""]]).await;

    // A credential in the key is what a personal route needs, so beside a few hits it is no warning.
    for (name, level) in [("x-device", "WARN"), ("authorization", "INFO")] {
        let traffic = |number: usize| match number % 15 {
            0 => get("/pages/1"),
            _ => get_with("/pages/1", name, &format!("s3cret{number}")),
        };
        let cause = format!("a new value in the header {name:?}");
        assert_lines(|layer| layer.key(move |key| key.header(name)), traffic, &[&[level, &cause]]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn response_header_that_forbids_sharing_is_named() {
    for (name, value) in [("cache-control", "no-store"), ("cache-control", "private"), ("set-cookie", "sid=s3cret")] {
        let cause = format!("got a response whose header {name:?} forbids sharing");
        assert_lines(|layer| layer, |_| get(&format!("/with/{name}/{value}")), &[&["WARN", &cause, "caching.md"]])
            .await;
    }
}

/// Fails if misses pass in silence because no header explains them, or if a parameter is blamed for the misses of a crawler.
#[tokio::test(start_paused = true)]
async fn other_misses_are_counted_without_a_warning() {
    let counted: &[&[&str]] = &[&["INFO", "reads reached the handler; see", "observability.md"]];
    assert_lines(|layer| layer, |number| get(&format!("/pages/{number}?lang={number}")), counted).await;
}

#[tokio::test(start_paused = true)]
async fn write_that_empties_the_cache_most_often_is_named() {
    let traffic = |number: usize| match number % 8 {
        0 => request("POST", "/orders", &[], ""),
        2 | 4 | 6 => request("POST", "/views", &[], ""),
        _ => get("/pages/1?a=1"),
    };
    let line: &[&[&str]] = &[&["INFO", "reads reached the handler", "\"POST /views\" emptied the cache most often"]];
    assert_lines(|layer| layer, traffic, line).await;
    assert_lines(|layer| layer.invalidation(Invalidation::new().everything()), traffic, line).await;
}

#[tokio::test(start_paused = true)]
async fn pages_above_max_body_are_named() {
    let small = |layer: SingleflightLayer| layer.limits(Limits::new().max_body(4));
    assert_lines(small, |_| get("/pages/a-long-page"), &[&["INFO", "reads reached the handler", "max_body"]]).await;
}

#[tokio::test(start_paused = true)]
async fn personal_routes_beside_public_ones_are_no_warning() {
    let traffic = |number| signed_in(if number % 15 == 0 { "/public" } else { "/pages/1" }, number);
    assert_lines(|layer| layer, traffic, &[&["INFO", "the cookie \"sid\""]]).await;
}

/// Fails if an outer layer counts the bypasses that an inner one shares, or if the densely sampled first reads outweigh the later hits.
#[tokio::test(start_paused = true)]
async fn layer_that_works_or_only_coalesces_logs_nothing() {
    assert_lines(|layer| layer, |number| signed_in("/other", number), &[]).await;
    assert_lines(|layer| layer, |number| get(&format!("/pages/1?page={}", number % 256)), &[]).await;
    assert_lines(|layer| layer, |number| if number % 3 == 0 { get("/") } else { signed_in("/", number) }, &[]).await;
    assert_lines(|layer| layer.ttl(secs(0)), |number| signed_in("/pages/1", number), &[]).await;
}

/// Fails if a layer that has worked stays silent when a proxy begins to add a header.
#[tokio::test(start_paused = true)]
async fn cause_that_begins_later_is_named() {
    let log = Log::install();
    let app = site(SingleflightLayer::new(Memory::new(), "shop").ttl(secs(600)));
    for number in 0..7000 {
        send(&app, if number < 500 { get("/") } else { get_with("/", "x-arr-clientcert", "web") }).await;
        sleep(millis(50)).await;
    }
    log.assert(&[&["INFO", "x-arr-clientcert"], &["WARN", "saves little", "x-arr-clientcert"]]);
}
