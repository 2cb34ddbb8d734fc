//! The releases in the file `releases`, with their sources and their builds.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    process::Stdio,
    sync::OnceLock,
};

use support::{example::without_package, matrix::is_whole_matrix};

/// The root of the checkout.
pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A released commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release(&'static str);

impl Release {
    /// Returns all releases, oldest first.
    pub fn all() -> impl Iterator<Item = Self> {
        include_str!("releases").lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(Self)
    }

    /// Returns the release with this commit, and all later ones.
    pub fn since(commit: &str) -> impl Iterator<Item = Self> {
        Self::all().filter(move |release| release.includes(commit))
    }

    /// Returns the releases before the one with this commit.
    pub fn before(commit: &str) -> impl Iterator<Item = Self> {
        Self::all().filter(move |release| !release.includes(commit))
    }

    /// Returns whether this is the release with this commit, or a later one.
    pub fn includes(self, commit: &str) -> bool {
        let position = |commit| Self::all().position(|release| release.0 == commit).expect("the commit is a release");
        position(self.0) >= position(commit)
    }

    /// Returns the directory with its files.
    pub fn root(self) -> PathBuf {
        artifacts();
        Path::new(ROOT).join("target/compat").join(self.0)
    }

    /// Returns one of its files.
    pub fn read(self, path: &str) -> String {
        fs::read_to_string(self.root().join(path)).unwrap_or_else(|error| panic!("{path} of {self}: {error}"))
    }

    /// Returns the path of the program in `replica/`, built with this release.
    pub fn replica(self) -> PathBuf {
        artifacts();
        target().join(format!("debug/examples/compat-replica-{self}"))
    }

    /// Returns the path of its file in `fixtures/` with this extension.
    pub fn fixture(self, extension: &str) -> PathBuf {
        Path::new(ROOT).join(format!("tests/compat/fixtures/{self}.{extension}"))
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// Narrows the releases of a costly check. For the whole matrix, both methods keep all of them.
pub trait Releases: Iterator<Item = Release> + Sized {
    /// Keeps the oldest release, whose formats differ most from the checkout's, and the newest, from which most users upgrade.
    fn oldest_and_newest(mut self) -> impl Iterator<Item = Release> {
        self.next().into_iter().chain(self.newest())
    }

    /// Keeps the newest release, for a check that each release has passed against the one before it.
    fn newest(self) -> impl Iterator<Item = Release> {
        if is_whole_matrix() { Vec::from_iter(self) } else { Vec::from_iter(self.last()) }.into_iter()
    }
}

impl<I: Iterator<Item = Release>> Releases for I {}

/// Extracts and builds the releases, and returns Cargo's messages. Only the first call takes time.
pub fn artifacts() -> &'static str {
    static MESSAGES: OnceLock<Option<String>> = OnceLock::new();
    let messages = MESSAGES.get_or_init(|| build("build-release"));
    messages.as_deref().expect("the releases cannot be built: `tests/compat/run build-release` prints the reason")
}

/// Runs a build of `tests/compat/run`, and returns Cargo's messages as lines of JSON if it succeeds.
pub fn build(subcommand: &str) -> Option<String> {
    let mut build = without_package(Path::new(ROOT).join("tests/compat/run"));
    build.args([subcommand, "--quiet", "--message-format=json-render-diagnostics"]).env("CARGO_TARGET_DIR", target());

    let output = build.stderr(Stdio::inherit()).output().expect("bash is installed");
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn target() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("it is inside the target directory")
}
