//! The body of a request that follows a stream, and continues with another execution if that breaks off, stalls or is held up.
//!
//! Whether a body can be reproduced shows only afterwards. So a stream that may still finish is kept until the other execution is ahead.

mod backup;
mod reserve;

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http_body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep};

pub(crate) use self::backup::{Interruption, Rerun};
use self::{
    backup::{Backup, NextFrame},
    reserve::Reserve,
};
use super::{
    frames::AnyBody,
    spool::{
        MAX_IDLE,
        reader::{MAX_FRAME, Next, Reader},
    },
};
use crate::{
    engine::WaiterHandle,
    middleware::response::stored::StoredResponse,
    monitor::{StreamEvent, stream},
};

/// The error of a body that cannot continue.
const BROKE_OFF: &str = "the shared response broke off: send the request again";

/// The time between two looks at a stream that a client waits for.
const LOOK: Duration = Duration::from_secs(1);

/// The body of a follower.
pub(crate) struct Follower {
    head: StoredResponse,
    /// The length that the client was promised.
    length: Option<u64>,
    /// The bytes that the client has, with those in the `reserve`.
    sent: u64,
    reserve: Reserve,
    state: State,
}

enum State {
    Following {
        /// `None` after it has broken off.
        first: Option<First>,
        backup: Option<Box<Backup>>,
    },
    Resumed(AnyBody),
    Failed,
}

/// The stream that the request has joined.
struct First {
    reader: Reader,
    patience: Option<Patience>,
    /// Keeps the flight running for this reader.
    _waiter: Option<WaiterHandle<StoredResponse>>,
}

/// Decides when a client has waited long enough for a stream that has not broken off.
pub(crate) struct Patience {
    began: Instant,
    max_wait: Duration,
    waits_since: Option<Instant>,
    was_held_up: bool,
    look: Pin<Box<Sleep>>,
}

impl Patience {
    /// `body_timeout` is the time for which the leader records a body, however silent it is.
    pub(crate) fn new(body_timeout: Duration) -> Self {
        // The flight must have ended, or the request would join the same body again.
        let max_wait = body_timeout.max(MAX_IDLE).saturating_add(LOOK / 2);
        Self { began: Instant::now(), max_wait, waits_since: None, was_held_up: false, look: Box::pin(sleep(LOOK)) }
    }

    /// Returns whether it has ended, while `reader` has nothing to read.
    fn is_over(&mut self, cx: &mut Context<'_>, reader: &Reader) -> bool {
        let since = *self.waits_since.get_or_insert_with(Instant::now);
        while self.look.as_mut().poll(cx).is_ready() {
            let is_held_up = reader.is_held_up();
            if is_held_up && self.was_held_up || since.elapsed() >= self.max_wait {
                return true;
            }
            self.was_held_up = is_held_up;
            self.look.as_mut().reset(Instant::now() + LOOK.min(self.max_wait.saturating_sub(since.elapsed())));
        }
        reader.is_held_up_elsewhere()
    }

    /// Returns whether the body has paused so soon that all its clients can share a repetition from its start.
    fn is_early_pause(&self) -> bool {
        self.waits_since.is_some_and(|since| since.elapsed() >= MAX_IDLE && since - self.began < self.max_wait)
    }
}

impl Follower {
    /// Without `patience`, it uses `rerun` only if the stream breaks off.
    pub(crate) fn new(
        head: StoredResponse,
        reader: Reader,
        waiter: Option<WaiterHandle<StoredResponse>>,
        rerun: Option<Rerun>,
        patience: Option<Patience>,
    ) -> Self {
        let declared = || head.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
        let length = reader.size_hint().exact().or_else(declared);
        let first = Some(First { reader, patience, _waiter: waiter });
        let backup = rerun.map(|rerun| Box::new(Backup::new(rerun)));
        let reserve = Reserve::new(head.freshness().age);
        Self { head, length, sent: 0, reserve, state: State::Following { first, backup } }
    }

    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let mut frame = match self.reserve.take_waiting() {
            Some(frame) => frame,
            None => match self.poll_checked(cx) {
                Poll::Ready(frame) => frame,
                Poll::Pending => return self.reserve.poll_byte(cx),
            },
        };
        let may_repeat = matches!(self.state, State::Following { backup: Some(_), .. });
        let is_unfinished = self.length.is_some_and(|length| self.sent < length);
        self.reserve.exchange(&mut frame, (may_repeat && is_unfinished).then_some(self.sent));
        Poll::Ready(frame)
    }

    /// Fails a body that another execution has continued to another length.
    fn poll_checked(&mut self, cx: &mut Context<'_>) -> Poll<NextFrame> {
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

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let (first, backup) = match &mut self.state {
            State::Following { first, backup } => (first, backup),
            State::Resumed(body) => return Pin::new(body).poll_frame(cx),
            State::Failed => return Poll::Ready(None),
        };

        if let Some(First { reader, patience, .. }) = first {
            // Without reading the rest of the spool, so that slow and fast clients share the next execution.
            let is_broken = backup.is_some() && reader.is_stopped();
            match if is_broken { Poll::Ready(Next::Stopped) } else { reader.poll_next(cx, MAX_FRAME) } {
                Poll::Ready(Next::Data(data)) => {
                    patience.iter_mut().for_each(|patience| patience.waits_since = None);
                    // A backup that is not read would hold up the other clients of its execution.
                    backup.take_if(|backup| {
                        backup.received(&data);
                        backup.poll_level(cx, &self.head) == Poll::Ready(false)
                    });
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Poll::Ready(Next::Trailers(trailers)) => {
                    let trailers = self.head.freshness().shared_headers(&trailers);
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                }
                Poll::Ready(Next::End) => return Poll::Ready(None),
                Poll::Ready(Next::Stopped | Next::Lost) => *first = None,
                Poll::Pending => {
                    let Some(backup) = backup else { return Poll::Pending };
                    if !backup.is_sent() && !patience.as_mut().is_some_and(|patience| patience.is_over(cx, reader)) {
                        return Poll::Pending;
                    }
                }
            }
        }

        let Some(second) = backup else { return self.fail() };
        let is_early_pause =
            first.as_ref().and_then(|first| first.patience.as_ref()).is_some_and(Patience::is_early_pause);
        let cause = if first.is_some() { Interruption::Paused } else { Interruption::BrokeOff };
        second.send(cause, (!is_early_pause).then_some(&self.head));
        match ready!(second.poll_rest(cx, &self.head)) {
            None | Some((Some(Err(_)), _)) if first.is_some() => {
                *backup = None;
                Poll::Pending
            }
            Some((next, body)) => {
                stream(StreamEvent::Resumed);
                self.state = State::Resumed(body);
                Poll::Ready(next)
            }
            None => self.fail(),
        }
    }

    fn fail(&mut self) -> Poll<NextFrame> {
        stream(StreamEvent::Cut);
        self.state = State::Failed;
        Poll::Ready(Some(Err(BROKE_OFF.into())))
    }

    fn reader(&self) -> Option<&Reader> {
        if let State::Following { first: Some(first), .. } = &self.state { Some(&first.reader) } else { None }
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.reserve.is_empty() && self.reader().is_some_and(Reader::is_at_end)
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        let reader = self.reader().filter(|reader| self.reserve.is_empty() && !reader.is_stopped());
        reader.map_or_else(SizeHint::new, Reader::size_hint)
    }
}
