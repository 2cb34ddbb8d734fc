//! An early refresh runs in the request that triggers it.

use axum::{
    Router,
    extract::Request,
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
};
use http::StatusCode;
use tokio::time::{Instant, sleep};
use tower_singleflight::{Outcome, SingleflightLayer};

use crate::http::support::{Calls, URI, app, get, is_hit, layer, millis, outcome, secs, send, spawn, text};

tokio::task_local! {
    static TENANT: &'static str;
}

fn rows(_: &Request, call: usize) -> Response {
    format!("{} {call}", TENANT.try_with(|tenant| *tenant).unwrap_or("all tenants")).into_response()
}

/// Returns a site whose page expires in 1.4 s, and whose next request triggers a refresh. The handler takes a second.
async fn expiring(layer: SingleflightLayer, calls: &Calls, respond: fn(&Request, usize) -> Response) -> Router {
    let scope = from_fn(|request: Request, next: Next| TENANT.scope("acme", next.run(request)));
    let app = app(&layer.ttl(secs(10)), calls, respond).layer(scope);
    send(&app, get(URI)).await;
    sleep(millis(8600)).await;
    assert!(is_hit(&send(&app, get(URI)).await));
    app
}

#[tokio::test(start_paused = true)]
async fn refresh_sees_the_task_locals_of_its_request_while_others_hit() {
    for layer in [layer(), layer().max_executions(1)] {
        let calls = Calls::default();
        let app = expiring(layer, &calls, rows).await;
        let trigger = spawn(&app, get(URI));
        sleep(millis(500)).await;

        let start = Instant::now();
        assert_eq!((text(send(&app, get(URI)).await).await, start.elapsed()), ("acme 1".into(), secs(0)));
        let refreshed = trigger.await.unwrap();
        assert_eq!((outcome(&refreshed), text(refreshed).await), (Outcome::Led, "acme 2".into()));

        sleep(secs(1)).await;
        assert_eq!((text(send(&app, get(URI)).await).await, calls.count()), ("acme 2".into(), 2));
    }
}

#[tokio::test(start_paused = true)]
async fn failed_refresh_gives_its_request_the_cached_response() {
    let fails: [fn(&Request, usize) -> Response; 2] = [
        |request, call| if call == 1 { rows(request, call) } else { StatusCode::BAD_GATEWAY.into_response() },
        |request, call| if call == 1 { rows(request, call) } else { panic!("the handler has a bug") },
    ];
    for fails in fails {
        let calls = Calls::default();
        let response = send(&expiring(layer(), &calls, fails).await, get(URI)).await;
        assert_eq!(outcome(&response), Outcome::Hit { age: millis(9600) });
        assert_eq!((text(response).await, calls.count()), ("acme 1".into(), 2));
    }
}

#[tokio::test(start_paused = true)]
async fn request_does_not_wait_for_the_permit_of_a_refresh() {
    let calls = Calls::default();
    let app = expiring(layer().max_executions(1), &calls, rows).await;
    let other = spawn(&app, get("http://a.test/other"));
    sleep(millis(10)).await;

    assert_eq!(text(send(&app, get(URI)).await).await, "acme 1");
    assert!(!other.is_finished());

    // The permit has arrived after the request was gone.
    sleep(secs(3)).await;
    assert_eq!(calls.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn refresh_ends_with_its_request() {
    let calls = Calls::default();
    let app = expiring(layer(), &calls, rows).await;
    let trigger = spawn(&app, get(URI));
    sleep(millis(100)).await;
    trigger.abort();

    sleep(secs(2)).await;
    assert_eq!(text(send(&app, get(URI)).await).await, "acme 3");
}

#[tokio::test(start_paused = true)]
async fn refresh_runs_in_the_background_with_a_scope() {
    let with_tenant = layer().scope(|call| TENANT.scope(TENANT.get(), call));
    for (layer, refreshed) in [(with_tenant, "acme 2"), (layer().scope(|call| call), "all tenants 2")] {
        let app = expiring(layer, &Calls::default(), rows).await;
        let start = Instant::now();
        assert_eq!((text(send(&app, get(URI)).await).await, start.elapsed()), ("acme 1".into(), secs(0)));

        sleep(secs(2)).await;
        assert_eq!(text(send(&app, get(URI)).await).await, refreshed);
    }
}
