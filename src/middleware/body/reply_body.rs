//! The body of every response that does not simply bypass the layer. It has no type parameter, so that hits and misses need none.

use std::{
    mem,
    ops::Range,
    pin::Pin,
    sync::Mutex,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Body, Frame, SizeHint};
use tokio::{
    sync::oneshot,
    time::{Instant, Sleep, sleep_until},
};
use tower::BoxError;

use super::{
    follower::Follower,
    frames::{AnyBody, at_least},
    spool::reader::{MAX_FRAME, Next, Reader},
};
use crate::{
    engine::WaiterHandle,
    middleware::response::{semantics::deadline_trailers, stored::StoredResponse},
    monitor::{StreamEvent, stream},
    sync::lock,
};

/// A response on its way to one client.
pub(crate) type Reply = Response<ReplyBody>;

/// The part of a body that its spool lacks, or the error with which the body ended.
pub(super) type Rest = Result<AnyBody, BoxError>;

/// The error of the leader's client when its part of the spool cannot be read.
const LEFT_BEHIND: &str =
    "the rest of the response is lost, because its temporary file cannot be read: send the request again";

/// The body of a [`Reply`].
pub(crate) struct ReplyBody {
    kind: Kind,
    /// The deadline of a gRPC client.
    deadline: Option<Pin<Box<Sleep>>>,
}

/// The locks only make this type `Sync`.
enum Kind {
    /// A complete body in memory.
    Complete { data: Bytes, trailers: Option<HeaderMap> },
    /// The body of the inner service, or the part of it that its spool lacks.
    Inner(Mutex<AnyBody>),
    /// The body of the inner service, through its spool.
    Led {
        reader: Box<Reader>,
        /// Receives the part that the spool lacks.
        rest: oneshot::Receiver<Rest>,
        /// Keeps the flight running for this reader.
        waiter: Option<WaiterHandle<StoredResponse>>,
    },
    /// The body of another request.
    Following(Box<Mutex<Follower>>),
    /// Nothing is left, after an error or a deadline.
    Ended,
}

impl ReplyBody {
    fn new(kind: Kind) -> Self {
        Self { kind, deadline: None }
    }

    pub(crate) fn complete(data: Bytes, trailers: Option<HeaderMap>) -> Self {
        Self::new(Kind::Complete { data, trailers })
    }

    pub(crate) fn untouched(body: AnyBody) -> Self {
        Self::new(Kind::Inner(Mutex::new(body)))
    }

    pub(super) fn led(reader: Reader, rest: oneshot::Receiver<Rest>) -> Self {
        Self::new(Kind::Led { reader: Box::new(reader), rest, waiter: None })
    }

    pub(crate) fn following(follower: Follower) -> Self {
        Self::new(Kind::Following(Box::new(Mutex::new(follower))))
    }

    /// Keeps the flight running while the leader's client reads its body.
    pub(crate) fn set_waiter(&mut self, handle: Option<WaiterHandle<StoredResponse>>) {
        if let Kind::Led { waiter, .. } = &mut self.kind {
            *waiter = handle;
        }
    }

    /// Ends the body with the gRPC status `DEADLINE_EXCEEDED` at the deadline of its client.
    pub(crate) fn with_deadline(mut self, deadline: Instant) -> Self {
        if !matches!(self.kind, Kind::Complete { .. }) {
            self.deadline = Some(Box::pin(sleep_until(deadline)));
        }
        self
    }

    /// Returns whether other clients can receive this body, as far as is known.
    pub(crate) fn is_shared(&self) -> bool {
        match &self.kind {
            Kind::Complete { .. } | Kind::Following(_) => true,
            Kind::Led { reader, .. } => !reader.is_stopped(),
            Kind::Inner(_) | Kind::Ended => false,
        }
    }

    /// Returns the length of a body that is in memory.
    pub(crate) fn complete_length(&self) -> Option<u64> {
        match &self.kind {
            Kind::Complete { data, .. } => Some(data.len() as u64),
            _ => None,
        }
    }

    /// Removes all but these bytes from a body that is in memory.
    pub(crate) fn keep_range(&mut self, range: Range<u64>) {
        if let Kind::Complete { data, trailers } = &mut self.kind {
            // The range lies within the length of the data, hence within `usize`.
            *data = data.slice(range.start as usize..range.end as usize);
            *trailers = None;
        }
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = self.kind.poll_frame(cx);
        if frame.is_pending() && self.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
            *self = Self::new(Kind::Ended);
            return Poll::Ready(Some(Ok(Frame::trailers(deadline_trailers()))));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        match &self.kind {
            Kind::Complete { data, trailers } => data.is_empty() && trailers.is_none(),
            Kind::Inner(body) => lock(body).is_end_stream(),
            Kind::Led { reader, .. } => reader.is_at_end(),
            Kind::Following(follower) => lock(follower).is_end_stream(),
            // Otherwise a server would send a body that failed at its start as an empty one.
            Kind::Ended => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.kind {
            Kind::Complete { data, trailers: None } => SizeHint::with_exact(data.len() as u64),
            // A server declares an exact length, and HTTP/1 has trailers only after a body without one.
            Kind::Complete { data, trailers: Some(_) } => at_least(data.len() as u64),
            Kind::Inner(body) => lock(body).size_hint(),
            Kind::Led { reader, .. } => reader.size_hint(),
            Kind::Following(follower) => lock(follower).size_hint(),
            Kind::Ended => SizeHint::new(),
        }
    }
}

impl Kind {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready(match self {
            Self::Complete { data, .. } if !data.is_empty() => Some(Ok(Frame::data(mem::take(data)))),
            Self::Complete { trailers, .. } => trailers.take().map(|trailers| Ok(Frame::trailers(trailers))),
            Self::Inner(body) => ready!(Pin::new(&mut *lock(body)).poll_frame(cx)),
            Self::Following(follower) => ready!(lock(follower).poll_frame(cx)),
            Self::Ended => None,
            Self::Led { reader, rest, .. } => match ready!(reader.poll_next(cx, MAX_FRAME)) {
                Next::Data(data) => Some(Ok(Frame::data(data))),
                Next::Trailers(trailers) => Some(Ok(Frame::trailers(trailers))),
                Next::End => None,
                Next::Lost => {
                    stream(StreamEvent::Cut);
                    *self = Self::Ended;
                    Some(Err(LEFT_BEHIND.into()))
                }
                Next::Stopped => {
                    // There is no rest if the body has ended, but not with its declared length.
                    let rest = rest.try_recv().ok();
                    *self = Self::Ended;
                    match rest {
                        Some(Ok(body)) => {
                            *self = Self::Inner(Mutex::new(body));
                            return self.poll_frame(cx);
                        }
                        Some(Err(error)) => Some(Err(error)),
                        None => None,
                    }
                }
            },
        })
    }
}

impl Default for ReplyBody {
    fn default() -> Self {
        Self::complete(Bytes::new(), None)
    }
}
