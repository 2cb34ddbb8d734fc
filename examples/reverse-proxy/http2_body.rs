//! Bodies on HTTP/2 streams, with flow control.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, header::CONTENT_LENGTH};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use tokio::select;
use tower::BoxError;

/// A body that arrives on a stream. The peer can send more as it is read.
pub struct Http2Body {
    stream: RecvStream,
    /// The unread part of `Content-Length`.
    remaining: Option<u64>,
}

impl Http2Body {
    pub fn new(stream: RecvStream, headers: &HeaderMap) -> Self {
        Self { stream, remaining: headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok()) }
    }
}

impl Body for Http2Body {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Some(data) = ready!(self.stream.poll_data(cx)).transpose()? else {
            let trailers = ready!(self.stream.poll_trailers(cx))?;
            return Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
        };
        let _ = self.stream.flow_control().release_capacity(data.len());
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}

/// Sends a body until it ends or the peer stops the stream. If the body fails, resets the stream and returns the error.
pub async fn send(
    body: impl Body<Data = Bytes, Error: Into<BoxError>>,
    mut stream: SendStream<Bytes>,
) -> Result<(), BoxError> {
    let mut body = pin!(body.map_err(Into::<BoxError>::into));
    loop {
        let frame = select! {
            frame = body.frame() => frame,
            _ = poll_fn(|cx| stream.poll_reset(cx)) => return Ok(()),
        };
        let frame = frame.transpose().inspect_err(|_| stream.send_reset(Reason::INTERNAL_ERROR))?;
        let is_last = frame.as_ref().is_none_or(Frame::is_trailers) || body.is_end_stream();
        let sent = match frame.map(Frame::into_data) {
            Some(Ok(data)) => send_data(&mut stream, data, is_last).await,
            Some(Err(frame)) => stream.send_trailers(frame.into_trailers().unwrap_or_default()),
            None => stream.send_data(Bytes::new(), true),
        };
        if is_last || sent.is_err() {
            return Ok(());
        }
    }
}

/// Waits until the peer accepts more data, and sends it. `h2` would otherwise buffer without a limit.
async fn send_data(stream: &mut SendStream<Bytes>, data: Bytes, is_last: bool) -> Result<(), h2::Error> {
    if !data.is_empty() {
        stream.reserve_capacity(1);
        while stream.capacity() == 0 {
            poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(Reason::STREAM_CLOSED)??;
        }
    }
    stream.send_data(data, is_last)
}
