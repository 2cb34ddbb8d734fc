//! The memory and the disk space that the bodies of one replica share.

use std::{path::Path, sync::Arc};

use super::disk::Disk;
use crate::{
    engine::{Budget, Reservation},
    middleware::limits::Limits,
    monitor::{StreamEvent, stream},
};

/// The bytes of a body that stay in memory while the disk has room.
pub(super) const WINDOW: usize = 8 << 20;

/// The budgets of all layers over one backend.
#[derive(Debug)]
pub(crate) struct Storage {
    /// The bytes of incomplete bodies that are recorded for the cache.
    pub(crate) recorded: Arc<Budget>,
    /// The bytes that spools keep in memory after that, for slower or later clients.
    pub(super) memory: Arc<Budget>,
    pub(super) disk: Disk,
    /// The bytes of the disk that declared lengths have reserved, and not used yet.
    promised: Arc<Budget>,
}

impl Default for Storage {
    fn default() -> Self {
        let recorded = Budget::with_gauge("singleflight_buffered_bytes");
        Self { recorded, memory: Arc::default(), disk: Disk::default(), promised: Arc::default() }
    }
}

/// The storage, with the limits of one layer.
#[derive(Clone, Debug)]
pub(crate) struct Space {
    pub(super) storage: Arc<Storage>,
    pub(super) max_memory: usize,
    pub(super) max_disk: usize,
    pub(super) directory: Option<Arc<Path>>,
}

impl Space {
    pub(crate) fn new(storage: &Arc<Storage>, limits: &Limits) -> Self {
        Self {
            storage: Arc::clone(storage),
            max_memory: limits.max_buffered,
            max_disk: limits.max_spooled,
            directory: limits.spool_dir.clone(),
        }
    }

    /// Returns the most memory for one body that cannot use the disk.
    pub(super) fn memory_without_disk(&self) -> usize {
        self.max_memory / 8
    }

    /// Reserves room in which a body of this length fits, even if one of its clients reads nothing.
    pub(crate) async fn reserve(self, length: u64) -> Option<Room> {
        let bytes = usize::try_from(length).ok()?;
        let Storage { memory, disk, promised, .. } = &*self.storage;
        let take = |budget: &Arc<Budget>, limit, is_on_disk| {
            let mut reservation = budget.reserve_nothing();
            reservation.grow(bytes, limit).then_some(Room { length, reservation, is_on_disk })
        };
        let in_memory = || take(memory, self.max_memory, false).filter(|_| bytes <= self.memory_without_disk());

        // A body within the window never needs the disk.
        if bytes <= WINDOW
            && let Some(room) = in_memory()
        {
            return Some(room);
        }
        if !disk.is_failing()
            && let Some(room) = take(promised, self.max_disk.saturating_sub(disk.used()), true)
        {
            match disk.check(self.directory.clone()).await {
                Ok(()) => return Some(room),
                Err(error) => stream(StreamEvent::DiskFailed(&error)),
            }
        }
        in_memory()
    }

    /// Returns how far a body with this room may fill the disk, so that the rooms of the others remain.
    pub(super) fn disk_limit(&self, own: Option<&Room>) -> usize {
        let own = own.filter(|room| room.is_on_disk).map_or(0, |room| room.reservation.amount());
        self.max_disk.saturating_sub(self.storage.promised.used().saturating_sub(own))
    }
}

/// Memory or disk space that is reserved for the rest of a body.
#[derive(Debug)]
pub(crate) struct Room {
    /// The length of the whole body.
    length: u64,
    reservation: Reservation,
    is_on_disk: bool,
}

impl Room {
    /// Returns what was reserved for bytes that have their place by now: the disk for those that have left the memory, and memory for
    /// those that were received.
    pub(super) fn use_up(&mut self, left_memory: u64, received: u64) {
        let placed = if self.is_on_disk { left_memory } else { received };
        self.reservation.shrink(self.length.saturating_sub(placed) as usize);
    }
}
