//! When the source of a spool may deliver more.
//!
//! The fastest reader sets the pace. What the others still need takes the first of these that has room:
//!
//! 1. A window in memory.
//! 2. The disk.
//! 3. More memory.
//! 4. Nothing: the source waits for the slowest readers, and gives up those below a minimum rate. If that is the leader's client, it
//!    gives up all others instead.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::{
    super::{
        disk::BLOCK,
        storage::{Space, WINDOW},
    },
    Part, Spool, State,
    reader::Reader,
};
use crate::{
    engine::Reservation,
    monitor::{StreamEvent, stream},
};

/// The bytes that each body may keep in memory, however much all bodies together keep.
pub(super) const FREE: usize = BLOCK;

/// The most blocks that are written in one step.
const BATCH: usize = 16;

/// A body with a single client is kept for later ones up to this length. Most downloads never have a second one.
const MAX_UNFOLLOWED: u64 = 64 << 20;

/// A reader that holds up the others must read [`MIN_STEP`] bytes within this time. It is long, because the buffers of a socket make even a
/// steady client read in bursts of several megabytes.
pub(super) const MAX_STALL: Duration = Duration::from_secs(20);

const MIN_STEP: u64 = 1 << 20;

/// The time before that, in which clients that do not read fill the buffers of their sockets.
pub(super) const SETTLE: Duration = Duration::from_secs(1);

impl Spool {
    /// Waits until a reader wants more, and there is room for it.
    pub(crate) async fn demand(&self, space: &Space) {
        loop {
            let has_caught_up = {
                let mut state = self.state();
                if state.length < state.wanted && state.pay(space, WINDOW.min(space.memory_without_disk())) {
                    return;
                }
                state.positions.contains_key(&state.length)
            };
            if !has_caught_up {
                self.advanced.notified().await;
                continue;
            }

            if self.spill(space).await {
                continue;
            }
            if self.state().pay(space, space.memory_without_disk()) {
                return;
            }
            self.wait_for_slowest().await;
        }
    }

    /// Moves the oldest bytes in memory to the disk. Returns `false` if that is not possible.
    async fn spill(&self, space: &Space) -> bool {
        let disk = &space.storage.disk;
        let (start, blocks) = {
            let mut state = self.state();
            // Half of the disk is reserved for clients that are reading, as opposed to those that may still come.
            let is_unfollowed = state.readers == 1 && state.length > MAX_UNFOLLOWED;
            if is_unfollowed || disk.used() > space.max_disk / 2 {
                state.is_crowded = true;
                self.closing.notify_one();
            }
            let limit = space.disk_limit(state.room.as_ref());
            let reservations = (0..BATCH.min(state.kept() / BLOCK)).map_while(|_| disk.reserve(limit));
            (state.start_of(state.on_disk), state.oldest_blocks(reservations))
        };
        if blocks.is_empty() {
            return false;
        }

        match disk.write(space.directory.clone(), blocks).await {
            Ok(blocks) => self.state().replace(start, blocks.into_iter().map(|block| Part::Disk(Arc::new(block)))),
            Err(error) => {
                stream(StreamEvent::DiskFailed(&error));
                return false;
            }
        }
        true
    }

    /// Waits until the oldest bytes are no longer needed.
    async fn wait_for_slowest(&self) {
        stream(StreamEvent::NoRoom);
        let target = {
            let mut state = self.state();
            state.is_crowded = true;
            state.is_held_up = true;
            self.closing.notify_one();
            // A hold counts as a reader at the start. It can be in the answer to a request that is no longer polled.
            if state.is_held() { 1 } else { state.length.min(state.slowest() + MIN_STEP) }
        };

        let is_needed = |state: &State| state.is_held() || state.slowest() < target;
        let caught_up = async {
            while is_needed(&self.state()) {
                self.advanced.notified().await;
            }
        };
        let unexcused = async {
            loop {
                sleep(SETTLE).await;
                let positions = self.state().positions.clone();
                if timeout(MAX_STALL, self.excused.notified()).await.is_err() {
                    break positions;
                }
            }
        };
        tokio::select! {
            biased;
            () = caught_up => {}
            before = unexcused => {
                if self.state().leader.is_some_and(|position| position < target) {
                    stream(StreamEvent::SlowLeader);
                    self.release(|state| state.is_leaders_alone = true);
                } else {
                    stream(StreamEvent::Detached);
                    self.release(|state| state.detach(target, &before));
                }
            }
        }
        self.state().is_held_up = false;
    }

