//! A handler that reads a `task_local!`: one of outer middleware, or the current `RecentWrite`.

use std::{
    convert::Infallible,
    pin::pin,
    task::{Context, Waker},
};

use axum::{
    Extension, Router,
    body::Body,
    extract::Request,
    middleware::{Next, from_fn},
    routing::get as on_get,
};
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep};
use tower_singleflight::{Group, RecentWrite, SingleflightLayer, backend::Memory, codec::Postcard};

use crate::http::support::{
    Calls, URI, app, call_number, get, get_with, layer, millis, secs, send, spawn, text, trusting_vary,
};

tokio::task_local! {
    static ID: String;
}

/// Returns a service that responds with the header `id` of the request that it works for.
fn with_id(layer: &SingleflightLayer, calls: &Calls) -> Router {
    app(&trusting_vary(layer.clone()), calls, |_, _| ID.get()).layer(from_fn(|request: Request, next: Next| {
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

/// Fails if code below the handler would read from a standby, although the request says that its page was just written.
#[tokio::test(start_paused = true)]
async fn current_recent_write_agrees_with_the_extension() {
    let group = Group::<bool>::with_codec(Memory::new(), "below", Postcard);
    let page = async move |written: Option<Extension<RecentWrite>>| {
        let written = written.map(|Extension(written)| written);
        let agrees = move || RecentWrite::current() == written;
        let in_group = group.run(1_u64, async move || Ok::<_, Infallible>(agrees())).await.unwrap();
        let in_batch =
            group.run_many([2_u64], move |_| async move { Ok::<_, Infallible>([(2, agrees())]) }).await.unwrap();

        let seen = format!("{} {} {in_group} {}", written.is_some(), agrees(), in_batch[&2]);
        let body =
            Body::from(seen).map_frame(move |frame| frame.map_data(|data| if agrees() { data } else { "".into() }));
        Body::new(body)
    };
    let layer = layer().ttl(secs(60)).settle(secs(5));
    let app = Router::new().route("/report", on_get(page).put(async || ())).layer(layer);

    assert_eq!(text(send(&app, get(URI)).await).await, "false true true true");
    send(&app, Request::put(URI).body(Body::empty()).unwrap()).await;
    assert_eq!(text(send(&app, get(URI)).await).await, "true true true true");
}
