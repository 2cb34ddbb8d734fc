//! A body that one source fills, and that any number of readers read at their own pace.
//!
//! The spool keeps the bytes from its slowest reader on, or from the start while there is a [`Hold`]. The newest ones are in memory, and
//! older ones on disk.

mod demand;
pub(crate) mod reader;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests measure on a paused clock")]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    mem,
    sync::{Arc, Mutex, MutexGuard},
    task::Waker,
    time::Duration,
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::SizeHint;
use tokio::sync::Notify;

use super::{
    disk::{BLOCK, Block},
    frames::at_least,
    storage::Room,
};
use crate::{
    engine::Reservation,
    monitor::{StreamEvent, stream},
    sync::lock,
};

/// A body has stalled if it is asked for more, and delivers nothing for this time.
pub(super) const MAX_IDLE: Duration = Duration::from_secs(3);

/// With this many parts, small chunks are merged. A part takes more memory than a token of a model, and may pin a larger buffer.
const MANY_PARTS: usize = 256;

/// The size up to which chunks are merged.
const MERGED: usize = 4 << 10;

/// The data and the trailers of a complete body.
pub(crate) type CompleteBody = (Bytes, Option<HeaderMap>);

/// The part of a body that its readers still need.
#[derive(Debug)]
pub(crate) struct Spool {
    state: Mutex<State>,
    /// Tells the source that a reader has advanced, or that something has let go of the spool.
    advanced: Notify,
    /// Tells the source that something has let go of the spool.
    released: Notify,
    /// Tells the source that its slowest reader has a reason.
    excused: Notify,
    /// Asks the owner of the holds to drop them.
    closing: Notify,
    /// Tells the owner of the holds that the source has stalled.
    stalled: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Each part, after the position of its end.
    parts: VecDeque<(u64, Part)>,
    /// The number of parts on disk. They come first.
    on_disk: usize,
    /// The number of bytes so far.
    length: u64,
    trailers: Option<HeaderMap>,
    /// The size of the part that the source has not delivered yet.
    remaining: SizeHint,
    progress: Progress,
    /// The number of readers at each position.
    positions: BTreeMap<u64, usize>,
    /// The position of the leader's client, which is one of them.
    leader: Option<u64>,
    /// Readers before this position were given up.
    detached_before: u64,
    /// The source should deliver up to this position.
    wanted: u64,
    holds: usize,
    /// The holds were not dropped when there was no room, and no longer count.
    ignores_holds: bool,
    /// Its start has once taken too much room, or a reader should move to another execution.
    is_crowded: bool,
    /// The source waits for the slowest readers, because there is no room.
    is_held_up: bool,
    /// The source is another replica, and is slower than the handler there.
    is_held_up_elsewhere: bool,
    /// The leader's client has held up the others for too long, and continues without them.
    is_leaders_alone: bool,
    /// The source has been asked for more for too long.
    is_stalled: bool,
    /// It is a page or a download, whose next stall is a fault.
    reports_stall: bool,
    /// The number of readers so far.
    readers: u64,
    /// The readers that wait for more, by their numbers.
    waiting: BTreeMap<u64, Waker>,
    /// Pays for the parts in memory.
    memory: Option<Reservation>,
    /// Reserved for the rest of a declared length.
    room: Option<Room>,
}

