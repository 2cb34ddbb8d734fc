//! `everything`, rules between routes, and tags in extensions.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{Router, body::Body, response::IntoResponse};
use fakes::{
    faulty_backend::FaultyBackend,
    ladder::{self, Site, layer, outdated_by, rules, send},
};
use http_body_util::{BodyExt, Channel};
use support::log::Log;
use tokio::time::{Instant, sleep};
use tower::ServiceExt;
use tower_singleflight::{CacheTags, Invalidation, PurgeTags, Rule, backend::Memory, settings::LayerSettings};

use super::support::secs;
use crate::fleet::backends;

#[tokio::test(start_paused = true)]
async fn each_step_outdates_what_it_names() {
    ladder::each_step_outdates_what_it_names(&backends()).await;
}

#[tokio::test(start_paused = true)]
async fn everything_spares_other_layers_and_groups() {
    ladder::everything_spares_other_layers_and_groups(&backends()).await;
}

#[tokio::test(start_paused = true)]
async fn rules_work_beside_replicas_without_them() {
    ladder::rules_work_beside_replicas_without_them(&backends()).await;
}

#[tokio::test(start_paused = true)]
async fn write_outdates_running_flight() {
    ladder::write_outdates_running_flight(&backends()).await;
}

#[tokio::test(start_paused = true)]
async fn rules_apply_after_disconnect() {
    ladder::rules_apply_after_disconnect(&backends(), async { sleep(secs(1)).await }).await;
}

#[tokio::test(start_paused = true)]
async fn handle_applies_rules_and_invalidates_paths() {
    ladder::handle_applies_rules_and_invalidates_paths(&backends()).await;
}

#[tokio::test(start_paused = true)]
async fn patterns_match_with_and_without_the_prefix_of_nest() {
    for (write, read) in [("/api/new", "/api/items"), ("/new", "/items")] {
        let inner = Site::default().behind(layer(&Memory::new(), "test", Invalidation::new().route(write, [read])));
        let app = Router::new().nest("/api", inner);
        let before = send(&app, "GET", "/api/items?page=2").await;
        assert_eq!(send(&app, "GET", "/api/items?page=2").await, before);
        send(&app, "POST", "/api/new").await;
        assert_ne!(send(&app, "GET", "/api/items?page=2").await, before, "{write}");
    }
}

#[test]
fn malformed_rule_is_an_error() {
    for rule in [
        "/a",
        "a=/b",
        "/a=b",
        "/{a=/b",
        "/a/:id=",
        "/a/*=",
        "/a=/b?x",
        "GET /a=",
        "put /a=",
        "/{a}/{a}=",
        "/{*a}/b=",
        "/a=/b=/c",
    ] {
        assert!(rule.parse::<Rule>().is_err(), "{rule}");
        let settings = serde_json::json!({ "invalidation": { "rules": [rule] } });
        assert!(serde_json::from_value::<LayerSettings>(settings).is_err(), "{rule}");
    }
    assert!(std::panic::catch_unwind(|| drop(Invalidation::new().route("/a", ["/{b"]))).is_err());
}

#[tokio::test(start_paused = true)]
async fn settings_set_everything_and_rules() {
    let settings =
        r#"{ "invalidation": { "everything": true, "rules": "PUT /user=/about, /profiles/{name}; /login=" } }"#;
    let layer = layer(&Memory::new(), "test", Invalidation::new()).settings(&serde_json::from_str(settings).unwrap());
    let app = Site::default().behind(layer);
    assert_eq!(outdated_by(&app, send(&app, "PUT", "/user")).await, ["/profiles/ada", "/about"]);
    assert_eq!(outdated_by(&app, send(&app, "POST", "/login")).await.len(), 0);
    assert_eq!(outdated_by(&app, send(&app, "POST", "/other")).await.len(), 8);
}

