//! The rest of a request body that the layer has refused.
//!
//! A server that closes a socket with unread data resets the connection, and the client then usually loses the response
//! (RFC 9112 §9.6).

use std::{future::poll_fn, pin::pin, time::Duration};

use http::{Version, header::EXPECT, request::Parts};
use http_body::Body;
use tokio::{
    task::yield_now,
    time::{sleep, timeout},
};

/// How long a refused client may go on sending.
const LINGER: Duration = Duration::from_secs(10);

/// The head start of the response if the client has sent `Expect`. To read before the response has left would ask for the body with a 100.
const HEAD_START: Duration = Duration::from_millis(100);

/// Reads and drops a body in the background, while the response is on its way.
pub(super) fn discard(head: &Parts, body: impl Body + Send + 'static) {
    // HTTP/2 can end a stream without losing its response.
    if head.version > Version::HTTP_11 || body.is_end_stream() {
        return;
    }

    let expects = head.headers.contains_key(EXPECT);
    tokio::spawn(timeout(LINGER, async move {
        if expects {
            sleep(HEAD_START).await;
        }

        let mut body = pin!(body);
        while poll_fn(|cx| body.as_mut().poll_frame(cx)).await.is_some_and(|frame| frame.is_ok()) {
            // A body that is always ready would otherwise outlast the timeout.
            yield_now().await;
        }
    }));
}
