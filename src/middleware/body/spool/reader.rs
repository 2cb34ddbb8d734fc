//! A position in a spool.

use std::{
    fmt,
    future::poll_fn,
    io,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::SizeHint;

use super::{Hold, Part, Progress, Spool, State};
use crate::monitor::{StreamEvent, stream};

/// The number of bytes by which the source runs ahead of a client, so that the two tasks need not take turns for each small chunk.
pub(super) const READ_AHEAD: u64 = 128 << 10;

/// The most bytes that a client takes at a time, so that its position shows its progress.
pub(crate) const MAX_FRAME: usize = 128 << 10;

type Loading = Pin<Box<dyn Future<Output = io::Result<Bytes>> + Send>>;

/// Reads a spool from its start.
pub(crate) struct Reader {
    pub(super) spool: Arc<Spool>,
    number: u64,
    /// The number of bytes that were read.
    position: u64,
    read_ahead: u64,
    is_leader: bool,
    /// It was detached while it took its last data, so its position no longer shows that.
    is_lost: bool,
    has_trailers: bool,
    /// A read from the disk. The lock only makes this type `Sync`.
    loading: Mutex<Option<Loading>>,
}

/// The next part of a body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Data(Bytes),
    Trailers(HeaderMap),
    /// The body has ended.
    End,
    /// The spool has ended before the body.
    Stopped,
    /// The rest is lost for this reader: it was too slow for the others, or the disk has failed.
    Lost,
}

impl Hold {
    /// Returns a reader for a follower.
    pub(crate) fn reader(&self) -> Reader {
        Reader::at(self.spool(), 0, READ_AHEAD, false)
    }

    /// Returns a reader that takes up to `batch` bytes at a time.
    pub(crate) fn batch_reader(&self, batch: usize) -> Reader {
        Reader::at(self.spool(), 0, batch as u64, false)
    }

    /// Returns the reader for the leader's client.
    pub(in super::super) fn leader(&self) -> Reader {
        let mut reader = self.reader();
        reader.is_leader = true;
        self.spool().state().leader = Some(0);
        reader
    }
}

impl Reader {
    fn at(spool: &Arc<Spool>, position: u64, read_ahead: u64, is_lost: bool) -> Self {
        let mut state = spool.state();
        state.readers += 1;
        let number = state.readers;
        if !is_lost && position >= state.detached_before {
            state.add_reader(position);
            state.wanted = state.wanted.max(position + read_ahead);
        }
        drop(state);

        spool.advanced.notify_one();
        let spool = Arc::clone(spool);
        Self {
            spool,
            number,
            position,
            read_ahead,
            is_leader: false,
            is_lost,
            has_trailers: false,
            loading: Mutex::default(),
        }
    }

    /// Returns another reader at the same position.
    pub(crate) fn fork(&self) -> Self {
        Self::at(&self.spool, self.position, self.read_ahead, self.is_lost)
    }

    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Returns the number of bytes that can be read without waiting for the source.
    pub(crate) fn unread(&self) -> u64 {
        self.spool.state().length - self.position
    }

    /// Skips bytes that the spool has received already.
    pub(crate) fn skip_to(&mut self, position: u64) {
        let mut state = self.spool.state();
        let position = position.clamp(self.position, state.length);
        self.is_lost = self.is_detached(&state);
        if !self.is_lost {
            state.remove_reader(self.position);
            state.add_reader(position);
            state.leader = if self.is_leader { Some(position) } else { state.leader };
            state.wanted = state.wanted.max(position + self.read_ahead);
            state.trim();
        }
        self.position = position;
        drop(state);

        self.spool.advanced.notify_one();
    }

    /// Returns the next part, with at most `max` bytes of data. Cancel safe.
    pub(crate) async fn next(&mut self, max: usize) -> Next {
        poll_fn(|cx| self.poll_next(cx, max)).await
    }

    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>, max: usize) -> Poll<Next> {
        let mut data = loop {
            let loading = self.loading.get_mut().unwrap_or_else(PoisonError::into_inner);
            if let Some(read) = loading {
                let read = ready!(read.as_mut().poll(cx));
                *loading = None;
                match read {
                    Ok(data) => break data,
                    Err(error) => {
                        stream(StreamEvent::DiskFailed(&error));
                        return Poll::Ready(Next::Lost);
                    }
                }
            }

            let mut state = self.spool.state();
            if self.is_lost || self.position < state.detached_before {
                return Poll::Ready(Next::Lost);
            }
            let index = state.parts.partition_point(|(end, _)| *end <= self.position);
            if let Some((end, part)) = state.parts.get(index) {
                let unread = (end - self.position) as usize;
                let read = part.len() - unread;
                match part {
                    Part::Memory(chunk) => break chunk.slice(read..),
                    Part::Disk(block) => *loading = Some(Box::pin(Arc::clone(block).read(read, unread.min(max)))),
                }
                continue;
            }

            if let Some(trailers) = state.trailers.as_ref().filter(|_| !self.has_trailers) {
                self.has_trailers = true;
                return Poll::Ready(Next::Trailers(trailers.clone()));
            }
            return match state.progress {
                Progress::Complete => Poll::Ready(Next::End),
                Progress::Stopped => Poll::Ready(Next::Stopped),
                Progress::Filling => {
                    let _previous = state.waiting.insert(self.number, cx.waker().clone());
                    // Dropping the last waker of a task drops the task, and it may contain a reader of this spool.
                    drop(state);
                    Poll::Pending
                }
            };
        };

        data.truncate(max);
        self.skip_to(self.position + data.len() as u64);
        Poll::Ready(Next::Data(data))
    }

    /// Returns whether the spool has ended before the body.
    pub(crate) fn is_stopped(&self) -> bool {
        self.spool.is_stopped()
    }

    /// Returns whether the body is complete and everything was read.
    pub(crate) fn is_at_end(&self) -> bool {
        let state = self.spool.state();
        !self.is_detached(&state)
            && state.progress == Progress::Complete
            && self.position == state.length
            && !self.expects_trailers(&state)
    }

    /// Returns the size of the unread part, whether the spool has it or not.
    pub(crate) fn size_hint(&self) -> SizeHint {
        self.spool.state().size_after(self.position, self.has_trailers)
    }

    fn is_detached(&self, state: &State) -> bool {
        self.is_lost || self.position < state.detached_before
    }

    fn expects_trailers(&self, state: &State) -> bool {
        state.trailers.is_some() && !self.has_trailers
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.spool.release(|state| {
            if !self.is_detached(state) {
                state.remove_reader(self.position);
            }
            state.leader.take_if(|_| self.is_leader);
            state.waiting.remove(&self.number)
        });
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("position", &self.position).finish_non_exhaustive()
    }
}
