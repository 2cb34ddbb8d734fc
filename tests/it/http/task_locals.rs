//! A handler that reads a `task_local!` of outer middleware.

use std::{
    pin::pin,
    task::{Context, Waker},
};

use axum::{
    Router,
    extract::Request,
    middleware::{Next, from_fn},
};
use tokio::time::{Instant, sleep};
use tower_singleflight::SingleflightLayer;

use crate::http::support::{Calls, URI, app, call_number, get, get_with, layer, millis, secs, send, spawn, text};

tokio::task_local! {
    static ID: String;
}

/// Returns a service that responds with the header `id` of the request that it works for.
fn with_id(layer: &SingleflightLayer, calls: &Calls) -> Router {
    app(layer, calls, |_, _| ID.get()).layer(from_fn(|request: Request, next: Next| {
        ID.scope(request.headers()["id"].to_str().unwrap().to_owned(), next.run(request))
    }))
}

fn request(id: &str) -> Request {
    get_with(URI, "id", id)
}

#[tokio::test(start_paused = true)]
async fn handler_sees_task_locals_of_its_request() {
    let calls = Calls::default();
    let app = with_id(&layer(), &calls);
    assert_eq!(text(send(&app, request("lone")).await).await, "lone");

    let leader = spawn(&app, request("leader"));
    sleep(millis(10)).await;
    assert_eq!(text(send(&app, request("follower")).await).await, "leader");
    assert_eq!((text(leader.await.unwrap()).await, calls.count()), ("leader".into(), 2));
}

#[tokio::test(start_paused = true)]
async fn scope_reaches_refreshes_and_work_of_dropped_requests() {
    let calls = Calls::default();
    let layer = layer().ttl(secs(5)).stale_while_revalidate(secs(60)).scope(|call| ID.scope(ID.get(), call));
    let app = with_id(&layer, &calls);
    let leader = spawn(&app, request("dropped"));
    sleep(millis(10)).await;
    leader.abort();

    sleep(secs(7)).await;
    assert_eq!(text(send(&app, request("refresher")).await).await, "dropped");
    sleep(secs(2)).await;
    assert_eq!((text(send(&app, request("later")).await).await, calls.count()), ("refresher".into(), 2));
}

/// Fails if the work stands still with the request that it runs in.
#[tokio::test(start_paused = true)]
async fn work_continues_for_others_when_its_request_is_not_polled() {
    let calls = Calls::default();
    let app = app(&layer(), &calls, call_number);
    let mut stalled = pin!(send(&app, get(URI)));
    assert!(stalled.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());

    let start = Instant::now();
    assert_eq!(text(send(&app, get(URI)).await).await, "call 1");
    assert!(start.elapsed() <= secs(2), "{:?}", start.elapsed());
    assert_eq!(text(stalled.await).await, "call 1");
}
