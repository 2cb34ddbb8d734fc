//! A follower's own request, as a second source of its body.
//!
//! It repeats what the client has, and is compared with that. The first source may deliver more meanwhile.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{
    HeaderMap, Response, StatusCode,
    header::{ACCEPT_RANGES, ETAG, IF_RANGE, RANGE},
};
use http_body::{Body, Frame};
use tokio::{
    task::coop::poll_proceed,
    time::{Sleep, sleep},
};
use tower::BoxError;
use xxhash_rust::xxh3::Xxh3Default;

use super::super::frames::AnyBody;
use crate::{
    middleware::response::stored::StoredResponse,
    semantics::{
        grpc::message::is_grpc,
        partial::{ContentRange, continues},
        shareable::is_stream,
        validators::EntityTag,
    },
};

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

/// A client with this many bytes asks only for the rest, if it can. Fewer are repeated quickly, in one execution for all clients.
const MIN_SKIPPED: u64 = 1 << 20;

/// The number of bytes that such a request asks for again, to see that its response continues the body.
const OVERLAP: usize = 64;

type Eventually<T> = Pin<Box<dyn Future<Output = Option<T>> + Send>>;

/// Why a follower needs a second source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    BrokeOff,
    /// The first source may still finish.
    Paused,
}

/// Sends the follower's own request, and returns its response. It may add these headers for a range.
pub(crate) type Rerun = Box<dyn FnOnce(Interruption, Option<HeaderMap>) -> Eventually<Response<AnyBody>> + Send>;

/// What a body returns: `None` at its end.
pub(super) type NextFrame = Option<Result<Frame<Bytes>, BoxError>>;

/// The rest of a body: its next frame, and what follows.
type Rest = (NextFrame, AnyBody);

/// The second source of one client.
pub(super) struct Backup {
    received: Fingerprint,
    /// The last bytes of those.
    tail: Vec<u8>,
    state: State,
}

enum State {
    Unsent(Rerun),
    /// If it asks for a range, with that and the place where it begins.
    Sent(Eventually<Response<AnyBody>>, Option<(ContentRange, Repeated)>),
    Repeating(Repetition),
    Failed,
}

/// How far a response has repeated the body.
#[derive(Default)]
struct Repeated {
    repeated: Fingerprint,
    /// The bytes that must come next, and that `repeated` contains already.
    overlap: Bytes,
}

