//! What an operator learns from the log and from the live page.

use std::time::Duration;

use axum::{body::Body, extract::Request};
use http_body_util::BodyExt;
use support::log::Log;
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{admin::LivePage, backend::Memory};

use super::{Handler, layer, payment, request};

#[tokio::test(start_paused = true)]
async fn log_names_an_unknown_key_before_any_retry_and_not_its_scope() {
    let log = Log::install();
    let layer = layer(Memory::new());
    for key in ["order-7", "order-8"] {
        assert!(Handler::quick().try_send(&layer, request("POST", "/error", key, "")).await.unwrap().is_err());
        let lines = log.take().concat();
        assert!(
            lines.contains(&format!("the idempotency key {key:?} is unknown")) && !lines.contains("ada"),
            "{lines}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn first_replay_of_a_429_logs_the_remedy() {
    let log = Log::install();
    let layer = layer(Memory::new()).exempt(|_| false);
    let handler = Handler::quick();
    for (path, is_logged) in [("/403", false), ("/403", false), ("/429", false), ("/429", true)] {
        handler.send(&layer, request("POST", path, path, "")).await;
        assert_eq!(log.take().concat().contains("`exempt`"), is_logged, "{path}");
    }
}

/// Fails if a hung handler is silent, or if one is reported that has a client or ends soon after it has left.
#[tokio::test(start_paused = true)]
async fn log_names_a_handler_that_outlives_its_client_by_five_seconds() {
    for (leaves, seconds, is_logged) in [(true, 6, true), (true, 4, false), (false, 30, false)] {
        let log = Log::install();
        let handler = Handler::held();
        let client = handler.try_send(&layer(Memory::new()), payment("a"));
        handler.started(1).await;
        if leaves {
            client.abort();
        }

        sleep(Duration::from_secs(seconds)).await;
        handler.release();
        sleep(Duration::from_secs(10)).await;
        let warning: &[&[&str]] = &[&["WARN", "a write to \"/{id}\"", "timeout inside the layer"]];
        log.assert(if is_logged { warning } else { &[] });
    }
}

#[tokio::test(start_paused = true)]
async fn live_page_lists_the_layer_with_its_requests() {
    let memory = Memory::new();
    let layer = layer(memory.clone());
    let handler = Handler::quick();
    for _ in 0..3 {
        handler.send(&layer, payment("a")).await;
    }

    let page = LivePage::new(memory).oneshot(Request::get("/?data").body(Body::empty()).unwrap()).await.unwrap();
    let data: serde_json::Value =
        serde_json::from_slice(&page.into_body().collect().await.unwrap().to_bytes()).unwrap();
    let row = &data["layers"][0];
    assert_eq!(row["name"], "payments", "{data}");
    assert_eq!([&row["requests"]["led"], &row["requests"]["hit"]], [1, 2], "{row}");
}
