//! The layer with concurrency limits and load shedding.

use tokio::time::sleep;
use tower::ServiceBuilder;

use super::{SlowHandler, assert_shares, burst, caching_layer, error_after, layer, ok_after, spawn_burst};
use crate::http::support::secs;

const OVERLOADED: &str = "service overloaded";

/// Fails if a follower or a hit needs a permit.
#[tokio::test(start_paused = true)]
async fn inner_concurrency_limit_counts_executions() {
    let handler = SlowHandler::default();
    let stack = ServiceBuilder::new().layer(caching_layer()).concurrency_limit(1).service(handler.clone());
    let all = burst(&stack, &["/x", "/x", "/y", "/x"]).await;
    assert_eq!(all, [ok_after("/x #1", 4), ok_after("/x #1", 4), ok_after("/y #2", 8), ok_after("/x #1", 4)]);

    let busy = spawn_burst(&stack, &["/z"]);
    sleep(secs(1)).await;
    assert_eq!(burst(&stack, &["/x", "/y"]).await, [ok_after("/x #1", 0), ok_after("/y #2", 0)]);
    assert_eq!(busy.await.unwrap(), [ok_after("/z #3", 4)]);
    assert_eq!(handler.calls.count(), 3);
}

/// A mistake in the order: requests reach the layer one after the other, so it never coalesces them.
#[tokio::test(start_paused = true)]
async fn outer_concurrency_limit_counts_requests() {
    let handler = SlowHandler::default();
    let stack = ServiceBuilder::new().concurrency_limit(1).layer(layer()).service(handler.clone());
    assert_eq!(burst(&stack, &["/x"; 3]).await, [ok_after("/x #1", 4), ok_after("/x #2", 8), ok_after("/x #3", 12)]);

    // With a cache there are fewer executions, but a hit still waits for the requests before it.
    let handler = SlowHandler::default();
    let stack = ServiceBuilder::new().concurrency_limit(1).layer(caching_layer()).service(handler.clone());
    assert_eq!(
        burst(&stack, &["/x", "/x", "/y", "/x"]).await,
        [ok_after("/x #1", 4), ok_after("/x #1", 4), ok_after("/y #2", 8), ok_after("/x #1", 8)]
    );
    assert_eq!(handler.calls.count(), 2);
}

/// Fails if a follower or a hit is rejected, or if an error is shared.
#[tokio::test(start_paused = true)]
async fn inner_load_shed_rejects_executions() {
    let handler = SlowHandler::default();
    let stack = ServiceBuilder::new().layer(caching_layer()).load_shed().concurrency_limit(1).service(handler.clone());
    let all = burst(&stack, &["/x", "/x", "/y", "/x"]).await;
    assert_eq!(all, [ok_after("/x #1", 4), ok_after("/x #1", 4), error_after(OVERLOADED, 0), ok_after("/x #1", 4)]);

    let busy = spawn_burst(&stack, &["/y"]);
    sleep(secs(1)).await;
    // Each miss calls the inner service, and receives its error at once.
    let all = burst(&stack, &["/x", "/z", "/z", "/z"]).await;
    assert_eq!(
        all,
        [ok_after("/x #1", 0), error_after(OVERLOADED, 0), error_after(OVERLOADED, 0), error_after(OVERLOADED, 0)]
    );
    assert_eq!(busy.await.unwrap(), [ok_after("/y #2", 4)]);
    assert_eq!(handler.calls.count(), 2);
}

/// A mistake in the order: identical requests are rejected instead of coalesced.
#[tokio::test(start_paused = true)]
async fn outer_load_shed_rejects_requests() {
    let handler = SlowHandler::default();
    let stack = ServiceBuilder::new().load_shed().concurrency_limit(1).layer(layer()).service(handler.clone());
    assert_eq!(
        burst(&stack, &["/x"; 3]).await,
        [ok_after("/x #1", 4), error_after(OVERLOADED, 0), error_after(OVERLOADED, 0)]
    );
    assert_eq!(handler.calls.count(), 1);
}

/// The layer is always ready, even if the inner service is not. So an outer load shed rejects nothing.
#[tokio::test(start_paused = true)]
async fn outer_load_shed_ignores_inner_concurrency_limit() {
    let handler = SlowHandler::default();
    let stack = ServiceBuilder::new().load_shed().layer(layer()).concurrency_limit(1).service(handler.clone());
    assert_eq!(
        burst(&stack, &["/x", "/y", "/x"]).await,
        [ok_after("/x #1", 4), ok_after("/y #2", 8), ok_after("/x #1", 4)]
    );

    let handler = SlowHandler::default();
    assert_shares(&ServiceBuilder::new().load_shed().layer(layer()).service(handler.clone()), &handler.calls).await;
}
