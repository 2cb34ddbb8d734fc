//! The rest of a request body that the layer has refused.
//!
//! A server that closes a socket with unread data resets the connection, and the client then usually loses the response
//! (RFC 9112 §9.6).

use std::{future::poll_fn, pin::pin, time::Duration};

use http::{Version, header::EXPECT, request::Parts};
use http_body::Body;
use tokio::{task::yield_now, time::timeout};

/// How long a refused client may go on sending.
const LINGER: Duration = Duration::from_secs(10);

/// Returns whether the client sends its body only when the server begins to read it.
pub(super) fn awaits_continue(head: &Parts) -> bool {
    head.headers.get(EXPECT).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// Reads and drops a body in the background, while the response is on its way.
pub(super) fn discard(head: &Parts, body: impl Body + Send + 'static) {
    // HTTP/2 can end a stream without losing its response.
    if head.version > Version::HTTP_11 || body.is_end_stream() {
        return;
    }

    tokio::spawn(timeout(LINGER, async move {
        let mut body = pin!(body);
        while poll_fn(|cx| body.as_mut().poll_frame(cx)).await.is_some_and(|frame| frame.is_ok()) {
            // A body that is always ready would otherwise outlast the timeout.
            yield_now().await;
        }
    }));
}
