//! Deploys, with a `build_id` in place of each executable. `tests/live/deploys.rs` has real ones.

use axum::{
    Router,
    extract::Request,
    middleware::map_request,
    routing::{MethodRouter, get as on_get, post as on_post},
};
use http::{HeaderMap, StatusCode};
use serde_json::json;
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{HttpCaching, Identity, Mode, SingleflightLayer, backend::Memory};

use super::support::{Calls, get, get_with, is_hit, request, secs, send, text};
use crate::grpc::support as grpc;

const URI: &str = "http://a.test/page";

fn layer(memory: &Memory, build: &str) -> SingleflightLayer {
    SingleflightLayer::new(memory.replica(), "shop").ttl(secs(60)).build_id(build)
}

fn site(layer: SingleflightLayer, page: MethodRouter) -> Router {
    Router::new().route("/page", page).layer(layer)
}

/// Returns whether the second layer serves what the first has cached.
async fn shares(layers: [SingleflightLayer; 2]) -> bool {
    let [first, second] = layers.map(|layer| site(layer, on_get(async || "page")));
    text(send(&first, get(URI)).await).await;
    is_hit(&send(&second, get(URI)).await)
}

/// Fails if a 304 of the restored build renews the page of the broken one. Their date is that of the data.
#[tokio::test(start_paused = true)]
async fn rollback_replaces_a_page_unless_the_id_is_constant() {
    for (ids, expected) in [(["any", "any"], "broken"), (["5f0c1d2", "9be41a7"], "restored")] {
        let memory = Memory::new();
        let [broken, restored] = [(ids[0], "broken"), (ids[1], "restored")].map(|(id, text)| {
            let handler = on_get(async move |request: HeaderMap| match request.contains_key("if-modified-since") {
                true => Err(StatusCode::NOT_MODIFIED),
                false => Ok(([("last-modified", "Sat, 21 Nov 2026 12:00:00 GMT")], text)),
            });
            site(layer(&memory, id).http_caching(HttpCaching::new()), handler)
        });

        text(send(&broken, get(URI)).await).await;
        for _ in 0..3 {
            assert_eq!(text(send(&restored, get(URI)).await).await, expected);
            sleep(secs(61)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn build_with_only_post_does_not_serve_the_protected_get_of_another() {
    async fn login(mut request: Request) -> Result<Request, StatusCode> {
        request.headers_mut().remove("authorization").map(|_| request).ok_or(StatusCode::UNAUTHORIZED)
    }
    let memory = Memory::new();
    let old = site(layer(&memory, "old"), on_post(async || ()));
    let new = site(layer(&memory, "new"), on_get(async || "for staff")).layer(map_request(login));

    for is_cached in [false, true] {
        assert_eq!(is_hit(&send(&new, get_with(URI, "authorization", "Bearer staff")).await), is_cached);
        assert_eq!(send(&old, get(URI)).await.status(), StatusCode::METHOD_NOT_ALLOWED);
    }
}

#[tokio::test(start_paused = true)]
async fn each_invalidation_reaches_the_pages_of_all_builds() {
    let memory = Memory::new();
    let layers = ["old", "new"].map(|build| layer(&memory, build).tags(|_, _| ["pages"]));
    let apps = layers.clone().map(|layer| site(layer, on_get(async || "page").put(async || ())));
    let handle = layers[0].handle();

    for round in 0..6 {
        match round {
            0 => {}
            1 => drop(send(&apps[0], request("PUT", URI, &[], "")).await),
            2 => handle.invalidate(URI).await.unwrap(),
            3 => handle.invalidate_path("/page").await.unwrap(),
            4 => handle.purge_tag("pages").await.unwrap(),
            _ => handle.purge_all().await.unwrap(),
        }
        for is_cached in [false, true] {
            for app in &apps {
                assert_eq!(is_hit(&send(app, get(URI)).await), is_cached, "round {round}");
            }
        }
    }
}

/// Fails if an empty id is a constant.
#[tokio::test(start_paused = true)]
async fn file_names_the_build() {
    let memory = Memory::new();
    let from_file = |id| layer(&memory, "any").settings(&serde_json::from_value(json!({ "build_id": id })).unwrap());
    assert!(!shares([layer(&memory, "any"), from_file("1.10")]).await);
    assert!(shares([layer(&memory, "5f0c1d2"), from_file("5f0c1d2\n")]).await);

    let by_default = SingleflightLayer::new(memory.replica(), "shop").ttl(secs(60));
    assert!(shares([by_default, layer(&memory, "any").build_id(" ")]).await);
}

#[tokio::test(start_paused = true)]
async fn grpc_replies_stay_with_their_build() {
    let memory = Memory::new();
    let calls = Calls::default();
    for (build, executions) in [("old", 1), ("new", 2), ("old", 2)] {
        let layer =
            grpc::layer(&memory).ttl(secs(60)).settings(&serde_json::from_value(json!({ "build_id": build })).unwrap());
        grpc::burst(&[grpc::server(&layer, &calls, |_, _, _| grpc::ok("hello"))], 3, |_| grpc::say_hello("ada")).await;
        assert_eq!(calls.count(), executions, "{build}");
    }
}

#[tokio::test(start_paused = true)]
async fn builds_share_the_responses_of_an_upstream_unless_they_ignore_a_credential() {
    for (identity, expected) in [(Identity::new(), true), (Identity::new().ignore_header("authorization"), false)] {
        let memory = Memory::new();
        let layers = ["old", "new"].map(|build| layer(&memory, build).outgoing().identity(identity.clone()));
        assert_eq!(shares(layers).await, expected, "{identity:?}");
    }
}

/// Fails if the pages of two builds are compared, or if those of one id are not.
#[tokio::test(start_paused = true)]
async fn checks_compare_only_within_one_build() {
    for mode in [Mode::On, Mode::Shadow] {
        for (ids, is_reported) in [(["old", "new"], false), (["any", "any"], true)] {
            let log = Log::install();
            let memory = Memory::new();
            let apps = [(ids[0], "old.js"), (ids[1], "new.js")]
                .map(|(id, asset)| site(layer(&memory, id).mode(mode).verify(1.0), on_get(async move || asset)));

            for app in apps.iter().flat_map(|app| [app; 20]) {
                text(send(app, get(URI)).await).await;
                sleep(secs(1)).await;
            }
            assert_eq!(log.take().iter().any(|line| line.contains("WARN")), is_reported, "{mode:?} {ids:?}");
        }
    }
}
