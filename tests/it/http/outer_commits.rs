//! Middleware outside the layer that commits after the layer has returned the response.

use std::{any::type_name, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::{ConnectInfo, Request},
    middleware::{Next, from_fn},
    response::{IntoResponse, Redirect, Response},
    routing::{get as on_get, post},
};
use fakes::faulty_backend::{FaultyBackend, Operation};
use http::Extensions;
use http_body::Body as _;
use tokio::time::sleep;
use tower_singleflight::{Identity, Invalidation, SingleflightLayer, backend::Memory};

use crate::{
    fleet::Fleet,
    http::support::{BodyEnd, Calls, get, is_hit, millis, next_chunk, request, secs, send, slow_body, text},
};

type Set = fn(SingleflightLayer) -> SingleflightLayer;

#[derive(Clone)]
struct Transaction(Arc<()>);

/// Returns two replicas. Before each commit, which takes `delay`, a visitor caches the old page.
fn shops(set: Set, respond: fn() -> Response, delay: Duration) -> [Router; 2] {
    let Fleet { apps: [writer, reader], calls: commits, .. } = Fleet::new(
        |layer| set(layer.ttl(secs(600))),
        |layer, commits| {
            let commits = commits.clone();
            let page = on_get(async move || commits.count().to_string());
            Router::new().route("/stock", page).route("/order", post(async move || respond())).layer(layer.clone())
        },
    );

    let visited = reader.clone();
    let in_transaction = move |mut request: Request, next: Next| {
        let (visited, commits) = (visited.clone(), commits.clone());
        async move {
            let transaction = Transaction(Arc::default());
            request.extensions_mut().insert(transaction.clone());
            let response = next.run(request).await;
            assert!(Arc::into_inner(transaction.0).is_some(), "the response holds the transaction");

            assert_eq!(stock(&visited).await, "0");
            tokio::spawn(async move {
                sleep(delay).await;
                commits.next();
            })
            .await
            .unwrap();
            response
        }
    };
    [writer.layer(from_fn(in_transaction)), reader]
}

async fn stock(app: &Router) -> String {
    text(send(app, get("/stock")).await).await
}

async fn logger(request: Request, next: Next) -> Response {
    let (head, body) = next.run(request).await.into_parts();
    Response::from_parts(head, Body::from(to_bytes(body, usize::MAX).await.unwrap()))
}

fn order() -> Request {
    request("POST", "/order", &[], "")
}

/// Fails if a page from before the commit outlives it, or if a declaration or a partition keeps the write from being open.
#[tokio::test(start_paused = true)]
async fn read_after_the_body_sees_the_commit() {
    let cases: [Set; 3] = [
        |layer| layer,
        |layer| layer.ignore_extensions([type_name::<Transaction>()]),
        |layer| layer.identity(Identity::new().partition_by(|head| head.headers.get("x-user").cloned())),
    ];
    for (number, set) in cases.into_iter().enumerate() {
        let [writer, reader] = shops(set, || "saved".into_response(), millis(10));
        assert_eq!(text(send(&writer, order()).await).await, "saved");
        assert_eq!(stock(&reader).await, "1", "case {number}");
    }
}

/// A server sends the head of an empty body without waiting for anything. Fails if the next request can be ahead of an invalidation.
#[tokio::test(start_paused = true)]
async fn read_after_a_redirect_sees_the_commit() {
    let [writer, reader] = shops(|layer| layer, || Redirect::to("/stock").into_response(), millis(10));
    let response = send(&writer, order()).await;
    assert!(response.body().is_end_stream());
    assert_eq!(stock(&reader).await, "1");

    drop(response);
    stock(&reader).await;
    sleep(secs(30)).await;
    assert!(is_hit(&send(&reader, get("/stock")).await), "the write has closed without a stamp");
}

