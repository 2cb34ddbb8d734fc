//! The layer with buffers and rate limits. A rate limit cannot be cloned, so it needs a buffer.

use tower::ServiceBuilder;

use super::{Request, SlowHandler, assert_shares, burst, caching_layer, layer, ok_after};
use crate::http::support::secs;

#[tokio::test(start_paused = true)]
async fn inner_buffer_holds_executions() {
    let handler = SlowHandler::default();
    assert_shares(&ServiceBuilder::new().layer(layer()).buffer::<Request>(1).service(handler.clone()), &handler.calls)
        .await;

    // The buffer has room for one. Fails if a follower needs a place in it.
    let handler = SlowHandler::default();
    let inner = ServiceBuilder::new().buffer::<Request>(1).concurrency_limit(1).service(handler.clone());
    let stack = ServiceBuilder::new().layer(layer()).service(inner);
    let all = burst(&stack, &["/x", "/x", "/x", "/y", "/y", "/x"]).await;
    let (x, y) = (ok_after("/x #1", 4), ok_after("/y #2", 8));
    assert_eq!(all, [x.clone(), x.clone(), x.clone(), y.clone(), y, x]);
}

/// The layer is always ready, so a buffer for one request is enough.
#[tokio::test(start_paused = true)]
async fn outer_buffer_does_not_prevent_sharing() {
    let handler = SlowHandler::default();
    assert_shares(&ServiceBuilder::new().buffer::<Request>(1).layer(layer()).service(handler.clone()), &handler.calls)
        .await;
}

/// Fails if followers or hits count towards the rate.
#[tokio::test(start_paused = true)]
async fn inner_rate_limit_counts_executions() {
    let handler = SlowHandler::default();
    let inner = ServiceBuilder::new().buffer::<Request>(8).rate_limit(1, secs(6)).service(handler.clone());
    let stack = ServiceBuilder::new().layer(caching_layer()).service(inner);
    let all = burst(&stack, &["/x", "/x", "/y", "/x"]).await;
    assert_eq!(all, [ok_after("/x #1", 4), ok_after("/x #1", 4), ok_after("/y #2", 10), ok_after("/x #1", 4)]);
    assert_eq!(
        burst(&stack, &["/x", "/y", "/z"]).await,
        [ok_after("/x #1", 0), ok_after("/y #2", 0), ok_after("/z #3", 6)]
    );
}

/// This order is right for a rate limit per client: all requests count, including hits.
#[tokio::test(start_paused = true)]
async fn outer_rate_limit_counts_requests() {
    let handler = SlowHandler::default();
    let inner = ServiceBuilder::new().rate_limit(1, secs(6)).layer(caching_layer()).service(handler.clone());
    let stack = ServiceBuilder::new().buffer::<Request>(8).service(inner);
    assert_eq!(burst(&stack, &["/x"; 3]).await, [ok_after("/x #1", 4), ok_after("/x #1", 6), ok_after("/x #1", 12)]);
    assert_eq!(handler.calls.count(), 1);
}
