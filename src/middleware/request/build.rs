//! The id of the running executable, which keeps the pages of different builds apart.

use std::{
    env,
    fs::{self, File},
    io::{self, BufRead, BufReader, Read},
    path::PathBuf,
    sync::LazyLock,
};

use memchr::memmem;
use xxhash_rust::xxh3::Xxh3;

/// How much of a file is hashed if its linker has already hashed all of it. Without optimization, more would delay the start. With it,
/// this also covers constants that were patched after linking.
const HEAD: u64 = if cfg!(debug_assertions) { 256 << 10 } else { 32 << 20 };

/// The type and the name of the ELF note with that hash, on a little-endian machine. Mach-O and PE always have such an id.
const BUILD_ID_NOTE: &[u8] = b"\x03\0\0\0GNU\0";

/// During a deploy, the path of the executable can already name the next build. Linux still has the running file.
const RUNNING: &str = "/proc/self/exe";

/// The executable of this process.
pub(crate) static EXECUTABLE: LazyLock<Executable> = LazyLock::new(|| Executable::of(paths()));

pub(crate) struct Executable {
    pub(crate) id: String,
    /// Why the file could not be read. The id is random then, so that this process shares no page.
    pub(crate) error: Option<io::Error>,
}

impl Executable {
    #[expect(clippy::disallowed_methods, reason = "no other process may have the same id")]
    fn of(paths: io::Result<Vec<PathBuf>>) -> Self {
        let hash = paths.and_then(|paths| paths.iter().try_fold(0, |seed, path| hash(File::open(path)?, seed)));
        Self { id: format!("{:016x}", hash.as_ref().map_or_else(|_| rand::random(), |hash| *hash)), error: hash.err() }
    }
}

/// Returns the files with the code of the program.
fn paths() -> io::Result<Vec<PathBuf>> {
    if !cfg!(target_os = "linux") {
        return Ok(vec![env::current_exe()?]);
    }
    // The process may be an interpreter or the loader `ld.so`, which stays the same in a deploy.
    let executable = fs::read_link(RUNNING)?;
    let maps = fs::read("/proc/self/maps")?;
    let own = mapped_file(&String::from_utf8_lossy(&maps), (paths as *const ()).addr());
    Ok([RUNNING.into()].into_iter().chain(own.filter(|own| *own != executable)).collect())
}

/// Returns the file that is mapped at an address. Each line of `maps` begins with `START-END`, and can end with a path.
fn mapped_file(maps: &str, address: usize) -> Option<PathBuf> {
    maps.lines().find_map(|line| {
        let mut bounds = line.split(['-', ' ']).map(|bound| usize::from_str_radix(bound, 16).ok());
        let range = bounds.next()??..bounds.next()??;
        Some(line[line.find('/').filter(|_| range.contains(&address))?..].into())
    })
}

fn hash(file: File, seed: u64) -> io::Result<u64> {
    let mut hasher = Xxh3::with_seed(seed ^ file.metadata()?.len());
    let mut file = BufReader::with_capacity(64 << 10, file);
    let start = file.fill_buf()?;
    let has_id = !start.starts_with(b"\x7fELF") || memmem::find(start, BUILD_ID_NOTE).is_some();

    io::copy(&mut file.take(if has_id { HEAD } else { u64::MAX }), &mut hasher)?;
    Ok(hasher.digest())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the id of a file that begins with `head`, and has `tail` beyond [`HEAD`].
    fn id_of(head: &[u8], tail: &[u8]) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, [b"\x7fELF", head, &vec![0; HEAD as usize], tail].concat()).unwrap();
        Executable::of(Ok(vec![file.path().into()])).id
    }

    #[test]
    fn file_with_the_id_of_a_linker_is_known_by_its_head_and_its_length() {
        let [one, other] = [b"1", b"2"].map(|id| [BUILD_ID_NOTE, id].concat());
        assert_eq!(id_of(&one, b"a.js"), id_of(&one, b"b.js"));
        assert_ne!(id_of(&one, b"a.js"), id_of(&other, b"a.js"));
        assert_ne!(id_of(&one, b"a.js"), id_of(&one, b"ab.js"));
    }

    #[test]
    fn any_other_file_is_hashed_whole() {
        assert_eq!(id_of(b"", b"a.js"), id_of(b"", b"a.js"));
        assert_ne!(id_of(b"", b"a.js"), id_of(b"", b"b.js"));
    }

    #[test]
    fn unreadable_executables_have_different_ids() {
        let directory = tempfile::tempdir().unwrap();
        let [one, other] = [(); 2].map(|()| Executable::of(Ok(vec![directory.path().join("missing")])));
        assert_ne!(one.id, other.id);
        assert_eq!(one.error.unwrap().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn program_is_found_behind_its_loader() {
        let maps = "1000-2000 r-xp 00000000 fe:00 11    /usr/lib/ld-linux.so.2\n\
                    2000-3000 r-xp 00001000 fe:00 12    /srv/my shop/app\n\
                    3000-4000 rw-p 00000000 00:00 0     [heap]\n";
        assert_eq!([0x2000, 0x3000].map(|address| mapped_file(maps, address)), [Some("/srv/my shop/app".into()), None]);
        assert_eq!(paths().unwrap().len(), 1, "this test is its own executable");
    }
}
