//! Writes whose client has left: what the log says about them, and which task-local values they keep.

use std::{future::pending, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{Path, Request},
    middleware::{Next, from_fn},
    routing::{MethodRouter, get as on_get},
};
use support::log::Log;
use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::{sleep, timeout},
};
use tower_singleflight::{IdempotencyLayer, Mode, SingleflightLayer, backend::Memory};

use crate::http::support::{get, is_hit, layer, millis, request, secs, send, spawn};

tokio::task_local! {
    static ID: u32;
}

const MODES: [Mode; 3] = [Mode::On, Mode::Shadow, Mode::Off];

/// Returns a page whose write takes as many seconds as its path says, and the value of `ID` at the end of each write.
fn page() -> (MethodRouter, UnboundedReceiver<Option<u32>>) {
    let (send_id, ids) = unbounded_channel();
    let write = async move |Path(time): Path<u64>| {
        sleep(secs(time)).await;
        let _ = send_id.send(ID.try_with(|id| *id).ok());
    };
    (on_get(async || "page").put(write), ids)
}

fn with_id(app: Router) -> Router {
    app.layer(from_fn(|request: Request, next: Next| ID.scope(7, next.run(request))))
}

/// Returns whether the write of `time` seconds has answered within `patience`.
async fn put(app: &Router, time: u64, patience: Duration) -> bool {
    timeout(patience, send(app, request("PUT", &format!("/orders/{time}"), &[], Body::empty()))).await.is_ok()
}

/// Fails if a hung write is silent in some mode, or if each of them is logged.
#[tokio::test(start_paused = true)]
async fn log_names_a_write_that_outlives_its_client_by_five_seconds() {
    for mode in MODES {
        let log = Log::install();
        let app = Router::new().route("/orders/{time}", page().0).layer(layer().mode(mode));
        for time in 100..105 {
            assert!(!put(&app, time, millis(100)).await);
        }

        sleep(secs(4)).await;
        log.assert(&[]);
        sleep(secs(2)).await;
        log.assert(&[&["WARN", "\"PUT /orders/{time}\"", "timeout inside the layer"]]);
    }
}

#[tokio::test(start_paused = true)]
async fn log_is_quiet_if_a_write_ends_soon_after_its_client_or_keeps_it() {
    let log = Log::install();
    let app = Router::new().route("/orders/{time}", page().0).layer(layer());
    assert!(!put(&app, 14, secs(10)).await);
    assert!(put(&app, 30, secs(31)).await);

    sleep(secs(100)).await;
    log.assert(&[]);
}

#[tokio::test(start_paused = true)]
async fn detached_write_keeps_task_locals_in_every_mode() {
    for mode in MODES {
        let (page, mut ids) = page();
        let layer = layer().mode(mode).scope(|call| ID.scope(ID.get(), call));
        let app = with_id(Router::new().route("/orders/{time}", page).layer(layer));
        assert!(!put(&app, 2, secs(1)).await);
        assert_eq!(ids.recv().await, Some(Some(7)), "{mode:?}");
    }
}

/// The outer layer continues the write. Fails if it calls only its own hook.
#[tokio::test(start_paused = true)]
async fn detached_write_keeps_task_locals_through_the_scope_of_an_inner_clone() {
    let (page, mut ids) = page();
    let outer = layer();
    let page = page.layer(outer.clone().scope(|call| ID.scope(ID.get(), call)));
    let app = with_id(Router::new().route("/orders/{time}", page).layer(outer));
    assert!(!put(&app, 2, secs(1)).await);
    assert_eq!(ids.recv().await, Some(Some(7)));
}

/// `IdempotencyLayer` runs the handler in a task from the start. Fails if no hook reaches that task, or if one hides its panic.
#[tokio::test(start_paused = true)]
async fn write_with_an_idempotency_key_keeps_task_locals() {
    let (page, mut ids) = page();
    let outer = layer().scope(|call| ID.scope(ID.get(), call));
    let idempotency = IdempotencyLayer::new(Memory::new(), "test", |_| Some("ada"));
    let routes = Router::new().route("/orders/{time}", page).fallback(async || -> () { panic!("of the handler") });
    let without_id = routes.layer(idempotency).layer(layer()).layer(outer);
    let app = with_id(without_id.clone());
    let keyed = |path, key| request("PUT", path, &[("idempotency-key", key)], Body::empty());

    for (app, key, patience, id) in
        [(&app, "stays", 3, Some(7)), (&app, "leaves", 1, Some(7)), (&without_id, "no-id", 3, None)]
    {
        let response = timeout(secs(patience), send(app, keyed("/orders/2", key))).await;
        assert_eq!((response.is_ok(), ids.recv().await), (patience > 2, Some(id)), "{key}");
    }

    let panic = spawn(&app, keyed("/panic", "panics")).await.unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"of the handler"));
}

/// Fails if a hook that relies on a value of other routes fails a write, cancels it, or loses its invalidation.
#[tokio::test(start_paused = true)]
async fn write_ends_and_invalidates_whatever_its_scope_does() {
    let hooks: [fn(SingleflightLayer) -> SingleflightLayer; 4] = [
        |layer| layer.scope(|call| ID.scope(ID.get(), call)),
        |layer| layer.scope(|call| async move { ID.scope(ID.get(), call).await }),
        |layer| layer.scope(|call| async move { drop(call) }),
        |layer| layer.scope(|call| async move { timeout(millis(500), call).await.unwrap() }),
    ];
    for (number, hook) in hooks.into_iter().enumerate() {
        let (page, mut ids) = page();
        let layer = layer().ttl(secs(60));
        let reads = Router::new().route("/orders/{time}", page.clone()).layer(layer.clone());
        let writes = Router::new().route("/orders/{time}", page).layer(hook(layer));

        for patience in [secs(3), secs(1)] {
            send(&reads, get("/orders/2")).await;
            assert_eq!(put(&writes, 2, patience).await, patience > secs(2), "hook {number}");
            assert_eq!(timeout(secs(5), ids.recv()).await, Ok(Some(None)), "hook {number}");
            sleep(millis(10)).await;
            assert!(!is_hit(&send(&reads, get("/orders/2")).await), "hook {number}");
        }
    }
}

/// Fails if a hook that never ends keeps the write, and its place among the detached ones, for ever.
#[tokio::test(start_paused = true)]
async fn detached_write_is_dropped_after_a_minute_if_its_scope_hangs() {
    let (page, mut ids) = page();
    let layer = layer().scope(|call| async move {
        pending::<()>().await;
        call.await;
    });
    let app = Router::new().route("/orders/{time}", page).layer(layer);
    assert!(!put(&app, 2, secs(1)).await);

    drop(app);
    assert_eq!(timeout(secs(61), ids.recv()).await, Ok(None));
}
