//! A write ends with its client, as it does without the layer, and its outcome is then unknown.

use std::{future::pending, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Path, Request},
    middleware::{Next, from_fn},
    routing::{MethodRouter, get as on_get, post, put},
};
use fakes::faulty_backend::FaultyBackend;
use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::{Instant, sleep, timeout},
};
use tower_singleflight::{IdempotencyLayer, Invalidation, Mode, SingleflightLayer, backend::Memory};

use crate::{
    fleet::Fleet,
    http::support::{Calls, get, layer, millis, own_uri, request, secs, send, spawn, text},
};

tokio::task_local! {
    static ID: u32;
}

type Set = fn(SingleflightLayer) -> SingleflightLayer;

const HOUR: Duration = secs(3600);
const PATIENCE: Duration = millis(100);

/// Returns a write that takes 2 s, and the value of `ID` at each of its ends.
fn slow_write() -> (MethodRouter, UnboundedReceiver<Option<u32>>) {
    let (send_id, ids) = unbounded_channel();
    let write = async move || {
        sleep(secs(2)).await;
        let _ = send_id.send(ID.try_with(|id| *id).ok());
    };
    (put(write), ids)
}

fn with_id(app: Router) -> Router {
    app.layer(from_fn(|request: Request, next: Next| ID.scope(7, next.run(request))))
}

fn keyed(path: &str, key: &str) -> Request {
    request("PUT", path, &[("idempotency-key", key)], "")
}

fn idempotency() -> IdempotencyLayer {
    IdempotencyLayer::new(Memory::new(), "test", |_| Some("ada"))
}

/// Returns a shop whose pages show the number of orders. `POST /orders/N` hangs, and its database commits after N ms in any case.
fn shop(orders: &Calls) -> Router {
    let (counted, committed) = (orders.clone(), orders.clone());
    let count = on_get(async move || counted.count().to_string());
    let order = async move |Path(delay): Path<u64>| {
        tokio::spawn(async move {
            sleep(millis(delay)).await;
            committed.next();
        });
        pending::<()>().await;
    };
    Router::new().route("/orders", count.clone()).route("/orders/{delay}", count.post(order))
}

fn shops(set: Set) -> [Router; 2] {
    Fleet::new(|layer| set(layer.ttl(HOUR)), |layer, orders| shop(orders).layer(layer.clone())).apps
}

async fn post_and_leave(app: &Router, path: &str) {
    timeout(PATIENCE, send(app, request("POST", path, &[], ""))).await.unwrap_err();
}

async fn read(app: &Router, path: &str) -> String {
    text(send(app, get(path)).await).await
}

/// Fails if a write whose client has left commits, in any task, or if one whose client stays loses its task-local values.
#[tokio::test(start_paused = true)]
async fn write_runs_in_its_callers_task_and_ends_with_it() {
    for mode in [Mode::On, Mode::Shadow, Mode::Off] {
        let (write, mut ids) = slow_write();
        let app = with_id(Router::new().route("/", write).layer(layer().ttl(HOUR).mode(mode)));

        timeout(secs(1), send(&app, request("PUT", "/", &[], ""))).await.unwrap_err();
        assert_eq!(timeout(HOUR, ids.recv()).await.ok(), None, "{mode:?}");

        send(&app, request("PUT", "/", &[], "")).await;
        assert_eq!(ids.recv().await, Some(Some(7)), "{mode:?}");
    }
}

/// Fails if the handler of a hung write, or the layer's copy of its request, keeps a connection of the pool.
#[tokio::test(start_paused = true)]
async fn hung_write_frees_what_it_holds_when_its_client_leaves() {
    let hang = async |request: Request| {
        pending::<()>().await;
        drop(request);
    };
    let app = Router::new().route("/", post(hang)).layer(layer().ttl(HOUR));
    let connection = Arc::new(());
    let mut write = request("POST", "/", &[], "");
    write.extensions_mut().insert(Arc::clone(&connection));

    timeout(PATIENCE, send(&app, write)).await.unwrap_err();
    assert_eq!(Arc::strong_count(&connection), 1);
}

