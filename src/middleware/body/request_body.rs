//! The body of requests, which may be read for the key before the inner service receives it.

use std::{
    collections::VecDeque,
    fmt, mem,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use pin_project::pin_project;
use tokio::task::coop::consume_budget;

use super::frames::{at_least, within};
use crate::semantics::grpc::message::MessagePrefix;

/// The request body that the inner service receives when the layer includes bodies in its keys, that is, with a
/// [`BodyKey`](super::super::BodyKey) or for gRPC.
///
/// It contains the same data and trailers as the body that the layer received, and fails with the same error.
#[pin_project]
pub struct RequestBody<B: Body>(#[pin] Kind<B>);

#[pin_project(project = KindProjection)]
enum Kind<B: Body> {
    Untouched(#[pin] B),
    Read(PartialBody<B>),
}

/// A body of which the beginning was read.
pub(crate) struct PartialBody<B: Body> {
    chunks: VecDeque<Bytes>,
    tail: Tail<B>,
}

/// The part of a body after the chunks that were read.
enum Tail<B: Body> {
    Unread(Pin<Box<B>>),
    Trailers(HeaderMap),
    Error(B::Error),
    End,
}

/// The part of a body that was read so far.
#[derive(Default)]
pub(crate) struct BodyProgress {
    length: u64,
    prefix: MessagePrefix,
}

impl BodyProgress {
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Returns the length of the gRPC message at the beginning, or `None` while it is not known.
    pub(crate) fn message_length(&self) -> Option<u64> {
        self.prefix.message_length()
    }
}

/// Shorter chunks are copied into one, because each would keep the whole buffer of its connection in memory.
const SMALL_CHUNK: usize = 512;

impl<B: Body<Data = Bytes>> PartialBody<B> {
    /// Reads a body until `frame_timeout` returns `None`, or the next frame takes longer than this.
    pub(crate) async fn read(body: B, frame_timeout: impl Fn(&BodyProgress) -> Option<Duration>) -> Self {
        let mut body = Box::pin(body);
        let (mut chunks, mut small, mut progress) = (VecDeque::new(), BytesMut::new(), BodyProgress::default());
        let tail = loop {
            if body.is_end_stream() {
                break Tail::End;
            }
            let Some(timeout) = frame_timeout(&progress) else { break Tail::Unread(body) };
            let frame = match within(timeout, &mut body).await {
                None => break Tail::Unread(body),
                Some(None) => break Tail::End,
                Some(Some(Err(error))) => break Tail::Error(error),
                Some(Some(Ok(frame))) => frame,
            };
            match frame.into_data() {
                Ok(chunk) => {
                    progress.length += chunk.len() as u64;
                    progress.prefix.push(&chunk);
                    if chunk.len() < SMALL_CHUNK {
                        small.extend_from_slice(&chunk);
                    } else {
                        if !small.is_empty() {
                            chunks.push_back(small.split().freeze());
                        }
                        chunks.push_back(chunk);
                    }
                }
                Err(frame) => {
                    if let Ok(trailers) = frame.into_trailers() {
                        break Tail::Trailers(trailers);
                    }
                }
            }
            consume_budget().await;
        };
        if !small.is_empty() {
            chunks.push_back(small.freeze());
        }
        Self { chunks, tail }
    }

    /// Returns the whole content in one piece, or `None` if the body was not read to its end or has trailers.
    pub(crate) fn content(&mut self) -> Option<&Bytes> {
        matches!(self.tail, Tail::End).then(|| self.joined())
    }

    /// Returns the whole content and the trailers, or `None` if the body was not read to its end.
    #[cfg(feature = "idempotency")]
    pub(crate) fn content_and_trailers(&mut self) -> Option<(Bytes, Option<&HeaderMap>)> {
        let content = matches!(self.tail, Tail::End | Tail::Trailers(_)).then(|| self.joined().clone())?;
        Some((content, if let Tail::Trailers(trailers) = &self.tail { Some(trailers) } else { None }))
    }

    /// Returns the length that was read, plus that which the rest declares.
    #[cfg(feature = "idempotency")]
    pub(crate) fn min_length(&self) -> u64 {
        let rest = if let Tail::Unread(body) = &self.tail { body.size_hint().lower() } else { 0 };
        self.chunks.iter().fold(rest, |length, chunk| length.saturating_add(chunk.len() as u64))
    }

    fn joined(&mut self) -> &Bytes {
        if self.chunks.len() != 1 {
            let mut content = BytesMut::new();
            for chunk in self.chunks.drain(..) {
                content.extend_from_slice(&chunk);
            }
            self.chunks.push_back(content.freeze());
        }
        &self.chunks[0]
    }
}

impl<B: Body> RequestBody<B> {
    pub(crate) fn untouched(body: B) -> Self {
        Self(Kind::Untouched(body))
    }

    /// Returns a copy of a body that was read to its end.
    pub(crate) fn copy(&self) -> Option<Self> {
        let Kind::Read(PartialBody { chunks, tail: Tail::End }) = &self.0 else { return None };
        Some(Self(Kind::Read(PartialBody { chunks: chunks.clone(), tail: Tail::End })))
    }

    /// Polls a body once without waiting, and keeps the result for the inner service.
    pub(crate) fn peeked(body: B) -> Self
    where
        B: Body<Data = Bytes>,
    {
        let mut body = Box::pin(body);
        let mut chunks = VecDeque::new();

        // No wakeup is lost, because the inner service polls with its own waker before it waits.
        let tail = match body.as_mut().poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => Tail::Unread(body),
            Poll::Ready(None) => Tail::End,
            Poll::Ready(Some(Err(error))) => Tail::Error(error),
            Poll::Ready(Some(Ok(frame))) => match frame.into_trailers() {
                Ok(trailers) => Tail::Trailers(trailers),
                Err(frame) => {
                    chunks.extend(frame.into_data().ok());
                    Tail::Unread(body)
                }
            },
        };
        Self(Kind::Read(PartialBody { chunks, tail }))
    }
}

impl<B: Body> From<PartialBody<B>> for RequestBody<B> {
    fn from(mut read: PartialBody<B>) -> Self {
        // `content` leaves an empty chunk if there is no data.
        read.chunks.retain(|chunk| !chunk.is_empty());
        Self(Kind::Read(read))
    }
}

impl<B: Body<Data = Bytes>> Body for RequestBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let read = match self.project().0.project() {
            KindProjection::Untouched(body) => return body.poll_frame(cx),
            KindProjection::Read(read) => read,
        };
        if let Some(chunk) = read.chunks.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        if let Tail::Unread(body) = &mut read.tail {
            return body.as_mut().poll_frame(cx);
        }
        Poll::Ready(match mem::replace(&mut read.tail, Tail::End) {
            Tail::Trailers(trailers) => Some(Ok(Frame::trailers(trailers))),
            Tail::Error(error) => Some(Err(error)),
            Tail::End | Tail::Unread(_) => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Kind::Untouched(body) => body.is_end_stream(),
            Kind::Read(PartialBody { chunks, tail }) => {
                chunks.is_empty()
                    && match tail {
                        Tail::Unread(body) => body.is_end_stream(),
                        Tail::End => true,
                        Tail::Trailers(_) | Tail::Error(_) => false,
                    }
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        let read = match &self.0 {
            Kind::Untouched(body) => return body.size_hint(),
            Kind::Read(read) => read,
        };
        let tail = match &read.tail {
            Tail::Unread(body) => body.size_hint(),
            Tail::End => SizeHint::with_exact(0),
            // A client declares an exact length. The receiver would then ignore the trailers or the error.
            Tail::Trailers(_) | Tail::Error(_) => SizeHint::new(),
        };
        let length: u64 = read.chunks.iter().map(|chunk| chunk.len() as u64).sum();
        let mut hint = at_least(tail.lower().saturating_add(length));
        if let Some(upper) = tail.upper() {
            hint.set_upper(upper.saturating_add(length));
        }
        hint
    }
}

impl<B: Body> fmt::Debug for RequestBody<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestBody").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
