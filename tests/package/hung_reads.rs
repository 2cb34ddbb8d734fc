//! The README's router behind an ordinary timeout, with a handler whose query hangs.

use std::{future::pending, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{Path, Request, State},
    http::StatusCode,
    response::Response,
    routing::get,
};
use futures_util::future::join_all;
use tokio::{sync::Semaphore, time::timeout};
use tower::ServiceExt;
use tower_http::timeout::TimeoutLayer;
use tower_singleflight::{Group, Outcome, SingleflightLayer, backend::Memory};

const CONNECTIONS: u32 = 5;

static POOL: Semaphore = Semaphore::const_new(CONNECTIONS as usize);

/// There are as many products whose query hangs as there are connections.
async fn product(Path(id): Path<u32>) -> String {
    let _connection = POOL.acquire().await.unwrap();
    if id < CONNECTIONS {
        pending::<()>().await;
    }
    format!("product {id}\n")
}

async fn offer(_: State<Group<String>>) {}

#[rustfmt::skip]
#[allow(clippy::let_and_return, clippy::redundant_clone, reason = "these are the README's lines")]
fn readme_router(redis: Memory) -> Router {
    let singleflight = SingleflightLayer::new(redis.clone(), "catalog") // one name per service
        .ttl(Duration::from_secs(5)) // cache responses for 5 s
        .public(true); // these pages are the same for everyone: their handlers see no cookie, credential, language or address
    let products = Group::new(redis.clone(), "products").ttl(Duration::from_secs(5));
    let app = Router::new()
        .route("/products/{id}", get(product)) // add the writes that change these pages here too, so that they invalidate
        .layer(singleflight) // applies to the routes above
        .route("/offers/{id}", get(offer).with_state(products));
    app
}

/// Fails if the README shows other layers than the next test runs.
#[test]
fn readme_has_the_router_of_this_test() {
    let (_, function) = include_str!("hung_reads.rs").split_once("(redis: Memory) -> Router {\n").unwrap();
    let (lines, _) = function.split_once("    app\n}").unwrap();
    assert!(
        include_str!("../../README.md").contains(&format!("{lines}\n    let listener")),
        "copy the README's router"
    );
}

/// Fails if a hung handler keeps its connection after the timeout, so that the requests for other pages fail too.
#[tokio::test(start_paused = true)]
async fn timeout_outside_the_layer_drops_hung_handlers() {
    let limit = TimeoutLayer::with_status_code(StatusCode::GATEWAY_TIMEOUT, Duration::from_secs(3));
    let app = readme_router(Memory::new()).layer(limit);
    let visit = async |id: u32| -> Response {
        let request = Request::get(format!("/products/{id}")).body(Body::empty()).unwrap();
        app.clone().oneshot(request).await.unwrap()
    };

    // When the clients retry, the process parks one execution, in case its page is only slow.
    for (other, parked) in [(100, 0), (101, 1), (102, 1)] {
        let clients = (0..CONNECTIONS).chain(0..CONNECTIONS).map(visit);
        for response in join_all(clients).await {
            assert_eq!(response.status(), StatusCode::GATEWAY_TIMEOUT);
        }

        let free = timeout(Duration::from_millis(10), POOL.acquire_many(CONNECTIONS - parked)).await;
        drop(free.expect("the hung handlers have returned their connections"));
        assert_eq!(visit(other).await.status(), StatusCode::OK);
        assert!(matches!(visit(other).await.extensions().get(), Some(Outcome::Hit { .. })));
    }

    let all = timeout(Duration::from_secs(30), POOL.acquire_many(CONNECTIONS)).await;
    assert!(all.is_ok(), "the parked handler is dropped too");
}
