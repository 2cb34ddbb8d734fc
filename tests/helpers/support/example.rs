//! Examples in separate processes.

use std::{
    env,
    ffi::OsStr,
    fs, io,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Child,
    time::timeout,
};

use crate::PATIENCE;

/// With this flag, a busy machine does not make an example run work without Redis.
pub const PATIENT: &str = "--redis-budget-ms=60000";

/// A running example. Dropping it kills its process.
pub struct Example {
    process: Child,
    /// The address and port on which it listens.
    pub place: String,
    /// The command that it suggests.
    pub hint: String,
}

impl Example {
    /// Starts an example on a free port, with these further arguments.
    pub async fn start(name: &str, args: &[&str]) -> Self {
        // Its errors contain the panics and failures that tests provoke.
        Self::start_with(name, args, Stdio::null()).await
    }

    /// Starts an example whose errors go to `errors`.
    pub async fn start_with(name: &str, args: &[&str], errors: Stdio) -> Self {
        Self::start_program(&build().join(format!("{name}{}", env::consts::EXE_SUFFIX)), args, errors).await
    }

    /// Starts an example with these environment variables.
    pub async fn start_in(name: &str, args: &[&str], environment: &[(&str, &str)]) -> Self {
        Self::start_logging(name, args, environment, Stdio::null()).await
    }

    /// Starts an example with these environment variables, and sends its errors to `errors`.
    pub async fn start_logging(name: &str, args: &[&str], environment: &[(&str, &str)], errors: Stdio) -> Self {
        Self::spawn(&build().join(format!("{name}{}", env::consts::EXE_SUFFIX)), args, environment, errors).await
    }

    /// Starts any program that takes `--listen`, and prints its address and a hint as the examples do.
    pub async fn start_program(program: &Path, args: &[&str], errors: Stdio) -> Self {
        Self::spawn(program, args, &[], errors).await
    }

    async fn spawn(program: &Path, args: &[&str], environment: &[(&str, &str)], errors: Stdio) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        let name = program.display();
        let mut process = tokio::process::Command::new(program)
            .args(["--listen", "127.0.0.1:0"])
            .args(args)
            // The name of the replica on the live page.
            .env("HOSTNAME", format!("web-{}", NEXT.fetch_add(1, Ordering::Relaxed)))
            .envs(environment.iter().copied())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(errors)
            .kill_on_drop(true)
            .spawn()
            .expect("the example was built");
        let mut lines = BufReader::new(process.stdout.take().expect("its output is piped")).lines();
        let line = lines.next_line().await.expect("its output is text").unwrap_or_default();
        let Some(place) = line.strip_prefix("listening on http://") else {
            panic!("{name} with the arguments {args:?} printed {line:?} instead of its address");
        };
        let line = lines.next_line().await.expect("its output is text").unwrap_or_default();
        let Some(hint) = line.strip_prefix("try: ") else {
            panic!("{name} printed {line:?} instead of a command to try");
        };
        Self { process, place: place.to_owned(), hint: hint.to_owned() }
    }

    /// Waits until it exits.
    pub async fn ended(&mut self) -> ExitStatus {
        self.process.wait().await.expect("a child process can be awaited")
    }

    /// Returns the number of its open files that have no name. Only Linux shows them.
    pub fn nameless_files(&self) -> usize {
        let files = fs::read_dir(format!("/proc/{}/fd", self.process.id().expect("the process runs")))
            .into_iter()
            .flatten()
            .flatten();
        files
            .filter_map(|file| fs::read_link(file.path()).ok())
            .filter(|name| name.to_string_lossy().ends_with("(deleted)"))
            .count()
    }

    pub fn signal(&self, signal: Signal) {
        let pid = self.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        kill_process(pid.expect("the process has exited"), signal).expect("the process can be signalled");
    }
}

/// Runs a test that starts examples, and fails if it hangs.
pub async fn within(test: impl Future<Output = ()>) {
    // Building can take minutes, which do not count.
    build();
    timeout(3 * PATIENCE, test).await.expect("the test hangs");
}

/// Builds the examples, and returns their directory. Building a test does not always build them. Only the first call takes
/// time.
pub fn build() -> &'static PathBuf {
    static EXAMPLES: OnceLock<PathBuf> = OnceLock::new();
    EXAMPLES.get_or_init(|| {
        // Cargo puts tests into `<target>/<profile>/build/<package>/<hash>/out`.
        let test = env::current_exe().expect("the path of the test is known");
        let profile = test.ancestors().nth(5).expect("the test is in the directory of its profile");
        let workspace =
            Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).expect("this is `tests/helpers/support`");

        let mut build = without_package(env!("CARGO"));
        build.args(["build", "--quiet", "--all-features", "--examples"]);
        // Other packages enable further features of the dependencies, so Cargo would build the crate and most of those again.
        build.args(
            ["tower-singleflight", "pages", "quickstart", "compat-replica", "builds"]
                .map(|name| format!("--package={name}")),
        );
        build.arg("--manifest-path").arg(workspace.join("Cargo.toml"));
        build.arg("--target-dir").arg(profile.with_file_name(""));
        if profile.file_name() == Some(OsStr::new("release")) {
            build.arg("--release");
        }
        let built: io::Result<ExitStatus> = build.status();
        let built = built.expect("cargo can be started");
        assert!(built.success(), "the examples cannot be built: run `cargo build --all-features --examples`");
        profile.join("examples")
    })
}

/// Returns a command for a program that builds with Cargo. Cargo describes a package to its tests in variables. Build scripts would
/// take that for a change, and run again.
pub fn without_package(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("CARGO_PKG_")) {
        command.env_remove(name);
    }
    command.env_remove("CARGO_MANIFEST_DIR");
    command
}
