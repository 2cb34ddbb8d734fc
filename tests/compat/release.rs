//! The commit in the file `release`, with its sources and its build.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    sync::OnceLock,
};

use support::example::without_package;

/// The root of the checkout.
pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");

pub fn commit() -> &'static str {
    include_str!("release").lines().last().expect("the file names a commit")
}

/// Returns the directory with the files of the release.
pub fn root() -> PathBuf {
    artifacts();
    Path::new(ROOT).join("target/compat").join(commit())
}

/// Returns one of those files.
pub fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path} of the release: {error}"))
}

/// Returns the path of the program in `replica/`, built with the release.
pub fn replica() -> PathBuf {
    artifacts();
    target().join("debug/examples/released-replica")
}

/// Extracts and builds the release, and returns Cargo's messages. Only the first call takes time.
pub fn artifacts() -> &'static str {
    static MESSAGES: OnceLock<Option<String>> = OnceLock::new();
    let messages = MESSAGES.get_or_init(|| build("build-release"));
    messages.as_deref().expect("the release cannot be built: `tests/compat/run build-release` prints the reason")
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