#[tokio::test(start_paused = true)]
async fn layer_without_rules_says_once_what_stays_old() {
    let log = Log::install();
    let by_default = || layer(&Memory::new(), "test", Invalidation::new());
    let plain = || by_default().outgoing();
    for (layer, page, is_warned) in [
        (plain(), "/articles", true),
        (by_default(), "/articles", false),
        (plain().invalidation(Invalidation::new().own_uri()), "/articles", false),
        (plain(), "/about", false),
        (plain().ttl(Duration::ZERO), "/articles", false),
        (plain().invalidation(Invalidation::new().route("/login", [])), "/articles", false),
        (plain().invalidation(Invalidation::new().also(|_| ["/"])), "/articles", false),
    ] {
        let app = Site::default().behind(layer);
        for (method, uri) in [("GET", page), ("POST", "/a"), ("POST", "/b")] {
            send(&app, method, uri).await;
        }
        log.assert(if is_warned { &[&["stay old", "everything()"]] } else { &[] });
    }
}

/// Fails if the overflow is silent, or if it affects a page that no rule names.
#[tokio::test(start_paused = true)]
async fn overflow_of_purges_is_logged() {
    let layer = layer(&Memory::new(), "test", Invalidation::new().own_uri().route("/new", ["/articles"]));
    let job = layer.handle();
    let app = Site::default().behind(layer);
    let log = Log::install();
    let flood = async { job.purge_tags((0..120_000).map(|tag| tag.to_string())).await.unwrap() };
    assert_eq!(outdated_by(&app, flood).await, ["/articles", "/articles?limit=10", "/about"]);
    log.assert(&[&["list of purges has overflowed"]]);
}

#[tokio::test(start_paused = true)]
async fn backend_without_purges_is_logged_once() {
    let log = Log::install();
    let app = Site::default().behind(layer(&FaultyBackend::over(Memory::new(), ()), "test", rules()));
    send(&app, "PUT", "/user").await;
    send(&app, "PUT", "/user").await;
    log.assert(&[&["cannot purge", "Backend::purge"]]);
}

/// Fails if a request that arrives after the write waits for the end of the outdated body, or if an earlier one loses that body.
#[tokio::test(start_paused = true)]
async fn request_after_a_write_does_not_wait_for_an_outdated_download() {
    let runs = Arc::new(AtomicUsize::new(0));
    let download = async move || {
        let run = runs.fetch_add(1, Ordering::Relaxed);
        let (mut sender, body) = Channel::<bytes::Bytes>::new(1);
        tokio::spawn(async move {
            for _ in 0..20 {
                let _ = sender.send_data(run.to_string().into()).await;
                sleep(secs(1)).await;
            }
        });
        Body::new(body)
    };
    let layer = layer(&Memory::new(), "files", Invalidation::new().everything());
    let app = Router::new().route("/file", axum::routing::get(download)).fallback(async || ()).layer(layer);
    let get = || {
        let response = app.clone().oneshot(http::Request::get("/file").body(Body::empty()).unwrap());
        tokio::spawn(async {
            let start = Instant::now();
            let response = response.await.unwrap();
            (start.elapsed(), response.into_body().collect().await.unwrap().to_bytes())
        })
    };

    let earlier = get();
    sleep(Duration::from_millis(200)).await;
    send(&app, "POST", "/other").await;
    let (waited, body) = get().await.unwrap();
    assert!(waited.as_secs() < 3, "{waited:?}");
    assert_eq!(body, "1".repeat(20));
    assert_eq!(earlier.await.unwrap().1, "0".repeat(20));
}

#[tokio::test(start_paused = true)]
async fn target_covers_its_path_with_a_trailing_slash() {
    let app = Site::default().behind(layer(&Memory::new(), "blog", rules()));
    for page in ["/articles/", "/articles/a/"] {
        let old = send(&app, "GET", page).await;
        assert_eq!(send(&app, "GET", page).await, old);
        send(&app, "POST", "/articles/a/favorite").await;
        assert_ne!(send(&app, "GET", page).await, old, "{page}");
    }
}

/// Fails if the later tags of a response replace the earlier ones, or if an empty list is lost.
#[test]
fn tags_add_up_as_parts_of_a_response() {
    let response = (CacheTags::new(["a"]), CacheTags::new(["b"]), PurgeTags::default()).into_response();
    assert_eq!(response.extensions().get(), Some(&CacheTags::new(["a", "b"])));
    assert_eq!(response.extensions().get(), Some(&PurgeTags::default()));
}

#[test]
fn rule_in_the_syntax_of_another_router_is_refused() {
    for rule in ["PUT|POST /a=/b", "* /a=/b", "/a/<id>=/b"] {
        assert!(rule.parse::<Rule>().is_err(), "{rule}");
    }
}
