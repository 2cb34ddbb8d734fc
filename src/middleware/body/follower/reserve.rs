//! A few bytes of a long download, which its client receives one by one while nothing else arrives.
//!
//! Without ranges, another execution takes as long to repeat a body as the first one took to produce it. Clients and proxies give up on a
//! connection that is silent for so long.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body::Frame;
use tokio::time::{Instant, Sleep, sleep};

use super::backup::NextFrame;

/// Enough for a silence of half an hour.
const BYTES: usize = 1024;

const INTERVAL: Duration = Duration::from_secs(2);

/// A body that is younger than this is repeated quickly enough.
const MIN_AGE: Duration = Duration::from_secs(5);

/// The client of a shorter body may be waiting for each of its bytes.
const MIN_SENT: u64 = 1 << 20;

/// The end of the last chunk that a client has received.
pub(super) struct Reserve {
    begins_at: Instant,
    bytes: Bytes,
    /// What comes after the bytes, once they were passed on.
    waiting: Option<NextFrame>,
    /// Runs while nothing arrives.
    silence: Option<Pin<Box<Sleep>>>,
}

impl Reserve {
    /// `age` is the time for which the body has been under way.
    pub(super) fn new(age: Duration) -> Self {
        let begins_at = Instant::now() + MIN_AGE.saturating_sub(age);
        Self { begins_at, bytes: Bytes::new(), waiting: None, silence: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.waiting.is_none()
    }

    pub(super) fn take_waiting(&mut self) -> Option<NextFrame> {
        self.waiting.take()
    }

    /// Turns the next frame into what the client receives now. `sent` is the length so far, if the body may need a reserve.
    pub(super) fn exchange(&mut self, next: &mut NextFrame, sent: Option<u64>) {
        self.silence = None;
        if !self.bytes.is_empty() {
            self.waiting = Some(next.replace(Ok(Frame::data(mem::take(&mut self.bytes)))));
        } else if let Some(Ok(frame)) = next
            && let Some(data) = frame.data_mut()
            && sent >= Some(MIN_SENT)
            && Instant::now() >= self.begins_at
        {
            self.bytes = data.split_off(data.len().saturating_sub(BYTES).max(data.len().min(1)));
        }
    }

    /// Waits until the client should receive a sign of life.
    pub(super) fn poll_byte(&mut self, cx: &mut Context<'_>) -> Poll<NextFrame> {
        if self.bytes.is_empty() {
            return Poll::Pending;
        }
        ready!(self.silence.get_or_insert_with(|| Box::pin(sleep(INTERVAL))).as_mut().poll(cx));
        self.silence = None;
        Poll::Ready(Some(Ok(Frame::data(self.bytes.split_to(1)))))
    }
}
