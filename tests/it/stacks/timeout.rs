//! The layer with timeouts: an inner one ends the shared work, an outer one only the wait of one client.

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::Full;
use tokio::time::sleep;
use tower::{BoxError, ServiceBuilder};

use super::{SlowHandler, assert_shares, burst, caching_layer, error_after, layer, ok_after, spawn_burst};
use crate::http::support::secs;

const TIMED_OUT: &str = "request timed out";

/// Fails if the timeout of the leader ends the shared work.
#[tokio::test(start_paused = true)]
async fn outer_timeout_ends_wait_of_one_request() {
    let handler = SlowHandler::default();
    let stack = ServiceBuilder::new().timeout(secs(3)).layer(caching_layer()).service(handler.clone());
    let leader = spawn_burst(&stack, &["/x"]);
    sleep(secs(2)).await;
    // The execution takes two more seconds.
    assert_eq!(burst(&stack, &["/x", "/x"]).await, [ok_after("/x #1", 2), ok_after("/x #1", 2)]);
    assert_eq!(leader.await.unwrap(), [error_after(TIMED_OUT, 3)]);
    // No request waits for this response any longer, so its execution is dropped.
    assert_eq!(burst(&stack, &["/y", "/y"]).await, [error_after(TIMED_OUT, 3), error_after(TIMED_OUT, 3)]);
    sleep(secs(1)).await;
    assert_eq!(burst(&stack, &["/y"]).await, [error_after(TIMED_OUT, 3)]);
    assert_eq!(handler.calls.count(), 3);
}

#[tokio::test(start_paused = true)]
async fn long_timeout_does_not_prevent_sharing() {
    let handler = SlowHandler::default();
    assert_shares(&ServiceBuilder::new().timeout(secs(5)).layer(layer()).service(handler.clone()), &handler.calls)
        .await;
    let handler = SlowHandler::default();
    assert_shares(&ServiceBuilder::new().layer(layer()).timeout(secs(5)).service(handler.clone()), &handler.calls)
        .await;
}

/// A mistake: an error is returned only to the request that caused it, so the others try again one after the other.
#[tokio::test(start_paused = true)]
async fn inner_timeout_error_makes_each_request_try_again() {
    let handler = SlowHandler::default();
    let stack = ServiceBuilder::new().layer(layer()).timeout(secs(2)).service(handler.clone());
    assert_eq!(
        burst(&stack, &["/x"; 3]).await,
        [error_after(TIMED_OUT, 2), error_after(TIMED_OUT, 4), error_after(TIMED_OUT, 6)]
    );
    assert_eq!(handler.calls.count(), 3);
}

/// The solution: the error becomes a response, which is shared after several failures. Fails if each request tries again.
#[tokio::test(start_paused = true)]
async fn inner_timeout_as_response_is_shared() {
    let handler = SlowHandler::default();
    let into_response = async |result: Result<Response<Full<Bytes>>, BoxError>| {
        Ok::<_, BoxError>(result.unwrap_or_else(|error| {
            let mut response = Response::new(Full::from(error.to_string()));
            *response.status_mut() = StatusCode::GATEWAY_TIMEOUT;
            response
        }))
    };
    let inner = ServiceBuilder::new().then(into_response).timeout(secs(2)).service(handler.clone());
    let stack = ServiceBuilder::new().layer(layer()).service(inner);
    let expected = [2, 4, 6, 6, 6, 6, 6, 6].map(|seconds| ok_after(TIMED_OUT, seconds));
    let mut responses = burst(&stack, &["/x"; 8]).await;
    responses.sort_by_key(|(_, seconds)| *seconds);
    assert_eq!(responses, expected);
    assert_eq!(handler.calls.count(), 4);
}
