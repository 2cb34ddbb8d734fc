//! Middleware outside the layer that wraps the request body.

use std::convert::Infallible;

use axum::{Router, body::Body, extract::Request};
use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt, Channel};
use support::log::Log;
use tokio::time::sleep;
use tower_http::{
    decompression::RequestDecompressionLayer, limit::RequestBodyLimitLayer, map_request_body::MapRequestBodyLayer,
    timeout::RequestBodyTimeoutLayer,
};
use tower_singleflight::{BodyKey, BypassReason, Mode, Outcome, SingleflightLayer};

use crate::http::support::{get, is_hit, layer, outcome, request, secs, send, spawn, text};

fn cache() -> SingleflightLayer {
    layer().ttl(secs(60))
}

/// Its body has no size hint.
fn body_timeout() -> RequestBodyTimeoutLayer {
    RequestBodyTimeoutLayer::new(secs(5))
}

/// Answers with the data and the trailers of the request.
fn echo() -> Router {
    Router::new().fallback(async |request: Request| {
        let body = request.into_body().collect().await.unwrap();
        let trailers = body.trailers().map_or(0, HeaderMap::len);
        format!("{:?} {trailers}", body.to_bytes())
    })
}

fn stacks(routes: Router, mode: Mode) -> [Router; 4] {
    let by_content = || cache().mode(mode).body_key(BodyKey::digest());
    [
        routes.clone().layer(cache().mode(mode)).layer(RequestDecompressionLayer::new()),
        routes.clone().layer(cache().mode(mode)).layer(body_timeout()),
        routes.clone().layer(by_content()).layer(body_timeout()),
        routes.layer((RequestDecompressionLayer::new(), by_content())),
    ]
}

#[tokio::test(start_paused = true)]
async fn empty_body_is_recognized_behind_a_wrapper() {
    let log = Log::install();
    for app in stacks(echo(), Mode::On) {
        text(send(&app, get("/")).await).await;
        assert!(is_hit(&send(&app, get("/")).await));
        assert!(is_hit(&send(&app, request("HEAD", "/", &[("content-length", "0")], "")).await));
    }
    log.assert(&[]);
}

/// Shadow mode inspects the key only of requests that it would coalesce.
#[tokio::test(start_paused = true)]
async fn shadow_mode_observes_reads_behind_a_wrapper() {
    let log = Log::install();
    for app in stacks(echo(), Mode::Shadow) {
        for server in ["a", "b"] {
            text(send(&app, request("GET", "/", &[("x-forwarded-server", server)], "")).await).await;
        }
        // A prediction ends in the background.
        sleep(secs(1)).await;
        log.assert(&[&["x-forwarded-server"]]);
    }
}

/// Fails if a polled frame is lost, or if a header or a pause is taken for the end of the body.
#[tokio::test(start_paused = true)]
async fn unannounced_body_reaches_the_handler() {
    for app in [Mode::On, Mode::Shadow, Mode::Off].into_iter().flat_map(|mode| stacks(echo(), mode)) {
        for (chunks, is_late) in [(&["a", "b"][..], false), (&["", "b"], false), (&[], false), (&["a"], true)] {
            let (mut sender, body) = Channel::<Bytes, Infallible>::new(4);
            let response = spawn(&app, request("GET", "/", &[("content-length", "0")], Body::new(body)));
            if is_late {
                sleep(secs(1)).await;
            }
            for chunk in chunks {
                sender.try_send(Frame::data(Bytes::from(*chunk))).unwrap();
            }
            let trailers = HeaderMap::from_iter([("x-sum".parse().unwrap(), 7.into())]);
            sender.try_send(Frame::trailers(trailers)).unwrap();
            drop(sender);

            let response = response.await.unwrap();
            assert!(matches!(outcome(&response), Outcome::Bypassed(_)));
            assert_eq!(text(response).await, format!("b{:?} 1", chunks.concat()));
        }
    }
}

/// Fails if the error of the first poll is lost, or is wrapped so that axum answers 400.
#[tokio::test(start_paused = true)]
async fn body_above_a_limit_is_refused_as_without_the_layer() {
    let routes = Router::new().fallback(async |body: Bytes| body);
    for app in [routes.clone(), routes.layer(cache())] {
        let app = app.layer(RequestBodyLimitLayer::new(1)).layer(body_timeout());
        assert_eq!(send(&app, request("GET", "/", &[], "long")).await.status(), 413);
    }
}

/// Within one call of `Router::layer`, axum does not convert the body back to its own type.
#[tokio::test(start_paused = true)]
async fn opaque_body_bypasses_and_is_named_once() {
    let log = Log::install();
    let app = echo().layer((body_timeout(), cache()));
    send(&app, request("GET", "/", &[("content-length", "1")], "a")).await;
    log.assert(&[]);

    for _ in 0..2 {
        assert_eq!(outcome(&send(&app, get("/")).await), Outcome::Bypassed(BypassReason::Content));
    }
    log.assert(&[&["WARN", "TimeoutBody", "MapRequestBodyLayer::new(axum::body::Body::new)"]]);

    let converted = echo().layer((body_timeout(), MapRequestBodyLayer::new(Body::new), cache()));
    for mended in [converted, echo().layer((cache(), body_timeout()))] {
        text(send(&mended, get("/")).await).await;
        assert!(is_hit(&send(&mended, get("/")).await));
    }
    log.assert(&[]);
}
