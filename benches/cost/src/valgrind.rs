//! Programs whose instructions valgrind counts, on all threads and without those of the kernel.

use std::{
    env,
    ffi::OsStr,
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{self, Child, ChildStdout, Command, Stdio},
};

/// Returns the path of a file beside this program.
pub fn built(name: &str) -> PathBuf {
    env::current_exe().expect("the path of this program is known").with_file_name(name)
}

/// What is counted of a program.
#[derive(Clone, Copy)]
pub enum Counts<'a> {
    Total,
    /// Each call of `function` ends a section, whose profile is written to `profiles`, with its number as the extension.
    Sections {
        function: &'a str,
        profiles: &'a Path,
    },
}

/// A running program. Dropping it kills its process.
pub struct Counted {
    process: Child,
    output: BufReader<ChildStdout>,
    counts: PathBuf,
}

impl Counted {
    /// Starts a program. `name` must differ from those of other running ones.
    pub fn start(name: &str, counts: Counts<'_>, program: impl AsRef<OsStr>, arguments: &[&str]) -> Self {
        let mut valgrind = Command::new("valgrind");
        let (tool, counts) = match counts {
            Counts::Total => {
                ("cachegrind", env::temp_dir().join(format!("singleflight-cost-{}-{name}", process::id())))
            }
            Counts::Sections { function, profiles } => {
                valgrind.arg(format!("--dump-before={function}"));
                ("callgrind", profiles.to_owned())
            }
        };

        let mut process = valgrind
            .args([&format!("--tool={tool}"), "--cache-sim=no", "--log-file=/dev/null"])
            .arg(format!("--{tool}-out-file={}", counts.display()))
            .arg(program)
            .args(arguments)
            // Redis refuses to start if the machine lacks the user's locale.
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("valgrind is installed");
        let output = BufReader::new(process.stdout.take().expect("its output is piped"));
        Self { process, output, counts }
    }

    /// Waits until it exits, and returns its instructions and its output.
    pub fn finish(mut self) -> (f64, String) {
        let mut output = String::new();
        self.output.read_to_string(&mut output).expect("its output is text");
        assert!(self.process.wait().expect("a child process can be awaited").success(), "it has failed: {output}");

        (instructions(&self.counts), output)
    }
}

/// Returns the sum of a file that valgrind has written.
pub fn instructions(counts: &Path) -> f64 {
    let counts = fs::read_to_string(counts).expect("valgrind has written its counts");
    let summary = counts.lines().find_map(|line| line.strip_prefix("summary: ")).expect("they have a summary");
    summary.trim().parse().expect("the summary is one number")
}

impl Drop for Counted {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = fs::remove_file(&self.counts);
    }
}

/// A private `redis-server` on a free port.
pub struct Redis {
    server: Counted,
    port: u16,
}

impl Redis {
    pub fn start(counts: Counts<'_>) -> Self {
        let port = TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr()).expect("a free port").port();
        // `--hz 1`: its periodic work grows with the time of a run, not with the requests.
        let arguments = ["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--hz", "1"];
        let mut server = Counted::start("redis", counts, "redis-server", &arguments);

        let mut lines = server.output.by_ref().lines().map_while(Result::ok);
        assert!(
            lines.any(|line| line.contains("Ready to accept connections")),
            "redis-server does not run in valgrind"
        );
        Self { server, port }
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}/", self.port)
    }

    /// Stops it, and returns its instructions.
    pub fn finish(self) -> f64 {
        let mut connection = TcpStream::connect(("127.0.0.1", self.port)).expect("redis accepts connections");
        connection.write_all(b"SHUTDOWN NOSAVE\r\n").expect("redis accepts commands");
        self.server.finish().0
    }
}
