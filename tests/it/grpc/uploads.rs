//! A client that leaves a client-streaming write.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
};

use axum::{Router, body::Body, extract::Request, routing::post};
use bytes::Bytes;
use http_body_util::channel::Channel;
use tokio::time::{sleep, timeout};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;
use tower_singleflight::{GrpcSingleflightLayer, Mode, SingleflightLayer, backend::Memory};

use super::support::{layer, message, millis, ok, received, request, say_hello};
use crate::http::support::{is_hit, secs, send, spawn};

const IMPORT: &str = "/hello.Greeter/Import";

/// How the request stream ends, after three rows.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    /// The client has sent all rows before it leaves.
    Complete,
    /// The handler receives the reset of the stream just before the server drops the call, as with hyper.
    ResetFirst,
    /// The server drops the call at its deadline, and the client closes the stream afterwards.
    ClosedLater,
}

/// Returns the number of rows that the handler commits, if it commits, and whether a cached reply survives.
async fn import(stack: impl Fn(Router) -> Router, end: End) -> (Option<usize>, bool) {
    let committed = Arc::new(Mutex::new(None));
    let table = Arc::clone(&committed);
    let handler = service_fn(move |call: tonic::Request<Streaming<()>>| {
        let table = Arc::clone(&table);
        async move {
            let mut stream = call.into_inner();
            let mut rows = 0;
            while stream.message().await?.is_some() {
                rows += 1;
            }
            drop(stream);
            sleep(secs(1)).await;
            *table.lock().unwrap() = Some(rows);
            Ok::<_, Status>(tonic::Response::new(()))
        }
    });
    let method = async |call: Request| {
        Ok::<_, Infallible>(
            tonic::server::Grpc::new(ProstCodec::<(), ()>::default()).client_streaming(handler, call).await,
        )
    };
    let app = stack(Router::new().route(IMPORT, post(method)).fallback(async || ok("hello")));
    received(send(&app, say_hello("ada")).await).await;

    let (mut rows, body) = Channel::<Bytes, Status>::new(3);
    for _ in 0..3 {
        rows.send_data(message("")).await.unwrap();
    }
    let mut call = request(&[], Body::new(body));
    *call.uri_mut() = IMPORT.parse().unwrap();
    let mut client = spawn(&app, call);
    sleep(millis(100)).await;

    let mut still_open = None;
    match end {
        End::Complete => drop(rows),
        End::ResetFirst => rows.abort(Status::cancelled("reset")),
        End::ClosedLater => still_open = Some(rows),
    }
    timeout(millis(100), &mut client).await.unwrap_err();
    client.abort();
    sleep(millis(100)).await;
    drop(still_open);
    sleep(secs(5)).await;

    let is_kept = is_hit(&send(&app, say_hello("ada")).await);
    (*committed.lock().unwrap(), is_kept)
}

fn caching() -> GrpcSingleflightLayer {
    layer(&Memory::new()).ttl(secs(600))
}

fn pages() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "pages")
}

/// Fails if a handler that the layer keeps running commits a part of an upload, or if a complete upload is cancelled.
#[tokio::test(start_paused = true)]
async fn write_continues_only_with_a_complete_upload() {
    for end in [End::Complete, End::ResetFirst, End::ClosedLater] {
        let expected = ((end == End::Complete).then_some(3), false);
        for mode in [Mode::On, Mode::Shadow, Mode::Off] {
            let listed = || caching().writes([IMPORT]).mode(mode);
            assert_eq!(import(|app| app.layer(listed()), end).await, expected, "{end:?} {mode:?}");
            assert_eq!(import(|app| app.layer(listed()).layer(pages()), end).await, expected, "{end:?} {mode:?}");

            // An outer layer for HTTP takes any call for a write.
            let unlisted = import(|app| app.layer(caching().mode(mode)).layer(pages()), end).await;
            assert_eq!(unlisted.0, expected.0, "{end:?} {mode:?}");
        }
        let ruled = caching().rule(IMPORT, ["/hello.Greeter/Say*"]);
        assert_eq!(import(|app| app.layer(ruled.clone()), end).await, expected, "{end:?}");
    }
}
