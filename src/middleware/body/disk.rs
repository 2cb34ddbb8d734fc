//! The temporary files of a replica, which hold the parts of bodies that do not fit into memory.
//!
//! All bodies share a few files, in blocks of one size: a file per body could use up the descriptors that the server needs for its clients.
//! A file has no name, so it vanishes with its last block, or with the process.

use std::{
    collections::HashMap,
    fs::File,
    io,
    path::Path,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use bytes::Bytes;
use tokio::{runtime::Handle, sync::Semaphore, task::spawn_blocking, time::Instant};

use crate::{
    engine::{Budget, Reservation},
    sync::lock,
};

/// The size of a block. Each client that reads from the disk has one in memory.
pub(super) const BLOCK: usize = 128 << 10;

/// The most bytes in one file. One slow client keeps the file of its block, and no more of an earlier peak.
const FILE: u64 = 64 << 20;

/// The number of concurrent reads. Without a limit, each slow client would occupy a thread.
const READS: usize = 4;

/// The time after a failure for which the disk is not tried again.
const PAUSE: Duration = Duration::from_secs(1);

/// The time after a failure for which no body is admitted that needs the disk.
const DISTRUST: Duration = Duration::from_secs(60);

type Directory = Option<Arc<Path>>;

/// The temporary files of a replica.
#[derive(Debug)]
pub(super) struct Disk {
    used: Arc<Budget>,
    files: Arc<Files>,
    failed_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct Files {
    /// The oldest of each directory comes first.
    open: Mutex<HashMap<Directory, Vec<Weak<BlockFile>>>>,
    reads: Arc<Semaphore>,
}

#[derive(Debug)]
struct BlockFile {
    /// `None` while it is dropped.
    file: Option<File>,
    offsets: Mutex<Offsets>,
    reads: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Offsets {
    free: Vec<u64>,
    end: u64,
}

/// [`BLOCK`] bytes in the file. Dropping it frees them.
#[derive(Debug)]
pub(super) struct Block {
    file: Arc<BlockFile>,
    offset: u64,
    _reservation: Reservation,
}

impl Default for Disk {
    fn default() -> Self {
        let used = Budget::with_gauge("singleflight_spooled_bytes");
        let files = Arc::new(Files { open: Mutex::default(), reads: Arc::new(Semaphore::new(READS)) });
        Self { used, files, failed_at: Mutex::default() }
    }
}

#[expect(clippy::disallowed_methods, reason = "measures the time since a failure")]
impl Disk {
    pub(super) fn used(&self) -> usize {
        self.used.used()
    }

    /// Returns whether a write has failed recently.
    pub(super) fn is_failing(&self) -> bool {
        lock(&self.failed_at).is_some_and(|at| at.elapsed() < DISTRUST)
    }

    /// Returns the right to write one block, unless the disk is full or has just failed.
    pub(super) fn reserve(&self, limit: usize) -> Option<Reservation> {
        let is_paused = lock(&self.failed_at).is_some_and(|at| at.elapsed() < PAUSE);
        let mut reservation = self.used.reserve_nothing();
        (!is_paused && reservation.grow(BLOCK, limit)).then_some(reservation)
    }

    /// Finds out whether a directory can be written to.
    pub(super) async fn check(&self, directory: Directory) -> io::Result<()> {
        self.write(directory, vec![(self.used.reserve_nothing(), vec![Bytes::from_static(&[0])])]).await.map(drop)
    }

    /// Writes blocks, each from pieces that fill it exactly.
    pub(super) async fn write(
        &self,
        directory: Directory,
        blocks: Vec<(Reservation, Vec<Bytes>)>,
    ) -> io::Result<Vec<Block>> {
        let files = Arc::clone(&self.files);
        let written = spawn_blocking(move || {
            let write = |(reservation, pieces): (_, Vec<_>)| files.allocate(&directory, reservation)?.write(&pieces);
            blocks.into_iter().map(write).collect()
        });

        let written = written.await.unwrap_or_else(|error| Err(error.into()));
        if written.is_err() {
            *lock(&self.failed_at) = Some(Instant::now());
        }
        written
    }
}

impl Files {
    /// Returns a free block in the oldest file that has one, so that the newer files drain.
    fn allocate(&self, directory: &Directory, reservation: Reservation) -> io::Result<Block> {
        let mut open = lock(&self.open);
        let files = open.entry(directory.clone()).or_default();
        files.retain(|file| file.strong_count() > 0);
        for file in files.iter().filter_map(Weak::upgrade) {
            let offset = lock(&file.offsets).take();
            if let Some(offset) = offset {
                return Ok(Block { file, offset, _reservation: reservation });
            }
        }

        let file = directory.as_ref().map_or_else(tempfile::tempfile, tempfile::tempfile_in)?;
        let offsets = Mutex::new(Offsets { free: Vec::new(), end: BLOCK as u64 });
        let file = Arc::new(BlockFile { file: Some(file), offsets, reads: Arc::clone(&self.reads) });
        files.push(Arc::downgrade(&file));
        Ok(Block { file, offset: 0, _reservation: reservation })
    }
}

impl Offsets {
    fn take(&mut self) -> Option<u64> {
        self.free.pop().or_else(|| {
            (self.end < FILE).then(|| {
                self.end += BLOCK as u64;
                self.end - BLOCK as u64
            })
        })
    }
}

impl Block {
    fn write(self, pieces: &[Bytes]) -> io::Result<Self> {
        let mut at = self.offset;
        for piece in pieces {
            self.file.write_at(piece, at)?;
            at += piece.len() as u64;
        }
        Ok(self)
    }

    /// Returns `length` bytes after the first `skipped` ones.
    pub(super) async fn read(self: Arc<Self>, skipped: usize, length: usize) -> io::Result<Bytes> {
        let file = Arc::clone(&self.file);
        let _turn = file.reads.acquire().await;
        // Allocated here, because the allocator keeps freed memory apart for each thread.
        let mut bytes = vec![0; length];
        spawn_blocking(move || self.file.read_at(&mut bytes, self.offset + skipped as u64).map(|()| bytes.into()))
            .await?
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        lock(&self.file.offsets).free.push(self.offset);
    }
}

impl BlockFile {
    fn file(&self) -> &File {
        self.file.as_ref().expect("only `drop` takes it")
    }

    #[cfg(unix)]
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        std::os::unix::fs::FileExt::write_all_at(self.file(), bytes, offset)
    }

    #[cfg(unix)]
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        std::os::unix::fs::FileExt::read_exact_at(self.file(), bytes, offset)
    }

    #[cfg(not(unix))]
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.at(offset, |mut file| io::Write::write_all(&mut file, bytes))
    }

    #[cfg(not(unix))]
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.at(offset, |mut file| io::Read::read_exact(&mut file, bytes))
    }

    /// All users of the file share its position, so they take turns.
    #[cfg(not(unix))]
    fn at(&self, offset: u64, transfer: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        let _turn = lock(&self.offsets);
        io::Seek::seek(&mut self.file(), io::SeekFrom::Start(offset))?;
        transfer(self.file())
    }
}

impl Drop for BlockFile {
    fn drop(&mut self) {
        // Closing frees all its pages, which can block for a tenth of a second.
        let file = self.file.take();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(file));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if one block keeps all the space of an earlier peak.
    #[tokio::test]
    async fn last_block_keeps_only_its_own_file() {
        let disk = Disk::default();
        let blocks = (0..3 * FILE / BLOCK as u64).map(|_| (disk.reserve(usize::MAX).unwrap(), vec!["a".into()]));
        let mut blocks = disk.write(None, blocks.collect()).await.unwrap();
        let last = Arc::new(blocks.pop().unwrap());
        drop(blocks);

        let files: Vec<_> = lock(&disk.files.open)[&None].iter().filter_map(Weak::upgrade).collect();
        assert!(files.iter().map(|file| file.file().metadata().unwrap().len()).sum::<u64>() <= FILE);
        assert_eq!(last.read(0, 1).await.unwrap(), "a");
    }
}
