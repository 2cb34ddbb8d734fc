//! The body of a request that follows a stream, and continues with another execution if that breaks off.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::Response;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::{task::coop::consume_budget, time::timeout};
use tower::BoxError;
use xxhash_rust::xxh3::Xxh3Default;

use super::{
    frames::AnyBody,
    spool::reader::{MAX_FRAME, Next, Reader},
};
use crate::{
    group::WaiterHandle,
    middleware::response::stored::StoredResponse,
    monitor::{StreamEvent, stream},
    semantics::{grpc::message::is_grpc, shareable::is_stream},
};

/// The error of a body that cannot continue.
const BROKE_OFF: &str = "the shared response broke off: send the request again";

/// The time in which another execution of an event stream must repeat what the client has. A live feed would never do that.
const MAX_CATCH_UP: Duration = Duration::from_secs(10);

/// The headers that the client has from the first execution, and that must be true of the body which another one completes.
const DESCRIBE_BODY: [&str; 10] = [
    "content-digest",
    "content-encoding",
    "content-length",
    "content-md5",
    "content-range",
    "content-type",
    "digest",
    "etag",
    "last-modified",
    "repr-digest",
];

type Eventually<T> = Pin<Box<dyn Future<Output = Option<T>> + Send>>;

/// Sends the follower's own request, and returns its response.
pub(crate) type Rerun = Box<dyn FnOnce() -> Eventually<Response<AnyBody>> + Send>;

/// The body of a follower.
pub(crate) struct Follower {
    head: StoredResponse,
    /// The length that the client was promised.
    length: Option<u64>,
    /// The bytes that the client has.
    sent: u64,
    state: State,
}

enum State {
    Following {
        reader: Reader,
        /// What the client has received, and how to get the rest if the stream breaks off.
        fallback: Option<Box<(Fingerprint, Rerun)>>,
        /// Keeps the flight running for this reader.
        _waiter: Option<WaiterHandle<StoredResponse>>,
    },
    /// Another execution repeats what the client has. It returns the data after that, and the rest of its body.
    CatchingUp(Eventually<(Bytes, AnyBody)>),
    Resumed(AnyBody),
    Failed,
}

impl Follower {
    pub(crate) fn new(
        head: StoredResponse,
        reader: Reader,
        waiter: Option<WaiterHandle<StoredResponse>>,
        rerun: Option<Rerun>,
    ) -> Self {
        let length = reader.size_hint().exact();
        let fallback = rerun.map(|rerun| Box::new((Fingerprint::default(), rerun)));
        Self { head, length, sent: 0, state: State::Following { reader, fallback, _waiter: waiter } }
    }

    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(self.poll_next(cx));
        match &frame {
            Some(Ok(frame)) => self.sent += frame.data_ref().map_or(0, Bytes::len) as u64,
            Some(Err(_)) => self.state = State::Failed,
            None if matches!(self.state, State::Resumed(_))
                && self.length.is_some_and(|length| length != self.sent) =>
            {
                return self.fail();
            }
            None => {}
        }
        Poll::Ready(frame)
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        loop {
            match &mut self.state {
                State::Following { reader, fallback, .. } => {
                    // Without reading the rest of the spool, so that slow and fast clients share the next execution.
                    let is_broken = fallback.is_some() && reader.is_stopped();
                    match if is_broken { Next::Stopped } else { ready!(reader.poll_next(cx, MAX_FRAME)) } {
                        Next::Data(data) => {
                            fallback.iter_mut().for_each(|fallback| fallback.0.push(&data));
                            return Poll::Ready(Some(Ok(Frame::data(data))));
                        }
                        Next::Trailers(trailers) => {
                            let trailers = self.head.freshness().shared_headers(&trailers);
                            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                        }
                        Next::End => return Poll::Ready(None),
                        Next::Stopped | Next::Lost => {
                            let Some((received, rerun)) = fallback.take().map(|fallback| *fallback) else {
                                return self.fail();
                            };
                            self.state = State::CatchingUp(Box::pin(resume(self.head.clone(), received, rerun)));
                        }
                    }
                }
                State::CatchingUp(catching_up) => {
                    let Some((data, body)) = ready!(catching_up.as_mut().poll(cx)) else { return self.fail() };
                    stream(StreamEvent::Resumed);
                    self.state = State::Resumed(body);
                    if !data.is_empty() {
                        return Poll::Ready(Some(Ok(Frame::data(data))));
                    }
                }
                State::Resumed(body) => return Pin::new(body).poll_frame(cx),
                State::Failed => return Poll::Ready(None),
            }
        }
    }

    fn fail(&mut self) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        stream(StreamEvent::Cut);
        self.state = State::Failed;
        Poll::Ready(Some(Err(BROKE_OFF.into())))
    }

    pub(super) fn is_end_stream(&self) -> bool {
        matches!(&self.state, State::Following { reader, .. } if reader.is_at_end())
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        match &self.state {
            State::Following { reader, .. } if !reader.is_stopped() => reader.size_hint(),
            _ => SizeHint::new(),
        }
    }
}

/// Runs the request again, and skips what the client has. Returns `None` unless that is the same response so far.
async fn resume(head: StoredResponse, received: Fingerprint, rerun: Rerun) -> Option<(Bytes, AnyBody)> {
    let response = rerun().await?;
    let (old, new) = (head.headers(), response.headers());
    let is_same = |name: &str| old.get_all(name).iter().eq(new.get_all(name));
    let has_same_head = response.status() == head.status() && DESCRIBE_BODY.into_iter().all(is_same);
    if !has_same_head {
        return None;
    }

    let time_limit = if is_stream(old) || is_grpc(old) { MAX_CATCH_UP } else { Duration::MAX };
    timeout(time_limit, skip(response.into_body(), &received)).await.ok()?
}

async fn skip(mut body: AnyBody, received: &Fingerprint) -> Option<(Bytes, AnyBody)> {
    let mut repeated = Fingerprint::default();
    let mut data = Bytes::new();
    while repeated.length < received.length {
        data = body.frame().await?.ok()?.into_data().ok()?;
        let missing = usize::try_from(received.length - repeated.length).unwrap_or(usize::MAX);
        repeated.push(&data.split_to(missing.min(data.len())));
        if !received.marks.starts_with(&repeated.marks) {
            return None;
        }
        consume_budget().await;
    }
    (repeated.hasher.digest128() == received.hasher.digest128()).then_some((data, body))
}

/// A hash of the start of a body.
#[derive(Default)]
struct Fingerprint {
    hasher: Xxh3Default,
    length: u64,
    /// The hash at each power of two. A body that differs shows that within twice the distance, and not only at the end.
    marks: Vec<u64>,
}

impl Fingerprint {
    fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let next_mark = (self.length + 1).next_power_of_two();
            let (before, after) = bytes.split_at((next_mark - self.length).min(bytes.len() as u64) as usize);
            self.hasher.update(before);
            self.length += before.len() as u64;
            if self.length == next_mark {
                self.marks.push(self.hasher.digest());
            }
            bytes = after;
        }
    }
}
