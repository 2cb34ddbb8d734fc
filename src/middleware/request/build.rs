//! The id of the running executable, which keeps the pages of different builds apart.

use std::{
    fs::File,
    io::{self, Read},
    sync::LazyLock,
};

use xxhash_rust::xxh3::Xxh3;

/// How much of the file is hashed. Its first bytes have the linker's build id. Not every linker writes one, so an optimized build also
/// covers its code and constants, which precede the debug information. Without optimization, hashing those would take seconds.
const HEAD: u64 = if cfg!(debug_assertions) { 256 << 10 } else { 32 << 20 };

/// The executable of this process.
pub(crate) static EXECUTABLE: LazyLock<Executable> = LazyLock::new(|| Executable::of(open()));

pub(crate) struct Executable {
    pub(crate) id: String,
    /// Why the file could not be read. The id is random then, so that this process shares no page.
    pub(crate) error: Option<io::Error>,
}

impl Executable {
    #[expect(clippy::disallowed_methods, reason = "no other process may have the same id")]
    fn of(file: io::Result<File>) -> Self {
        let hash = file.and_then(hash);
        Self { id: format!("{:016x}", hash.as_ref().map_or_else(|_| rand::random(), |hash| *hash)), error: hash.err() }
    }
}

fn open() -> io::Result<File> {
    // During a deploy, the path can already name the next build. Linux still has the running file.
    File::open(if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? })
}

fn hash(file: File) -> io::Result<u64> {
    let mut hasher = Xxh3::with_seed(file.metadata()?.len());
    io::copy(&mut io::BufReader::with_capacity(64 << 10, file.take(HEAD)), &mut hasher)?;
    Ok(hasher.digest())
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, Write};

    use super::*;

    fn id_of(head: &[u8], length: u64) -> String {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(head).unwrap();
        file.set_len(length).unwrap();
        file.rewind().unwrap();
        Executable::of(Ok(file)).id
    }

    #[test]
    fn id_depends_on_the_head_and_the_length() {
        let id = id_of(b"build 1", 2 * HEAD);
        assert_eq!(id, id_of(b"build 1", 2 * HEAD));
        assert_ne!(id, id_of(b"build 2", 2 * HEAD));
        assert_ne!(id, id_of(b"build 1", 2 * HEAD + 1));
    }

    #[test]
    fn unreadable_executables_have_different_ids() {
        let [one, other] = [(); 2].map(|()| Executable::of(Err(io::ErrorKind::PermissionDenied.into())));
        assert_ne!(one.id, other.id);
        assert_eq!(one.error.unwrap().kind(), io::ErrorKind::PermissionDenied);
    }
}