    /// Returns whether the source waits for the holds or the slowest readers.
    pub(crate) fn is_out_of_room(&self) -> bool {
        self.state().is_held_up
    }

    pub(crate) fn set_held_up_elsewhere(&self) {
        self.publish(|state| state.is_held_up_elsewhere = true);
    }

    /// Returns whether a reader has read everything.
    pub(crate) fn has_waiting_reader(&self) -> bool {
        let state = self.state();
        state.positions.contains_key(&state.length)
    }
}

impl Reader {
    /// Gives the slowest readers more time. This one stands for another replica that waits for its own slowest client, and gives that one
    /// up if it must. Its other clients are not to blame.
    pub(crate) fn excuse(&self) {
        self.spool.excused.notify_waiters();
    }

    /// Returns whether another execution could deliver the body sooner. If so, the window of this one is closing.
    pub(crate) fn is_held_up(&self) -> bool {
        let state = self.spool.state();
        state.is_held_up || state.is_stalled
    }

    /// Returns whether the replica that produces the body has reported that it [is held up](Self::is_held_up).
    pub(crate) fn is_held_up_elsewhere(&self) -> bool {
        self.spool.state().is_held_up_elsewhere
    }

    /// Lets no further readers begin, so that a request finds another execution.
    pub(crate) fn close_spool(&self) {
        self.spool.state().is_crowded = true;
        self.spool.closing.notify_one();
    }
}

impl State {
    /// Pays for the bytes in memory. Returns `false` if they exceed `limit`, or the budget of all bodies.
    fn pay(&mut self, space: &Space, limit: usize) -> bool {
        let (kept, first_in_memory) = (self.kept(), self.start_of(self.on_disk));
        if let Some(room) = &mut self.room {
            room.use_up(first_in_memory, self.length);
        }
        let reservation = self.memory.get_or_insert_with(|| space.storage.memory.reserve_nothing());
        let is_paid = kept <= limit && reservation.resize(kept, space.max_memory);
        is_paid || kept <= FREE
    }

    /// Gives up the holds and the readers before `target`. So that each stalled reader does not cost the others another wait, it also gives
    /// up the next ones that are still where they were `before`, up to the leader's client.
    fn detach(&mut self, target: u64, before: &BTreeMap<u64, usize>) {
        let is_stalled =
            |position: &u64| *position < target || *position < self.length && before.contains_key(position);
        let is_kept = |position: &u64| !is_stalled(position) || self.leader == Some(*position);
        let first_kept = self.positions.keys().copied().find(is_kept).unwrap_or(self.length);

        self.ignores_holds = true;
        self.detached_before = first_kept;
        self.positions = self.positions.split_off(&first_kept);
    }

    /// Cuts the oldest bytes in memory into one block for each reservation.
    fn oldest_blocks(&self, reservations: impl Iterator<Item = Reservation>) -> Vec<(Reservation, Vec<Bytes>)> {
        let mut chunks = self.chunks().cloned();
        let mut rest = Bytes::new();
        let mut block = || {
            let mut pieces = Vec::new();
            let mut missing = BLOCK;
            while missing > 0 {
                if rest.is_empty() {
                    rest = chunks.next().expect("there are no more reservations than whole blocks");
                }
                let piece = rest.split_to(missing.min(rest.len()));
                missing -= piece.len();
                pieces.push(piece);
            }
            pieces
        };
        reservations.map(|reservation| (reservation, block())).collect()
    }

    /// Replaces the bytes from `start` on with their blocks. Some of them may have been trimmed while they were written.
    fn replace(&mut self, start: u64, blocks: impl Iterator<Item = Part>) {
        let mut end = start;
        for block in blocks {
            end += BLOCK as u64;
            if end <= self.start_of(self.on_disk) {
                continue;
            }

            let covered = self.parts.partition_point(|(part_end, _)| *part_end <= end);
            self.parts.drain(self.on_disk..covered);
            if let Some((part_end, Part::Memory(chunk))) = self.parts.get_mut(self.on_disk) {
                *chunk = chunk.slice(chunk.len() - (*part_end - end) as usize..);
            }
            self.parts.insert(self.on_disk, (end, block));
            self.on_disk += 1;
        }
        self.trim();
    }
}
