//! One URI with several representations, whose handler sends no `Vary` for them.

use axum::Router;
use http::StatusCode;
use support::log::Log;
use tower_singleflight::{BodyKey, SingleflightLayer};

use super::support::{
    Calls, caching_fleet, call_number, fleet, get, get_with, is_hit, layer, request, secs, send, send_all, text,
};

const JSON: &str = "application/json";
const BROWSER: &str = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";

/// Fails if a fragment answers a navigation or another fragment, is not cached, or makes the log advise against its header.
#[tokio::test(start_paused = true)]
async fn fragments_have_their_own_keys() {
    let log = Log::install();
    let names = "x-inertia x-inertia-version x-inertia-partial-component x-inertia-partial-data x-inertia-partial-except \
        x-inertia-reset x-inertia-except-once-props x-inertia-error-bag x-inertia-infinite-scroll-merge-intent \
        x-up-version x-up-target x-up-fail-target x-up-mode x-up-fail-mode x-up-origin-mode x-up-context x-up-fail-context \
        x-up-validate x-alpine-request x-alpine-target rsc next-router-state-tree next-router-prefetch \
        next-router-segment-prefetch next-hmr-refresh next-url x-nextjs-data x-middleware-prefetch hx-request \
        hx-request-type turbo-frame x-pjax-container datastar-request fx-request x-barba";
    for name in names.split(' ') {
        let [one, other] = caching_fleet(&Calls::default(), call_number);
        assert_eq!(text(send(&one, get_with("/", name, "a")).await).await, "call 1");
        assert_eq!(text(send(&one, get_with("/", name, "b")).await).await, "call 2", "{name}");
        assert_eq!(text(send(&other, get("/")).await).await, "call 3", "{name}");
        assert_eq!(text(send(&other, get_with("/", name, "a")).await).await, "call 1", "{name}");
    }
    log.assert(&[]);
}

/// Fails if a fragment that only `Accept` selects is shared with a visit, is not cached, or outlasts a write.
#[tokio::test(start_paused = true)]
async fn fragment_types_have_their_own_keys() {
    for accept in [
        &[("accept", "text/vnd.turbo-stream.html, text/html, application/xhtml+xml")][..],
        &[("accept", "text/html;q=0.9, Text/VND.Turbo-Stream.html;charset=utf-8")],
        &[("accept", "text/vnd.turbo-stream.html"), ("accept", "text/html")],
        &[("accept", "text/x-component")],
    ] {
        let [one, other] = caching_fleet(&Calls::default(), call_number);
        let fragment = async |app| text(send(app, request("GET", "/", accept, "")).await).await;
        assert_eq!(fragment(&one).await, "call 1");
        assert_eq!(text(send(&other, get_with("/", "accept", BROWSER)).await).await, "call 2", "{accept:?}");
        assert_eq!(text(send(&one, get("/")).await).await, "call 2");
        assert_eq!(fragment(&other).await, "call 1");

        send(&one, request("PUT", "/", &[], "")).await;
        assert_eq!(fragment(&other).await, "call 4");
    }
}

/// Fails if a correct JSON API or Inertia page causes a warning, or if another frontend's request escapes the check.
#[tokio::test(start_paused = true)]
async fn json_for_a_browser_or_inertia_leaves_the_log_quiet() {
    let log = Log::install();
    let html = ("accept", "text/html, application/xhtml+xml");
    let script = ("x-requested-with", "XMLHttpRequest");
    for (headers, warnings) in [
        (&[("accept", BROWSER)][..], 0),
        (&[html, script, ("x-inertia", "true")], 0),
        (&[html, script, ("hx-request", "true")], 1),
    ] {
        let [app, _] = caching_fleet(&Calls::default(), |_, _| ([("content-type", JSON)], "{}"));
        for _ in 0..2 {
            send_all([(); 2].map(|()| (app.clone(), request("GET", "/", headers, "")))).await;
        }
        assert_eq!(log.take().len(), warnings, "{headers:?}");
    }
}

fn html(configure: fn(SingleflightLayer) -> SingleflightLayer, status: StatusCode, vary: &'static str) -> [Router; 2] {
    let headers = [("content-type", "text/html; charset=utf-8"), ("vary", vary)];
    fleet(|layer| configure(layer.ttl(secs(60))), &Calls::default(), move |_, _| (status, headers, "page"))
}

#[tokio::test(start_paused = true)]
async fn excluded_content_type_is_named_once() {
    let log = Log::install();
    let warning = ["WARN", "`Vary: Accept` may be missing", "text/html"];
    for (replica, method) in [(0, "GET"), (1, "GET"), (1, "HEAD")] {
        let apps = html(|layer| layer, StatusCode::OK, "origin");
        text(send(&apps[0], get("/")).await).await;
        for expected in [&[&warning[..]][..], &[]] {
            assert!(is_hit(&send(&apps[replica], request(method, "/", &[("accept", JSON)], "")).await));
            log.assert(expected);
        }
    }

    let [uncached, _] = html(|layer| layer.ttl(secs(0)), StatusCode::OK, "origin");
    send_all([(uncached.clone(), get("/")), (uncached, get_with("/", "accept", JSON))]).await;
    log.assert(&[&warning]);

    let search = Router::new().fallback(async || axum::response::Html("page"));
    let search = search.layer(layer().ttl(secs(60)).body_key(BodyKey::digest()));
    for accept in ["text/html", JSON] {
        text(send(&search, request("POST", "/", &[("accept", accept)], "tea")).await).await;
    }
    log.assert(&[&warning]);
}

/// Fails if the log advises what is already set, or warns of an acceptable type or of an error page.
#[tokio::test(start_paused = true)]
async fn content_type_is_named_only_if_vary_would_help() {
    let log = Log::install();
    let plain = || html(|layer| layer, StatusCode::OK, "origin");
    for ([app, _], accept, warnings) in [
        (html(|layer| layer, StatusCode::OK, "origin, Accept"), JSON, 0),
        (html(|layer| layer.key(|key| key.header("accept")), StatusCode::OK, "origin"), JSON, 0),
        (html(|layer| layer, StatusCode::NOT_FOUND, "origin"), JSON, 0),
        (plain(), "*/*", 0),
        (plain(), "", 0),
        (plain(), "json", 0),
        (plain(), "image/png, */*;q=0.8", 0),
        (plain(), "image/png, TEXT/*", 0),
        (plain(), "*/*;q=0, Text/HTML ; q=0.001", 0),
        (plain(), "text/html;level=1;q=0, */*", 0),
        (plain(), "text/html; Q=0.0, */*", 1),
        (plain(), "*/*, text/*;q=0", 1),
        (plain(), "text/htmlx, image/*", 1),
    ] {
        for _ in 0..2 {
            send_all([(); 2].map(|()| (app.clone(), get_with("/", "accept", accept)))).await;
        }
        assert_eq!(log.take().len(), warnings, "{accept}");
    }
}