#[derive(Debug)]
enum Part {
    Memory(Bytes),
    Disk(Arc<Block>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Progress {
    #[default]
    Filling,
    /// The body has ended.
    Complete,
    /// The spool has ended before the body.
    Stopped,
}

/// Keeps the start of a spool, so that further readers can begin.
#[derive(Debug)]
pub(crate) struct Hold(Arc<Spool>);

impl Hold {
    /// Returns a new spool for a body of this size.
    pub(crate) fn new(size: SizeHint) -> Self {
        let state = Mutex::new(State { remaining: size, holds: 1, ..State::default() });
        Self(Arc::new(Spool {
            state,
            advanced: Notify::new(),
            released: Notify::new(),
            excused: Notify::new(),
            closing: Notify::new(),
            stalled: Notify::new(),
        }))
    }

    pub(crate) fn spool(&self) -> &Arc<Spool> {
        &self.0
    }

    /// Returns the size of the whole body.
    pub(crate) fn size_hint(&self) -> SizeHint {
        self.0.state().size_after(0, false)
    }

    /// Returns the whole body after its end, which must be in memory. Readers share its bytes. A single chunk is not copied.
    pub(super) fn join(&self) -> CompleteBody {
        let state = self.0.state();
        let mut chunks: Vec<_> = state.chunks().cloned().collect();
        let trailers = state.trailers.clone();
        drop(state);
        if chunks.len() <= 1 {
            return (chunks.pop().unwrap_or_default(), trailers);
        }

        // Without the lock, because this may take long.
        let data = Bytes::from(chunks.concat());
        self.0.state().parts = [(data.len() as u64, Part::Memory(data.clone()))].into();
        (data, trailers)
    }
}

impl Clone for Hold {
    fn clone(&self) -> Self {
        self.0.state().holds += 1;
        Self(Arc::clone(&self.0))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.release(|state| state.holds -= 1);
    }
}

impl Spool {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(crate) fn set_room(&self, room: Room) {
        self.state().room = Some(room);
    }

    /// Adds a chunk that is not empty. `remaining` is the size of the part after it.
    pub(crate) fn push(&self, chunk: Bytes, remaining: SizeHint) {
        self.publish(|state| {
            state.length += chunk.len() as u64;
            state.remaining = remaining;
            state.is_stalled = false;

            let has_many = state.parts.len() >= MANY_PARTS;
            match state.parts.back_mut() {
                Some((end, Part::Memory(last))) if has_many && last.len() + chunk.len() <= MERGED => {
                    *last = [&last[..], &chunk].concat().into();
                    *end = state.length;
                }
                _ => state.parts.push_back((state.length, Part::Memory(chunk))),
            }
        });
    }

    pub(crate) fn push_trailers(&self, trailers: HeaderMap) {
        self.publish(|state| state.trailers = Some(trailers));
    }

    /// Ends the spool with the body.
    pub(crate) fn complete(&self) {
        self.end(Progress::Complete, SizeHint::with_exact(0));
    }

    /// Ends the spool before the body, unless it has ended. `remaining` is the size of the part that it lacks.
    pub(crate) fn stop(&self, remaining: SizeHint) {
        self.end(Progress::Stopped, remaining);
    }

    fn end(&self, progress: Progress, remaining: SizeHint) {
        self.publish(|state| {
            if state.progress == Progress::Filling {
                state.progress = progress;
                state.remaining = remaining;
                state.is_stalled = false;
                state.room = None;
            }
        });
        self.closing.notify_one();
    }

    /// Returns whether the spool has ended before the body.
    pub(crate) fn is_stopped(&self) -> bool {
        self.state().progress == Progress::Stopped
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.state().progress == Progress::Complete
    }

    /// Returns whether nobody but the leader's client reads the spool, or can begin to.
    pub(super) fn is_unshared(&self) -> bool {
        let state = self.state();
        let readers: usize = state.positions.values().take(2).sum();
        state.is_leaders_alone || !state.is_held() && readers <= usize::from(state.leader.is_some())
    }

    /// Returns whether the leader's client still reads.
    pub(super) fn has_leader(&self) -> bool {
        self.state().leader.is_some()
    }

    /// Waits until no further readers should begin: the body has ended, nobody reads it, or its start takes too much room.
    pub(crate) async fn until_closing(&self) {
        while self.state().progress == Progress::Filling {
            self.closing.notified().await;
            // The leader's client may have left just before a follower began to read.
            let state = self.state();
            if state.is_crowded || state.positions.is_empty() {
                return;
            }
        }
    }

    /// Notes that the source is silent, until its next chunk.
    pub(super) fn stall(&self) {
        let mut state = self.state();
        state.is_stalled = true;
        let is_reported = state.readers > 1 && mem::take(&mut state.reports_stall);
        drop(state);

        if is_reported {
            stream(StreamEvent::Stalled);
        }
        self.stalled.notify_one();
    }

    /// Reports a stall that concerns several readers, even if their flight has ended by then.
    pub(crate) fn report_stall(&self) {
        self.state().reports_stall = true;
    }

    /// Waits until the source has stalled.
    pub(crate) async fn until_stalled(&self) {
        while !self.state().is_stalled {
            self.stalled.notified().await;
        }
    }

    /// Returns whether only a lack of readers has closed it.
    pub(crate) fn can_reopen(&self) -> bool {
        let state = self.state();
        state.progress == Progress::Filling && !state.is_crowded
    }

    pub(crate) fn has_reader(&self) -> bool {
        !self.state().positions.is_empty()
    }

    /// Waits until the spool [is unshared](Self::is_unshared). Only its source may call this.
    pub(crate) async fn until_unshared(&self) {
        while !self.is_unshared() {
            if self.state().positions.is_empty() {
                self.closing.notify_one();
            }
            self.released.notified().await;
        }
    }

    /// Changes what readers can read, and wakes them.
    fn publish(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        let waiting = mem::take(&mut state.waiting);
        // Dropping the last waker of a task drops the task, and it may contain a reader of this spool.
        drop(state);
        waiting.into_values().for_each(Waker::wake);
    }

    /// Removes a hold or readers, and the parts that only they needed. The result is dropped without the lock.
    fn release<T>(&self, remove: impl FnOnce(&mut State) -> T) {
        let mut state = self.state();
        let _removed = remove(&mut state);
        state.trim();
        drop(state);

        self.advanced.notify_one();
        self.released.notify_one();
    }
}

impl State {
    /// Returns the parts in memory.
    fn chunks(&self) -> impl Iterator<Item = &Bytes> {
        self.parts.range(self.on_disk..).filter_map(|(_, part)| match part {
            Part::Memory(chunk) => Some(chunk),
            Part::Disk(_) => None,
        })
    }

    /// Returns the position at which the part with this index begins.
    fn start_of(&self, index: usize) -> u64 {
        self.parts.get(index).map_or(self.length, |(end, part)| end - part.len() as u64)
    }

    /// Returns the bytes in memory but for the newest chunk. It can have any size, and no reader is to blame for that.
    fn kept(&self) -> usize {
        let newest = self.start_of(self.parts.len().saturating_sub(1));
        newest.saturating_sub(self.start_of(self.on_disk)) as usize
    }

    /// Returns the size of the body after a position, whether the spool has it or not.
    fn size_after(&self, position: u64, has_trailers: bool) -> SizeHint {
        let unread = self.length - position;
        let mut hint = at_least(self.remaining.lower().saturating_add(unread));
        // A server declares an exact length, and HTTP/1 has trailers only after a body without one.
        if (self.trailers.is_none() || has_trailers)
            && let Some(upper) = self.remaining.upper()
        {
            hint.set_upper(upper.saturating_add(unread));
        }
        hint
    }

    fn is_held(&self) -> bool {
        self.holds > 0 && !self.ignores_holds
    }

    fn slowest(&self) -> u64 {
        self.positions.first_key_value().map_or(self.length, |(position, _)| *position)
    }

    fn add_reader(&mut self, position: u64) {
        *self.positions.entry(position).or_default() += 1;
    }

    fn remove_reader(&mut self, position: u64) {
        if let Entry::Occupied(mut readers) = self.positions.entry(position) {
            *readers.get_mut() -= 1;
            if *readers.get() == 0 {
                readers.remove();
            }
        }
    }

    /// Drops the parts that nobody will read.
    fn trim(&mut self) {
        if self.is_held() {
            return;
        }
        let slowest = self.slowest();
        let read = self.parts.partition_point(|(end, _)| *end <= slowest);
        self.parts.drain(..read);
        self.on_disk = self.on_disk.saturating_sub(read);

        let kept = self.kept();
        self.memory.iter_mut().for_each(|reservation| reservation.shrink(kept));
    }
}

impl Part {
    fn len(&self) -> usize {
        match self {
            Self::Memory(chunk) => chunk.len(),
            Self::Disk(_) => BLOCK,
        }
    }
}
