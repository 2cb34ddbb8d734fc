//! The body of the response to a write. A handler can commit for as long as it produces that body, so its end decides the outcome.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use tokio::time::timeout;
use tower::BoxError;

use crate::middleware::body::frames::AnyBody;

/// The most bytes and frames that are buffered in the hope that the body ends.
const MAX_BYTES: u64 = 256 * 1024;
const MAX_FRAMES: usize = 64;

/// How a body has ended.
pub(super) enum End {
    Complete {
        has_data: bool,
        trailers: Option<HeaderMap>,
    },
    Broken,
    /// It was dropped before its end, or the server never asked for it. The handler may still be working.
    Abandoned,
}

/// A body that is read ahead of its client, so that its end is known before the client receives the last frame.
pub(super) struct ReadAhead {
    body: AnyBody,
    pub(super) frames: VecDeque<Result<Frame<Bytes>, BoxError>>,
    /// A server stops polling after this many bytes, and its client then takes the response for complete.
    declared_length: Option<u64>,
    pub(super) read: u64,
    pub(super) end: Option<End>,
    /// The inner body must not be polled again.
    is_exhausted: bool,
}

impl ReadAhead {
    pub(super) fn new(body: AnyBody, declared_length: Option<u64>) -> Self {
        let declared_length = declared_length.or(body.size_hint().exact());
        Self { body, frames: VecDeque::new(), declared_length, read: 0, end: None, is_exhausted: false }
    }

    pub(super) fn has_length(&self) -> bool {
        self.declared_length.is_some()
    }

    pub(super) fn is_complete(&self) -> bool {
        matches!(self.end, Some(End::Complete { .. }))
    }

    /// Buffers the body for at most `patience`.
    pub(super) async fn read_for(&mut self, patience: Duration) {
        let _ = timeout(patience, poll_fn(|cx| self.poll_buffer(cx))).await;
    }

    /// Buffers a body that was produced already, without waiting. Any other one may need outer middleware to commit first.
    ///
    /// No wakeup is lost, because a reader polls with its own waker before it waits.
    pub(super) fn read_if_produced(&mut self) {
        if self.body.is_end_stream() || self.body.size_hint().exact().is_some() {
            let _ = self.poll_buffer(&mut Context::from_waker(Waker::noop()));
        }
    }

    fn poll_buffer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.end.is_none() && self.read < MAX_BYTES && self.frames.len() < MAX_FRAMES {
            ready!(self.poll_read(cx));
        }
        Poll::Ready(())
    }

    /// Buffers one more frame, and notes whether it is the last.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let frame = next.as_ref().and_then(|next| next.as_ref().ok());
        self.read += frame.and_then(Frame::data_ref).map_or(0, |data| data.len() as u64);
        self.is_exhausted = frame.is_none();

        let has_more = frame.is_some_and(Frame::is_data)
            && !self.body.is_end_stream()
            && self.declared_length.is_none_or(|length| self.read < length);
        if matches!(next, Some(Err(_))) {
            self.end = Some(End::Broken);
        } else if !has_more {
            self.end =
                Some(End::Complete { has_data: self.read > 0, trailers: frame.and_then(Frame::trailers_ref).cloned() });
        }
        self.frames.extend(next);
        Poll::Ready(())
    }
}

impl Body for ReadAhead {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.frames.is_empty() && !self.is_exhausted {
            ready!(self.poll_read(cx));
        }
        Poll::Ready(self.frames.pop_front())
    }

    fn is_end_stream(&self) -> bool {
        self.frames.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let data = self.frames.iter().filter_map(|frame| frame.as_ref().ok()?.data_ref());
        let buffered: u64 = data.map(|data| data.len() as u64).sum();
        let rest = self.body.size_hint();

        let mut hint = SizeHint::new();
        hint.set_lower(rest.lower().saturating_add(buffered));
        // With an exact length, HTTP/1 would drop buffered trailers, and a server might not poll for a buffered error.
        let has_only_data = self.frames.iter().all(|frame| frame.as_ref().is_ok_and(Frame::is_data));
        if let Some(upper) = rest.upper().filter(|_| has_only_data) {
            hint.set_upper(upper.saturating_add(buffered));
        }
        hint
    }
}