struct Repetition {
    body: AnyBody,
    position: Repeated,
    /// The part of the last chunk that was not compared yet.
    unread: Bytes,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Backup {
    pub(super) fn new(rerun: Rerun) -> Self {
        Self { received: Fingerprint::default(), tail: Vec::new(), state: State::Unsent(rerun) }
    }

    /// Notes data that the client has received from its first source.
    pub(super) fn received(&mut self, data: &[u8]) {
        self.received.push(data);
        self.tail.extend(&data[data.len().saturating_sub(OVERLAP)..]);
        self.tail.drain(..self.tail.len().saturating_sub(OVERLAP));
    }

    pub(super) fn is_sent(&self) -> bool {
        !matches!(self.state, State::Unsent(_))
    }

    /// Sends the request, unless that has happened. With the `head` that the client has, it may ask for a range.
    pub(super) fn send(&mut self, cause: Interruption, head: Option<&StoredResponse>) {
        self.state = match mem::replace(&mut self.state, State::Failed) {
            State::Unsent(rerun) => match head.and_then(|head| self.missing_range(head)) {
                Some((range, headers)) => {
                    let position = Repeated { repeated: self.received.clone(), overlap: self.tail.clone().into() };
                    State::Sent(rerun(cause, Some(headers)), Some((range, position)))
                }
                None => State::Sent(rerun(cause, None), None),
            },
            state => state,
        };
    }

    /// Returns the bytes that the client lacks and the headers that ask for them, if the response offers ranges of one exact body.
    fn missing_range(&self, head: &StoredResponse) -> Option<(ContentRange, HeaderMap)> {
        let headers = head.headers();
        let has_ranges = headers.get(ACCEPT_RANGES).is_some_and(|unit| unit.as_bytes().eq_ignore_ascii_case(b"bytes"));
        let is_strong = EntityTag::of(headers).is_some_and(|tag| tag.is_strong());
        if head.status() != StatusCode::OK || !has_ranges || !is_strong || self.received.length < MIN_SKIPPED {
            return None;
        }

        let total = ContentRange::of(head.status(), headers)?.total;
        let range = ContentRange { bytes: self.received.length - self.tail.len() as u64..total, total };
        let asked = HeaderMap::from_iter([(RANGE, range.range()), (IF_RANGE, headers.get(ETAG)?.clone())]);
        Some((range, asked))
    }

    /// Waits until it has repeated all that the client has. Returns `false` if it has failed, or is another response.
    pub(super) fn poll_level(&mut self, cx: &mut Context<'_>, head: &StoredResponse) -> Poll<bool> {
        loop {
            match &mut self.state {
                State::Unsent(_) => return Poll::Pending,
                State::Sent(response, range) => {
                    let response = ready!(response.as_mut().poll(cx));
                    let repetition = response.and_then(|response| Repetition::of(head, response, range.take()));
                    self.state = repetition.map_or(State::Failed, State::Repeating);
                }
                State::Repeating(repetition) => {
                    return Poll::Ready(ready!(repetition.poll_level(cx, &self.received)).is_some());
                }
                State::Failed => return Poll::Ready(false),
            }
        }
    }

    /// Waits until the second execution has produced bytes that this client has not yet received. Returns `None` if it never will.
    pub(super) fn poll_rest(&mut self, cx: &mut Context<'_>, head: &StoredResponse) -> Poll<Option<Rest>> {
        let (true, State::Repeating(repetition)) = (ready!(self.poll_level(cx, head)), &mut self.state) else {
            return Poll::Ready(None);
        };
        // A stream that has caught up may be silent for any time.
        repetition.deadline = None;
        let next = if repetition.unread.is_empty() {
            ready!(Pin::new(&mut repetition.body).poll_frame(cx))
        } else {
            Some(Ok(Frame::data(mem::take(&mut repetition.unread))))
        };
        Poll::Ready(Some((next, mem::take(&mut repetition.body))))
    }
}

impl Repetition {
    /// Returns `None` unless the response describes the same body as `head`.
    fn of(head: &StoredResponse, response: Response<AnyBody>, range: Option<(ContentRange, Repeated)>) -> Option<Self> {
        let (old, new) = (head.headers(), response.headers());
        let is_same = |name: &str| old.get_all(name).iter().eq(new.get_all(name));
        let position = match range {
            Some((range, position)) if response.status() == StatusCode::PARTIAL_CONTENT => {
                let is_asked = ContentRange::of(response.status(), new) == Some(range);
                (is_asked && continues(old, new)).then_some(position)?
            }
            _ => (response.status() == head.status() && DESCRIBE_BODY.into_iter().all(is_same))
                .then(Repeated::default)?,
        };

        let deadline = (is_stream(old) || is_grpc(old)).then(|| Box::pin(sleep(MAX_CATCH_UP)));
        Some(Self { body: response.into_body(), position, unread: Bytes::new(), deadline })
    }

    /// Reads up to the end of what the client has `received`. Returns `None` unless the bytes are the same.
    fn poll_level(&mut self, cx: &mut Context<'_>, received: &Fingerprint) -> Poll<Option<()>> {
        let Repeated { repeated, overlap } = &mut self.position;
        while repeated.length < received.length || !overlap.is_empty() {
            if self.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
                return Poll::Ready(None);
            }
            if self.unread.is_empty() {
                let budget = ready!(poll_proceed(cx));
                let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
                budget.made_progress();
                let Some(Ok(Ok(data))) = frame.map(|frame| frame.map(Frame::into_data)) else {
                    return Poll::Ready(None);
                };
                self.unread = data;
            }

            let common = overlap.len().min(self.unread.len());
            let has_overlap = overlap.split_to(common) == self.unread.split_to(common);
            let missing = usize::try_from(received.length - repeated.length).unwrap_or(usize::MAX);
            repeated.push(&self.unread.split_to(missing.min(self.unread.len())));
            if !has_overlap || !received.marks.starts_with(&repeated.marks) {
                return Poll::Ready(None);
            }
        }
        Poll::Ready((repeated.hasher.digest128() == received.hasher.digest128()).then_some(()))
    }
}

/// A hash of the start of a body.
#[derive(Clone, Default)]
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
