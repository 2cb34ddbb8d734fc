//! The rules that shadow mode suggests beside pages that are cached for each user.

use axum::{
    Router,
    routing::{get as route, post},
};
use support::log::Log;
use tokio::time::{Instant, sleep};
use tower_singleflight::{Identity, Invalidation, SingleflightLayer, backend::Memory};

use super::{read, shadow};
use crate::http::support::{get_with, millis, request};

fn per_user(layer: SingleflightLayer) -> SingleflightLayer {
    layer.identity(Identity::new().partition_by(|request| request.headers.get("authorization").cloned()))
}

/// One user reads pages while others sign out, so no comparison shows what a logout changes. Returns the log.
async fn advice(personal: fn(SingleflightLayer) -> SingleflightLayer, pages: &[&str]) -> String {
    let log = Log::install();
    let layer = shadow(&Memory::new()).invalidation(Invalidation::new().everything());
    let public = layer.clone().identity(Identity::unpartitioned().ignore_header("authorization"));
    let app = Router::new()
        .route("/news", route(async || "news").layer(public))
        .route("/users/{id}", route(async || "account"))
        .route("/clock", route(async || format!("{:?}", Instant::now())))
        .route("/logout", post(async || ()))
        .layer(personal(layer));

    for step in 0..500 {
        for page in pages {
            read(&app, get_with(page, "authorization", "ann")).await;
        }
        if step % 5 == 0 {
            read(&app, request("POST", "/logout", &[("authorization", &step.to_string())], "")).await;
        }
        sleep(millis(200)).await;
    }
    log.take().join("\n")
}

/// Fails if a user's pages would outlive the logout, or if public pages would lose their hits.
#[tokio::test(start_paused = true)]
async fn rule_lists_every_partitioned_route() {
    for personal in [per_user, |layer: SingleflightLayer| layer.key(|key| key.header("authorization"))] {
        let log = advice(personal, &["/news", "/users/7", "/clock"]).await;
        assert_eq!(log.matches(".route(").count(), 1);
        assert!(log.contains(r#".route("POST /logout", ["/clock", "/users/{id}"])"#));
    }
}

/// Fails if a rule is suggested that omits the partitioned routes because nobody has read them, or that would spare no other route.
#[tokio::test(start_paused = true)]
async fn write_gets_no_rule_unless_both_kinds_of_routes_were_read() {
    for page in ["/news", "/users/7"] {
        let log = advice(per_user, &[page]).await;
        assert!(!log.contains(".route(") && log.contains("\"POST /logout\" gets no rule"), "{page}");
    }
}
