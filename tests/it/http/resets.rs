//! A body that a real HTTP/2 peer resets halfway never counts as complete.

use std::sync::{Arc, Mutex};

use axum::{
    Router,
    body::Body,
    extract::Request,
    middleware::{Next, from_fn},
    routing::post,
};
use bytes::Bytes;
use h2::Reason;
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    service::TowerToHyperService,
};
use tokio::{
    io::duplex,
    sync::{Notify, mpsc::unbounded_channel, oneshot},
};
use tower_singleflight::{IdempotencyLayer, backend::Memory};

use crate::http::support::{URI, get, layer, secs, send, text};

/// Older versions of hyper present these as the end of the body.
const REASONS: [Reason; 2] = [Reason::NO_ERROR, Reason::CANCEL];

/// Sends a request that is reset after its first half, and then the whole one. Returns the bodies that the handler has accepted.
async fn accepted(stack: impl Fn(Router) -> Router, reason: Reason) -> Vec<Bytes> {
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let table = Arc::clone(&bodies);
    let routes = Router::new().route("/report", post(async move |body: Bytes| table.lock().unwrap().push(body)));

    // For each request that has arrived, a channel that closes when it has ended or was dropped.
    let (arrive, mut arrivals) = unbounded_channel();
    let watch = move |request: Request, next: Next| {
        let (running, ended) = oneshot::channel::<()>();
        arrive.send(ended).unwrap();
        async move {
            let _running = running;
            next.run(request).await
        }
    };
    let service = TowerToHyperService::new(stack(routes).layer(from_fn(watch)));

    let (near, far) = duplex(1 << 16);
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::spawn(server.serve_connection(TokioIo::new(far), service));
    let (mut client, connection) = h2::client::handshake(near).await.unwrap();
    tokio::spawn(connection);
    let head = || http::Request::post(URI).header("idempotency-key", "a").body(()).unwrap();

    let (_response, mut upload) = client.send_request(head(), false).unwrap();
    upload.send_data("half".into(), false).unwrap();
    let ended = arrivals.recv().await.unwrap();
    upload.send_reset(reason);
    ended.await.unwrap_err();

    let (response, mut upload) = client.ready().await.unwrap().send_request(head(), false).unwrap();
    upload.send_data("half and half".into(), true).unwrap();
    assert_eq!(response.await.unwrap().status(), StatusCode::OK, "{reason:?}");
    bodies.lock().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn reset_upload_is_not_committed() {
    for reason in REASONS {
        assert_eq!(accepted(|app| app.layer(layer().ttl(secs(60))), reason).await, ["half and half"], "{reason:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn reset_payment_is_not_booked_and_leaves_its_key_free() {
    for reason in REASONS {
        let idempotency = IdempotencyLayer::new(Memory::new(), "test", |_| Some("ada"));
        assert_eq!(accepted(|app| app.layer(idempotency.clone()), reason).await, ["half and half"], "{reason:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn reset_response_is_not_cached() {
    for reason in REASONS {
        let (near, far) = duplex(1 << 16);
        let has_head = Arc::new(Notify::new());
        let received = Arc::clone(&has_head);
        tokio::spawn(async move {
            let mut upstream = h2::server::handshake(far).await.unwrap();
            let mut first = Some(received);
            while let Some(Ok((_, mut respond))) = upstream.accept().await {
                let mut body = respond.send_response(Response::new(()), false).unwrap();
                body.send_data(Bytes::from("half"), false).unwrap();
                match first.take() {
                    Some(received) => drop(tokio::spawn(async move {
                        received.notified().await;
                        body.send_reset(reason);
                    })),
                    None => body.send_data(" and half".into(), true).unwrap(),
                }
            }
        });

        let (client, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near)).await.unwrap();
        tokio::spawn(connection);
        let forward = async move |request: Request<Body>| {
            let response = client.clone().send_request(request).await.unwrap();
            has_head.notify_one();
            response.map(Body::new)
        };
        let app = Router::new().fallback(forward).layer(layer().ttl(secs(60)).outgoing());

        assert!(send(&app, get(URI)).await.collect().await.is_err(), "{reason:?}");
        assert_eq!(text(send(&app, get(URI)).await).await, "half and half", "{reason:?}");
    }
}
