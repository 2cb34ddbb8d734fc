//! The body of responses.

use std::{
    fmt,
    ops::Range,
    pin::Pin,
    sync::Mutex,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use pin_project::pin_project;
use tokio::{
    sync::oneshot,
    time::{Instant, Sleep, sleep_until},
};
use tower::BoxError;

use super::{
    follower::Follower,
    frames::at_least,
    spool::reader::{MAX_FRAME, Next, Reader},
    tap::Tap,
};
use crate::{
    group::WaiterHandle,
    middleware::response::{semantics::deadline_trailers, stored::StoredResponse},
    monitor::{StreamEvent, stream},
    sync::lock,
};

/// The body of a response from [`Singleflight`](super::super::Singleflight).
///
/// It fails if the inner service's body fails. A body that is [streamed to followers](crate::docs::streams) also fails if the
/// stream is interrupted and another execution does not produce the same bytes.
#[pin_project]
pub struct ResponseBody<B: Body> {
    #[pin]
    kind: Kind<B>,
    /// The deadline of a gRPC client.
    deadline: Option<Pin<Box<Sleep>>>,
}

#[pin_project(project = KindProjection)]
enum Kind<B: Body> {
    /// The body of the inner service.
    Untouched(#[pin] B),
    /// The same, while shadow mode observes it.
    Tapped(#[pin] B, Box<Tap>),
    /// A complete body in memory.
    Complete { data: Bytes, trailers: Option<HeaderMap> },
    /// The body of the inner service, through its spool.
    Led {
        reader: Box<Reader>,
        /// Receives the part that the spool lacks.
        rest: oneshot::Receiver<Rest<B>>,
        /// Keeps the flight running for this reader.
        waiter: Option<WaiterHandle<StoredResponse>>,
    },
    /// The body of another request. The lock only makes this type `Sync`.
    Following(Box<Mutex<Follower>>),
    /// The part of the inner service's body that the spool lacks. `None` after an error or a deadline.
    Rest(Option<Pin<Box<B>>>),
}

/// The error of the leader's client when the spool has gone on without it.
const LEFT_BEHIND: &str = "the rest of the response is lost, because it was read too slowly for the clients that share it: send the request again";

/// The part of a body that its spool lacks, or the error with which the body ended.
pub(crate) type Rest<B> = Result<Pin<Box<B>>, BoxError>;

impl<B: Body> ResponseBody<B> {
    fn new(kind: Kind<B>) -> Self {
        Self { kind, deadline: None }
    }
}

impl<B: Body<Data = Bytes>> ResponseBody<B> {
    pub(crate) fn untouched(body: B) -> Self {
        Self::new(Kind::Untouched(body))
    }

    pub(crate) fn tapped(body: B, tap: Tap) -> Self {
        Self::new(Kind::Tapped(body, Box::new(tap)))
    }

    pub(crate) fn complete(data: Bytes, trailers: Option<HeaderMap>) -> Self {
        Self::new(Kind::Complete { data, trailers })
    }

    pub(super) fn led(reader: Reader, rest: oneshot::Receiver<Rest<B>>) -> Self {
        Self::new(Kind::Led { reader: Box::new(reader), rest, waiter: None })
    }

    pub(crate) fn following(follower: Follower) -> Self {
        Self::new(Kind::Following(Box::new(Mutex::new(follower))))
    }

    /// Keeps the flight running while the leader's client reads its body.
    pub(crate) fn with_waiter(mut self, handle: Option<WaiterHandle<StoredResponse>>) -> Self {
        if let Kind::Led { waiter, .. } = &mut self.kind {
            *waiter = handle;
        }
        self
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
            Kind::Untouched(_) | Kind::Tapped(..) | Kind::Rest(_) => false,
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

impl<B: Body<Data = Bytes, Error: Into<BoxError>>> Body for ResponseBody<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut this = self.project();
        let frame = this.kind.as_mut().poll_frame(cx);
        if frame.is_pending() && this.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
            *this.deadline = None;
            this.kind.set(Kind::Rest(None));
            return Poll::Ready(Some(Ok(Frame::trailers(deadline_trailers()))));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        match &self.kind {
            Kind::Untouched(body) | Kind::Tapped(body, _) => body.is_end_stream(),
            Kind::Complete { data, trailers } => data.is_empty() && trailers.is_none(),
            Kind::Led { reader, .. } => reader.is_at_end(),
            Kind::Following(follower) => lock(follower).is_end_stream(),
            // After an error this is `false`. Otherwise a server would send a body that failed at its start as an empty one.
            Kind::Rest(rest) => rest.as_ref().is_some_and(Body::is_end_stream),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.kind {
            Kind::Untouched(body) | Kind::Tapped(body, _) => body.size_hint(),
            Kind::Complete { data, trailers: None } => SizeHint::with_exact(data.len() as u64),
            // A server declares an exact length, and HTTP/1 has trailers only after a body without one.
            Kind::Complete { data, trailers: Some(_) } => at_least(data.len() as u64),
            Kind::Led { reader, .. } => reader.size_hint(),
            Kind::Following(follower) => lock(follower).size_hint(),
            Kind::Rest(rest) => rest.as_ref().map_or_else(SizeHint::new, Body::size_hint),
        }
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>>> Kind<B> {
    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut kind = self;
        match kind.as_mut().project() {
            KindProjection::Untouched(body) => body.poll_frame(cx).map_err(Into::into),
            KindProjection::Tapped(mut body, tap) => {
                let frame = ready!(body.as_mut().poll_frame(cx));
                tap.see(frame.as_ref(), body.is_end_stream());
                Poll::Ready(frame).map_err(Into::into)
            }
            KindProjection::Rest(Some(body)) => body.as_mut().poll_frame(cx).map_err(Into::into),
            KindProjection::Rest(None) => Poll::Ready(None),
            KindProjection::Complete { data, .. } if !data.is_empty() => {
                Poll::Ready(Some(Ok(Frame::data(std::mem::take(data)))))
            }
            KindProjection::Complete { trailers, .. } => {
                Poll::Ready(trailers.take().map(|trailers| Ok(Frame::trailers(trailers))))
            }
            KindProjection::Following(follower) => lock(follower).poll_frame(cx),
            KindProjection::Led { reader, rest, .. } => match ready!(reader.poll_next(cx, MAX_FRAME)) {
                Next::Data(data) => Poll::Ready(Some(Ok(Frame::data(data)))),
                Next::Trailers(trailers) => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
                Next::End => Poll::Ready(None),
                Next::Lost => {
                    stream(StreamEvent::Cut);
                    kind.set(Kind::Rest(None));
                    Poll::Ready(Some(Err(LEFT_BEHIND.into())))
                }
                Next::Stopped => {
                    // Nothing follows a body that has ended, but not with its declared length.
                    let rest = rest.try_recv().ok().transpose();
                    kind.set(Kind::Rest(None));
                    match rest {
                        Ok(Some(mut body)) => {
                            let frame = body.as_mut().poll_frame(cx).map_err(Into::into);
                            kind.set(Kind::Rest(Some(body)));
                            frame
                        }
                        Ok(None) => Poll::Ready(None),
                        Err(error) => Poll::Ready(Some(Err(error))),
                    }
                }
            },
        }
    }
}

/// Returns an empty body, for middleware that answers instead of the inner service.
impl<B: Body> Default for ResponseBody<B> {
    fn default() -> Self {
        Self::new(Kind::Complete { data: Bytes::new(), trailers: None })
    }
}

impl<B: Body> fmt::Debug for ResponseBody<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseBody").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;
    use crate::middleware::body::test_body::trailers;

    type TestBody = ResponseBody<Full<Bytes>>;

    #[test]
    fn untouched_body_keeps_its_size_hint() {
        let body = TestBody::untouched(Full::from("hello"));
        assert_eq!((body.size_hint().exact(), body.is_end_stream()), (Some(5), false));
        let body = TestBody::untouched(Full::default());
        assert_eq!((body.size_hint().exact(), body.is_end_stream()), (Some(0), true));
    }

    #[test]
    fn default_body_is_empty() {
        let body = TestBody::default();
        assert_eq!((body.size_hint().exact(), body.is_end_stream()), (Some(0), true));
    }

    #[tokio::test]
    async fn body_with_trailers_has_no_exact_length() {
        let mut body = TestBody::complete(Bytes::from_static(b"hello"), Some(trailers()));
        assert_eq!((body.size_hint().lower(), body.size_hint().exact()), (5, None));
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "hello");
        assert!(!body.is_end_stream());
        assert_eq!(body.frame().await.unwrap().unwrap().into_trailers().unwrap(), trailers());
        assert!(body.is_end_stream());
        assert!(body.frame().await.is_none());
    }
}
