//! The task in which a handler runs.

use std::{
    convert::Infallible,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{body::Body, response::Response};
use tokio::time::{sleep, timeout};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{IdempotencyLayer, idempotency::KeyState};

use super::{layer, on_both, payment};

const SECOND: Duration = Duration::from_secs(1);

tokio::task_local! {
    static TENANT: &'static str;
}

/// The tenant that each step of the handler has seen. It has one step per second.
type Seen = Arc<Mutex<Vec<Option<&'static str>>>>;

/// Returns whether the response was replayed.
async fn pay(layer: &IdempotencyLayer, seen: &Seen) -> bool {
    let seen = Arc::clone(seen);
    let handler = service_fn(move |_| {
        let seen = Arc::clone(&seen);
        async move {
            for _ in 0..3 {
                seen.lock().unwrap().push(TENANT.try_get().ok());
                sleep(SECOND).await;
            }
            Ok::<_, Infallible>(Response::new(Body::from("receipt")))
        }
    });
    let response = TENANT.scope("acme", layer.layer(handler).oneshot(payment("a"))).await.unwrap();
    assert_eq!(response.status(), 200);
    response.headers().contains_key("idempotent-replayed")
}

#[tokio::test(start_paused = true)]
async fn handler_sees_the_task_local_values_of_its_caller() {
    on_both(async |[backend, _]| {
        let seen = Seen::default();
        assert!(!pay(&layer(backend), &seen).await);
        assert_eq!(*seen.lock().unwrap(), [Some("acme"); 3]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn handler_moves_to_a_task_when_its_caller_leaves_and_a_retry_receives_the_receipt() {
    on_both(async |backends| {
        let [first, second] = backends.map(layer);
        let seen = Seen::default();
        timeout(SECOND * 3 / 2, pay(&first, &seen)).await.unwrap_err();

        assert!(pay(&second, &seen).await);
        assert_eq!(*seen.lock().unwrap(), [Some("acme"), Some("acme"), None]);
    })
    .await;
}

/// Fails if the lease of a stalled caller expires, which would make the outcome unknown.
#[tokio::test(start_paused = true)]
async fn stalled_caller_counts_as_gone_before_even_a_short_lease_ends() {
    on_both(async |backends| {
        let [first, second] = backends.map(|backend| layer(backend).lease_ttl(SECOND * 3 / 10));
        let seen = Seen::default();
        let mut stalled = pin!(pay(&first, &seen));
        timeout(SECOND / 20, &mut stalled).await.unwrap_err();

        for _ in 0..50 {
            sleep(SECOND / 20).await;
            assert_eq!(second.handle().state("ada", "a").await.unwrap(), KeyState::Running);
        }
        assert!(pay(&second, &seen).await);
        assert!(!stalled.await);
    })
    .await;
}
