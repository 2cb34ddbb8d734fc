//! A client that leaves a client-streaming write.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    routing::{get as on_get, post},
};
use bytes::Bytes;
use http_body_util::channel::Channel;
use tokio::time::{sleep, timeout};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;
use tower_singleflight::{GrpcSingleflightLayer, Mode, SingleflightLayer, backend::Memory};

use super::support::{layer, message, millis, ok, received, request, say_hello};
use crate::http::support::{get, is_hit, secs, send, spawn};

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
///
/// Fails if the call costs an HTTP layer its page.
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
    let app =
        stack(Router::new().route(IMPORT, post(method)).route("/", on_get("page")).fallback(async || ok("hello")));
    received(send(&app, say_hello("ada")).await).await;
    let has_page = async || is_hit(&send(&app, get("http://a.test/")).await);
    has_page().await;
    let had_page = has_page().await;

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

    assert_eq!(has_page().await, had_page, "{end:?}");
    let is_kept = is_hit(&send(&app, say_hello("ada")).await);
    (*committed.lock().unwrap(), is_kept)
}

fn caching() -> GrpcSingleflightLayer {
    layer(&Memory::new()).ttl(secs(600))
}

fn pages() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "pages").ttl(secs(600))
}

/// Fails if a handler commits after its client has left, which it does not without the layer, or if a cached reply survives the call.
#[tokio::test(start_paused = true)]
async fn write_ends_with_its_client() {
    for end in [End::Complete, End::ResetFirst, End::ClosedLater] {
        for mode in [Mode::On, Mode::Shadow, Mode::Off] {
            let listed = || caching().writes([IMPORT]).mode(mode);
            let ruled = caching().rule(IMPORT, ["/hello.Greeter/Say*"]).mode(mode);
            let results = [
                import(|app| app.layer(caching().mode(mode)), end).await,
                import(|app| app.layer(listed()), end).await,
                import(|app| app.layer(listed()).layer(pages()), end).await,
                import(|app| app.layer(ruled.clone()), end).await,
            ];
            assert_eq!(results, [(None, false); 4], "{end:?} {mode:?}");
            assert_eq!(import(|app| app.layer(pages().mode(mode)), end).await.0, None, "{end:?} {mode:?}");
        }
    }
}
