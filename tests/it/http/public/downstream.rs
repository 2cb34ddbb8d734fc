//! Responses that show that their handler needs what a public read has lost.

use std::net::SocketAddr;

use axum::{Router, extract::ConnectInfo, routing::get};
use http::StatusCode;
use support::log::Log;

use super::{public, visit};
use crate::http::support::{Calls, app, header, is_hit, send};

/// Fails if a CDN could store the default language for `de`, after a miss, a hit or a 304, or if other clients lose their CDN.
#[tokio::test(start_paused = true)]
async fn response_that_varies_on_a_lost_header_is_private() {
    let log = Log::install();
    let headers = [
        ("vary", "Origin, Accept-Language"),
        ("cache-control", "public, max-age=30, s-maxage=40"),
        ("cdn-cache-control", "max-age=50"),
        ("surrogate-control", "max-age=50"),
        ("etag", "\"1\""),
    ];
    let calls = Calls::default();
    let app = app(&public(), &calls, move |_, _| (headers, "hello"));

    for lines in [
        &[("accept-language", "de")][..],
        &[("accept-language", "fr")],
        &[("accept-language", "fr"), ("if-none-match", "\"1\"")],
    ] {
        let response = send(&app, visit(lines)).await;
        assert_eq!(header(&response, "cache-control"), Some("private, max-age=30"), "{lines:?}");
        assert_eq!([header(&response, "cdn-cache-control"), header(&response, "surrogate-control")], [None; 2]);
    }
    let without_language = send(&app, visit(&[("cookie", "_ga=1")])).await;
    assert_eq!(header(&without_language, "cache-control"), Some("public, max-age=30, s-maxage=40"));
    assert_eq!(calls.count(), 1);
    log.assert(&[&["WARN", "route \"/report\"", "key.header(\"accept-language\")", "public(false)"]]);

    let mended = crate::http::support::app(&public().key(|key| key.header("accept-language")), &calls, move |_, _| {
        (headers, "hello")
    });
    send(&mended, visit(&[("accept-language", "de")])).await;
    let response = send(&mended, visit(&[("accept-language", "de")])).await;
    assert!(is_hit(&response) && header(&response, "cdn-cache-control").is_some());
    log.assert(&[]);
}

#[tokio::test(start_paused = true)]
async fn handler_that_needs_the_address_is_named_once() {
    let log = Log::install();
    let whoami = async |ConnectInfo(peer): ConnectInfo<SocketAddr>| peer.to_string();
    let app = Router::new().route("/report", get(whoami)).layer(public());
    for _ in 0..3 {
        assert_eq!(send(&app, visit(&[])).await.status(), StatusCode::INTERNAL_SERVER_ERROR);
    }
    log.assert(&[&["WARN", "route \"/report\"", "`ConnectInfo`", "public(false)"]]);

    let mended = Router::new().route("/report", get(whoami).layer(public().public(false))).layer(public());
    assert_eq!(send(&mended, visit(&[])).await.status(), StatusCode::OK);
}
