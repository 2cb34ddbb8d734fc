//! Which pages a write of unknown outcome reaches, under rules and with `PurgeTags`.

use axum::{
    Router,
    extract::Path,
    http::StatusCode,
    response::IntoResponse,
    routing::{get as on_get, put},
};
use fakes::faulty_backend::FaultyBackend;
use support::log::Log;
use tower_singleflight::{CacheTags, Invalidation, PurgeTags, SingleflightLayer, backend::Memory};

use super::support::{Calls, get, is_hit, layer, millis, own_uri, request, secs, send, text};

/// The body of a write says how it ends.
fn shop(layer: SingleflightLayer, invalidation: Invalidation) -> Router {
    let write = async |body: String| {
        let status = if body.contains("fails") { StatusCode::BAD_GATEWAY } else { StatusCode::OK };
        let tags = match &body {
            body if body.contains("no tags") => Some(PurgeTags::default()),
            body => body.contains("tags").then(|| PurgeTags::new(["book"])),
        };
        (status, tags, ()).into_response()
    };
    let routes = Router::new().route("/books/{id}", put(write).delete(write)).route("/{page}", on_get(async || "page"));
    routes.layer(layer.ttl(secs(600)).invalidation(invalidation))
}

/// Returns whether the last of these writes invalidates a page that neither a rule nor a tag names.
async fn reaches_everything(app: &Router, writes: &[&'static str]) -> bool {
    let hits = async || is_hit(&send(app, get("/other")).await);
    for body in writes {
        hits().await;
        let method = if body.contains("delete") { "DELETE" } else { "PUT" };
        text(send(app, request(method, "/books/7", &[], *body)).await).await;
    }
    !hits().await
}

#[tokio::test(start_paused = true)]
async fn rule_narrows_a_failure_only_if_its_route_returns_no_tags() {
    // The writes, and whether the last one reaches everything under a rule with targets, and under one without.
    let cases: [(&[_], _); 8] = [
        (&["fails"], [true, false]),
        (&["saves", "fails"], [false, false]),
        (&["tags", "fails"], [true, true]),
        (&["saves", "tags", "saves", "fails"], [true, true]),
        (&["no tags", "fails"], [true, false]),
        (&["tags", "fails with tags"], [false, false]),
        (&["delete", "fails"], [true, false]),
        (&["delete with tags", "saves", "fails"], [false, false]),
    ];
    for (writes, expected) in cases {
        for (targets, expected) in [&["/books"][..], &[]].into_iter().zip(expected) {
            let app = shop(layer(), Invalidation::new().route("/books/{id}", targets.iter().copied()));
            assert_eq!(reaches_everything(&app, writes).await, expected, "{writes:?} under {targets:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn own_uri_and_custom_backends_keep_their_reach() {
    let custom = SingleflightLayer::new(FaultyBackend::on(&Memory::new()), "test");
    let rule = |invalidation: Invalidation| invalidation.route("/books/{id}", ["/books"]);
    for app in [
        shop(layer(), rule(own_uri())),
        shop(layer(), Invalidation::none()),
        shop(custom, rule(Invalidation::new().everything())),
    ] {
        assert!(!reaches_everything(&app, &["tags", "fails"]).await);
    }
}

#[tokio::test(start_paused = true)]
async fn log_names_each_route_whose_failure_reaches_everything() {
    let log = Log::install();
    let app = shop(layer(), Invalidation::new());
    reaches_everything(&app, &["tags", "fails", "fails", "delete fails"]).await;

    let lines: Vec<_> = log.take().into_iter().filter(|line| line.contains("unknown outcome")).collect();
    let [with_tags, without] = lines.try_into().unwrap();
    for word in ["WARN", "PUT /books/{id}", "`Handle::write_tags`", "a rule without targets"] {
        assert!(with_tags.contains(word), "{with_tags}");
    }
    assert!(without.contains("INFO") && without.contains("DELETE /books/{id}"), "{without}");
}

/// Returns the executions for 150 s of 40 reads and 2 writes a second on 100 pages. With `has_failures`, each 100th write fails.
async fn executions_with_write_tags(has_failures: bool) -> usize {
    let layer = layer().ttl(secs(600)).invalidation(Invalidation::new().route("PUT /books/{id}", []));
    let (cache, executions) = (layer.handle(), Calls::default());
    let counted = executions.clone();
    let read = async move |Path(id): Path<String>| (CacheTags::new([id]), counted.next().to_string());
    let write = async move |Path(id): Path<String>, ending: String| {
        cache.write_tags([id], async { if ending == "fails" { Err(StatusCode::BAD_GATEWAY) } else { Ok(()) } }).await
    };
    let app = Router::new().route("/books/{id}", on_get(read).put(write)).layer(layer);

    for turn in 0..6000_u64 {
        text(send(&app, get(&format!("/books/{}", turn * 37 % 100))).await).await;
        if turn % 20 == 0 {
            let ending = if has_failures && turn % 2000 == 0 { "fails" } else { "saves" };
            text(send(&app, request("PUT", &format!("/books/{}", turn / 20 * 13 % 100), &[], ending)).await).await;
        }
        tokio::time::sleep(millis(25)).await;
    }
    executions.count()
}

#[tokio::test(start_paused = true)]
async fn failures_of_write_tags_cost_only_their_own_pages() {
    let (healthy, failing) = (executions_with_write_tags(false).await, executions_with_write_tags(true).await);
    println!("{healthy} executions without failures, and {failing} with 1 %");
    assert!(healthy < failing && failing * 10 < healthy * 11);
}
