//! Reading the frames of a body.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt, combinators::UnsyncBoxBody};
use tokio::{
    task::{coop::consume_budget, yield_now},
    time::timeout,
};
use tower::BoxError;

/// A body without its type.
pub(crate) type AnyBody = UnsyncBoxBody<Bytes, BoxError>;

/// Returns a hint without an upper limit.
pub(crate) fn at_least(length: u64) -> SizeHint {
    let mut hint = SizeHint::new();
    hint.set_lower(length);
    hint
}

/// Returns the next frame or the end, or `None` if neither arrives in `time`.
///
/// On a busy runtime the frame may have arrived although the time is over: then the frame wins.
pub(crate) async fn within<B: Body<Data = Bytes> + Unpin>(
    time: Duration,
    body: &mut B,
) -> Option<Option<Result<Frame<Bytes>, B::Error>>> {
    if let Ok(frame) = timeout(time, content(body)).await {
        return Some(frame);
    }
    // The task that sends the frame may be as ready to run as this one.
    yield_now().await;
    let mut late = pin!(content(body));
    match poll_fn(|cx| Poll::Ready(late.as_mut().poll(cx))).await {
        Poll::Ready(frame) => Some(frame),
        Poll::Pending => None,
    }
}

/// Returns the next frame with data or trailers. Empty frames are skipped, because any number of them may arrive.
pub(super) async fn content<B: Body<Data = Bytes> + Unpin>(body: &mut B) -> Option<Result<Frame<Bytes>, B::Error>> {
    loop {
        match body.frame().await? {
            Ok(frame) if frame.data_ref().is_some_and(Bytes::is_empty) => consume_budget().await,
            frame => return Some(frame),
        }
    }
}