/// Fails if a logger that reads the body is mistaken for the server, or if a custom backend loses its second invalidation.
#[tokio::test(start_paused = true)]
async fn commit_shows_behind_a_body_logger_and_on_a_custom_backend() {
    for (is_custom, is_streamed) in [(false, false), (true, false), (true, true)] {
        let memory = Memory::new();
        let layer = match is_custom {
            true => SingleflightLayer::new(FaultyBackend::on(&memory), "test"),
            false => SingleflightLayer::new(memory, "test"),
        };
        let commits = Calls::default();
        let counted = commits.clone();
        let save = async move || if is_streamed { slow_body(&["saved"], BodyEnd::Stall) } else { "saved".into() };
        let page = on_get(async move || counted.count().to_string()).post(save);
        let app = Router::new().route("/stock", page).layer(layer.ttl(secs(600)));
        let writer = if is_custom { app.clone() } else { app.clone().layer(from_fn(logger)) };

        let mut order = request("POST", "/stock", &[], "");
        order.extensions_mut().insert(Transaction(Arc::default()));
        let mut response = send(&writer, order).await;
        assert_eq!(stock(&app).await, "0");
        commits.next();
        assert_eq!(next_chunk(&mut response).await, "saved");
        assert_eq!(stock(&app).await, "1", "{is_custom} {is_streamed}");
    }
}

/// The client leaves during the commit, which the database finishes 2 s later.
#[tokio::test(start_paused = true)]
async fn response_that_is_dropped_before_the_server_takes_it_has_an_unknown_outcome() {
    let [writer, reader] = shops(|layer| layer, || "saved".into_response(), secs(3));
    tokio::time::timeout(secs(1), send(&writer, order())).await.unwrap_err();

    sleep(secs(1)).await;
    assert_eq!(stock(&reader).await, "0");
    sleep(secs(5)).await;
    assert_eq!(stock(&reader).await, "1");
}

/// The layer cannot see whether the server takes a response whose body a logger has read. Fails if a commit that lands after its client has
/// left is missed, or if a logger alone costs a stamp.
#[tokio::test(start_paused = true)]
async fn head_that_outlives_its_body_has_an_unknown_outcome() {
    for (held, expected) in [(Duration::ZERO, "0"), (millis(20), "1")] {
        let commits = Calls::default();
        let counted = commits.clone();
        let page = on_get(async move || counted.count().to_string()).post(async || Redirect::to("/stock"));
        let app =
            Router::new().route("/stock", page).layer(SingleflightLayer::new(Memory::new(), "test").ttl(secs(600)));

        let mut order = request("POST", "/stock", &[], "");
        order.extensions_mut().insert(Transaction(Arc::default()));
        let response = send(&app.clone().layer(from_fn(logger)), order).await;
        tokio::time::advance(held).await;
        drop(response);

        sleep(secs(1)).await;
        assert_eq!(stock(&app).await, "0");
        commits.next();
        sleep(secs(5)).await;
        assert_eq!(stock(&app).await, expected, "{held:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn other_writes_purge_once() {
    fn with(extension: impl Clone + Send + Sync + 'static) -> Extensions {
        let mut extensions = Extensions::new();
        extensions.insert(extension);
        extensions
    }

    let cases: [(Set, _, _); 4] = [
        (|layer| layer, Extensions::new(), 1),
        (|layer| layer, with(ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 7)))), 1),
        (SingleflightLayer::outgoing, with(Transaction(Arc::default())), 1),
        (|layer| layer, with(Transaction(Arc::default())), 2),
    ];
    for (number, (set, extensions, expected)) in cases.into_iter().enumerate() {
        let purges = Calls::default();
        let counted = purges.clone();
        let backend = FaultyBackend::slow(Memory::new(), move |operation| {
            if operation == Operation::Purge {
                counted.next();
            }
            Duration::ZERO
        });
        let layer =
            SingleflightLayer::new(backend, "test").ttl(secs(600)).invalidation(Invalidation::new().everything());
        let app = Router::new().route("/order", post(async || "saved")).layer(set(layer));

        let mut order = order();
        *order.extensions_mut() = extensions;
        text(send(&app, order).await).await;
        sleep(secs(100)).await;
        assert_eq!(purges.count(), expected, "case {number}");
    }
}
