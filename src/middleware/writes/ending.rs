//! The body of the response to a write. A handler can commit for as long as it produces that body, so its end waits for an invalidation.

use std::{
    collections::VecDeque,
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::{runtime::Handle as Runtime, time::timeout};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};
use tower::BoxError;

use super::affected::Affected;
use crate::{
    middleware::{body::frames::AnyBody, context::Context as LayerContext},
    semantics::write_outcome::WriteOutcome,
};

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
    /// It was dropped, usually because its client has left. The handler may still be working.
    Abandoned,
}

/// A body that is read ahead of its client, so that its end is known before the client receives the last frame.
pub(super) struct ReadAhead {
    body: AnyBody,
    frames: VecDeque<Result<Frame<Bytes>, BoxError>>,
    /// A server stops polling after this many bytes, and its client then takes the response for complete.
    declared_length: Option<u64>,
    read: u64,
    end: Option<End>,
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

    /// Buffers the body without waiting. No wakeup is lost, because a reader polls with its own waker before it waits.
    pub(super) fn read_available(&mut self) {
        let _ = self.poll_buffer(&mut Context::from_waker(Waker::noop()));
    }

    fn poll_buffer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.end.is_none() && self.read < MAX_BYTES && self.frames.len() < MAX_FRAMES {
            ready!(self.poll_read(cx));
        }
        Poll::Ready(())
    }

    /// Returns the body of a successful HTTP write, which invalidates again at its end unless that has come already.
    pub(super) fn invalidating_unless_complete(self, affected: &Arc<Affected>) -> AnyBody {
        if self.is_complete() {
            return self.boxed_unsync();
        }
        let write = Arc::clone(affected);
        self.ending_with(&affected.context, async move |end| {
            write.settle(WriteOutcome::Succeeded).await;
            // The handler may go on without its body, and commit later.
            if matches!(end, End::Broken | End::Abandoned) {
                write.abandon();
            }
        })
    }

    /// Returns a body that holds back its last frame until `conclude` is done. If the body is dropped first, that runs in a task.
    pub(super) fn ending_with<F: Future<Output = ()> + Send + 'static>(
        self,
        layer: &LayerContext,
        conclude: impl FnOnce(End) -> F + Send + 'static,
    ) -> AnyBody {
        let state = State::Open(Box::new(|end| Box::pin(conclude(end))));
        let tasks = layer.engine.tasks().clone();
        HeldEnd { body: self, state, tasks, _attached: layer.engine.attach_write() }.boxed_unsync()
    }

    /// Buffers one more frame, and notes whether it is the last.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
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

type Conclusion = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The body of [`ReadAhead::ending_with`].
struct HeldEnd {
    body: ReadAhead,
    state: State,
    tasks: TaskTracker,
    _attached: TaskTrackerToken,
}

enum State {
    Open(Box<dyn FnOnce(End) -> Conclusion + Send>),
    Concluding(Conclusion),
    Concluded,
}

impl HeldEnd {
    /// Returns what remains to be done, now that the body has ended or is dropped.
    fn take_conclusion(&mut self) -> Option<Conclusion> {
        match mem::replace(&mut self.state, State::Concluded) {
            State::Open(conclude) => Some(conclude(self.body.end.take().unwrap_or(End::Abandoned))),
            State::Concluding(conclusion) => Some(conclusion),
            State::Concluded => None,
        }
    }
}

impl Body for HeldEnd {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let State::Open(_) = self.state {
            // One frame further than needed, because a client may act on a last line without waiting for the end behind it.
            while self.body.end.is_none() && self.body.frames.len() < 2 && self.body.poll_read(cx).is_ready() {}
            if self.body.end.is_none() {
                return self.body.frames.pop_front().map_or(Poll::Pending, |frame| Poll::Ready(Some(frame)));
            }
        }

        if let Some(mut conclusion) = self.take_conclusion()
            && conclusion.as_mut().poll(cx).is_pending()
        {
            self.state = State::Concluding(conclusion);
            return Poll::Pending;
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.state, State::Concluded) && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for HeldEnd {
    fn drop(&mut self) {
        if let Some(conclusion) = self.take_conclusion()
            && let Ok(runtime) = Runtime::try_current()
        {
            runtime.spawn(self.tasks.track_future(conclusion));
        }
    }
}
