//! The temporary file of a replica, which holds the parts of bodies that do not fit into memory.
//!
//! All bodies share one file, in blocks of one size: a file per body could use up the descriptors that the server needs for its clients.
//! The file has no name, so it vanishes with its last block, or with the process.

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
    group::{Budget, Reservation},
    sync::lock,
};

/// The size of a block. Each client that reads from the disk has one in memory.
pub(super) const BLOCK: usize = 128 << 10;

/// The number of concurrent reads. Without a limit, each slow client would occupy a thread.
const READS: usize = 4;

/// The time after a failure for which the disk is not tried again.
const PAUSE: Duration = Duration::from_secs(1);

/// The time after a failure for which no body is admitted that needs the disk.
const DISTRUST: Duration = Duration::from_secs(60);

type Directory = Option<Arc<Path>>;

/// The temporary files of a replica: one for each configured directory.
#[derive(Debug)]
pub(super) struct Disk {
    used: Arc<Budget>,
    files: Arc<Mutex<HashMap<Directory, Weak<BlockFile>>>>,
    failed_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct BlockFile {
    /// `None` while it is dropped.
    file: Option<File>,
    offsets: Mutex<Offsets>,
    reads: Semaphore,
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
        Self { used, files: Arc::default(), failed_at: Mutex::default() }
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

    /// Writes blocks, each from pieces that fill it exactly.
    pub(super) async fn write(
        &self,
        directory: Directory,
        blocks: Vec<(Reservation, Vec<Bytes>)>,
    ) -> io::Result<Vec<Block>> {
        let files = Arc::clone(&self.files);
        let written = spawn_blocking(move || {
            let file = open(&files, directory)?;
            blocks.into_iter().map(|(reservation, pieces)| Block::write(&file, reservation, &pieces)).collect()
        });

        let written = written.await.unwrap_or_else(|error| Err(error.into()));
        if written.is_err() {
            *lock(&self.failed_at) = Some(Instant::now());
        }
        written
    }
}

/// Returns the file in a directory, and creates it if no block is in use.
fn open(files: &Mutex<HashMap<Directory, Weak<BlockFile>>>, directory: Directory) -> io::Result<Arc<BlockFile>> {
    let mut files = lock(files);
    if let Some(file) = files.get(&directory).and_then(Weak::upgrade) {
        return Ok(file);
    }

    let file = directory.as_ref().map_or_else(tempfile::tempfile, tempfile::tempfile_in)?;
    let file = Arc::new(BlockFile { file: Some(file), offsets: Mutex::default(), reads: Semaphore::new(READS) });
    files.insert(directory, Arc::downgrade(&file));
    Ok(file)
}

impl Block {
    fn write(file: &Arc<BlockFile>, reservation: Reservation, pieces: &[Bytes]) -> io::Result<Self> {
        let offset = {
            let mut offsets = lock(&file.offsets);
            offsets.free.pop().unwrap_or_else(|| {
                offsets.end += BLOCK as u64;
                offsets.end - BLOCK as u64
            })
        };
        let block = Self { file: Arc::clone(file), offset, _reservation: reservation };

        let mut at = offset;
        for piece in pieces {
            file.write_at(piece, at)?;
            at += piece.len() as u64;
        }
        Ok(block)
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