#[tokio::test(start_paused = true)]
async fn late_commit_is_hidden_for_at_most_twice_its_delay_and_two_seconds() {
    let custom = || {
        let layer = SingleflightLayer::new(FaultyBackend::on(&Memory::new()), "test").ttl(HOUR);
        let app = shop(&Calls::default()).layer(layer);
        [app.clone(), app]
    };
    for late in [50, 1200, 7000, 23_000, 59_000].map(millis) {
        let written = format!("/orders/{}", (PATIENCE + late).as_millis());
        let cases = [
            (shops(|layer| layer), "/orders"),
            (shops(|layer| layer.stale_while_revalidate(HOUR)), "/orders"),
            (shops(|layer| layer.invalidation(own_uri().route("/orders/{delay}", ["/orders"]))), "/orders"),
            (shops(|layer| layer.invalidation(own_uri())), &written),
            (custom(), &written),
        ];
        for (number, ([writer, reader], page)) in cases.into_iter().enumerate() {
            assert_eq!(read(&reader, page).await, "0");
            post_and_leave(&writer, &written).await;

            let committed = Instant::now() + late;
            while read(&reader, page).await == "0" {
                assert!(committed.elapsed() <= 2 * late + secs(2), "case {number}, {late:?} late");
                sleep(millis(100)).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn client_that_checks_before_it_retries_sees_its_order() {
    let cases: [Set; 3] = [
        |layer| layer,
        |layer| layer.stale_while_revalidate(HOUR).stale_if_error(HOUR),
        |layer| layer.ttl(Duration::ZERO).stale_while_revalidate(HOUR),
    ];
    for (number, set) in cases.into_iter().enumerate() {
        let [writer, reader] = shops(set);
        for orders in 0..10 {
            assert_eq!(read(&reader, "/orders").await, orders.to_string());
            post_and_leave(&writer, "/orders/10").await;
            sleep(millis(1)).await;
            assert_eq!(read(&reader, "/orders").await, (orders + 1).to_string(), "case {number}");
            sleep(millis(1150 + 170 * orders)).await;
        }
    }
}

/// Fails if a failure is throttled because another one has just preceded it, on any backend.
#[tokio::test(start_paused = true)]
async fn each_failure_of_a_trickle_expires_immediately() {
    let custom = SingleflightLayer::new(FaultyBackend::on(&Memory::new()), "test").ttl(HOUR);
    let custom = shop(&Calls::default()).layer(custom);
    for [writer, reader] in
        [shops(|layer| layer), shops(|layer| layer.invalidation(own_uri())), [custom.clone(), custom]]
    {
        for orders in 1..=7 {
            read(&reader, "/orders/10").await;
            post_and_leave(&writer, "/orders/10").await;
            sleep(millis(1)).await;
            assert_eq!(read(&reader, "/orders/10").await, orders.to_string());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn expiring_layer_serves_the_stale_page_while_it_refreshes() {
    let [writer, reader] =
        shops(|layer| layer.stale_while_revalidate(HOUR).invalidation(Invalidation::new().expiring()));
    read(&reader, "/orders").await;
    post_and_leave(&writer, "/orders/10").await;

    for expected in ["0", "1"] {
        sleep(millis(10)).await;
        assert_eq!(read(&reader, "/orders").await, expected);
    }
}

/// The stamp alone would hide the commit for 26 s.
#[tokio::test(start_paused = true)]
async fn handler_that_idempotency_finishes_invalidates_when_it_ends() {
    let Fleet { apps: [writer, reader], .. } = Fleet::new(
        |layer| layer.ttl(HOUR),
        |layer, orders| {
            let committed = orders.clone();
            let pay = async move || {
                sleep(secs(28)).await;
                committed.next();
            };
            shop(orders).route("/pay", put(pay).layer(idempotency())).layer(layer.clone())
        },
    );
    timeout(PATIENCE, send(&writer, keyed("/pay", "a"))).await.unwrap_err();

    sleep(secs(27)).await;
    assert_eq!(read(&reader, "/orders").await, "0");
    sleep(secs(1)).await;
    assert_eq!(read(&reader, "/orders").await, "1");
}

/// `IdempotencyLayer` runs the handler in a task from the start. Fails if no hook reaches that task, or if one hides its panic.
#[tokio::test(start_paused = true)]
async fn write_with_an_idempotency_key_keeps_task_locals() {
    let (write, mut ids) = slow_write();
    let outer = layer().scope(|call| ID.scope(ID.get(), call));
    let routes = Router::new().route("/", write).fallback(async || -> () { panic!("of the handler") });
    let without_id = routes.layer(idempotency()).layer(layer()).layer(outer);
    let app = with_id(without_id.clone());

    for (app, key, patience, id) in
        [(&app, "stays", 3, Some(7)), (&app, "leaves", 1, Some(7)), (&without_id, "no-id", 3, None)]
    {
        let response = timeout(secs(patience), send(app, keyed("/", key))).await;
        assert_eq!((response.is_ok(), ids.recv().await), (patience > 2, Some(id)), "{key}");
    }

    let panic = spawn(&app, keyed("/panic", "panics")).await.unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"of the handler"));
}

/// Fails if a hook that relies on a value of other routes fails such a write, or cancels it.
#[tokio::test(start_paused = true)]
async fn write_with_an_idempotency_key_ends_whatever_its_scope_does() {
    let hooks: [Set; 4] = [
        |layer| layer.scope(|call| ID.scope(ID.get(), call)),
        |layer| layer.scope(|call| async move { ID.scope(ID.get(), call).await }),
        |layer| layer.scope(|call| async move { drop(call) }),
        |layer| layer.scope(|call| async move { timeout(millis(500), call).await.unwrap() }),
    ];
    for (number, hook) in hooks.into_iter().enumerate() {
        let (write, mut ids) = slow_write();
        let app = Router::new().route("/", write).layer(idempotency()).layer(hook(layer()));

        for (key, patience) in [("stays", 3), ("leaves", 1)] {
            assert_eq!(
                timeout(secs(patience), send(&app, keyed("/", key))).await.is_ok(),
                patience > 2,
                "hook {number}"
            );
            assert_eq!(timeout(secs(5), ids.recv()).await, Ok(Some(None)), "hook {number}");
        }
    }
}
