//! The timeouts and the staff route of the example `production`, around handlers that hang or are slow.

#[expect(dead_code, reason = "only the routers of the example run here")]
#[path = "../../examples/production/main.rs"]
pub(crate) mod example;

use std::future::pending;

use axum::{
    Router,
    routing::{get as on_get, post},
};
use http::StatusCode;
use tokio::time::{sleep, timeout};
use tower_singleflight::SingleflightLayer;

use crate::http::support::{Calls, get, get_with, is_hit, join_all, layer, request, secs, send, spawn, text};

fn shop(layer: SingleflightLayer, [public, personal, staff]: [Router; 3]) -> Router {
    example::cached(layer, public, personal, staff, |headers| headers.contains_key("cookie")).0
}

/// Returns a router with a route below `prefix` that hangs, and one that answers.
fn routes(prefix: &str) -> Router {
    Router::new()
        .route(&format!("{prefix}/hung/{{id}}"), on_get(pending::<()>))
        .route(&format!("{prefix}/page"), on_get(async || "page"))
}

/// Fails if hung reads of any router keep the 20 permits until `max_work`.
#[tokio::test(start_paused = true)]
async fn hung_reads_delay_other_misses_by_the_timeout_of_the_handler() {
    let prefixes = ["/public", "/personal", "/staff"];
    for prefix in prefixes {
        let app = shop(layer(), prefixes.map(routes));
        let hung =
            (0..20).map(|id| spawn(&app, get_with(&format!("{prefix}/hung/{id}"), "cookie", "session=1"))).collect();
        sleep(secs(1)).await;

        let page = timeout(secs(3), send(&app, get("/public/page"))).await.expect(prefix);
        assert_eq!(text(page).await, "page");
        assert!(join_all(hung).await.iter().all(|response| response.status() == StatusCode::GATEWAY_TIMEOUT));
    }
}

/// The timeout ends a write in its commit, which the database applies 15 s later. Fails if the page then stays for its TTL.
#[tokio::test(start_paused = true)]
async fn commit_that_outlasts_both_timeouts_leaves_no_page_outdated() {
    let version = Calls::default();
    let committed = version.clone();
    let commit = async move || {
        let in_database = tokio::spawn(async move {
            sleep(secs(30)).await;
            committed.next();
        });
        in_database.await.unwrap();
    };
    let public =
        Router::new().route("/page", on_get(async move || version.count().to_string())).route("/save", post(commit));
    let app = shop(layer(), [public, routes("/personal"), routes("/staff")]);

    assert_eq!(send(&app, request("POST", "/save", &[], ())).await.status(), StatusCode::GATEWAY_TIMEOUT);
    sleep(secs(14)).await;
    assert_eq!(text(send(&app, get("/page")).await).await, "0");
    sleep(secs(15)).await;
    assert_eq!(text(send(&app, get("/page")).await).await, "1");
}

/// The other build has the path of the staff's page only for a public `POST`. Fails without the key part.
#[tokio::test(start_paused = true)]
async fn staff_page_is_cached_and_reaches_no_stranger_in_any_build() {
    let layer = layer();
    let app = shop(layer.clone(), ["/public", "/personal", "/staff"].map(routes));
    let public = Router::new().route("/staff/page", post(async || ()));
    let other_build = shop(layer, [public, routes("/personal"), routes("/other")]);

    send(&app, get_with("/staff/page", "cookie", "session=1")).await;
    assert!(is_hit(&send(&app, get_with("/staff/page", "cookie", "session=2")).await));
    assert_eq!(send(&app, get("/staff/page")).await.status(), StatusCode::FORBIDDEN);
    assert_eq!(send(&other_build, get("/staff/page")).await.status(), StatusCode::METHOD_NOT_ALLOWED);
}
