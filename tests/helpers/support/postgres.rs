//! A private PostgreSQL on a free port.

use std::{
    fs::{self, Permissions},
    io::{self, BufRead, BufReader},
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use sqlx::{Connection, PgConnection};
use tempfile::TempDir;

use crate::server::free_port;

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// Dropping it ends the server.
pub struct Postgres {
    process: Child,
    pub port: u16,
    pub url: String,
    max_connections: usize,
    _directory: TempDir,
}

/// Returns a command for a program of the server. Debian keeps them out of `PATH`.
fn command(program: &str, directory: &Path) -> Command {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let installed = versions.map(|version| version.path().join("bin").join(program)).filter(|path| path.exists()).max();
    let mut command = Command::new(installed.unwrap_or_else(|| PathBuf::from(program)));
    command.current_dir(directory).env("LC_ALL", "C").arg("-D").arg(directory).stdout(Stdio::null());
    if geteuid().is_root() {
        chown(directory, Some(NOBODY), Some(NOBODY)).unwrap();
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

impl Postgres {
    pub fn start(max_connections: usize) -> Self {
        Self::start_with(max_connections, "")
    }

    /// Starts a server with these additional lines of configuration.
    pub fn start_with(max_connections: usize, settings: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let created =
            command("initdb", directory.path()).args(["--no-sync", "--auth=trust", "--username=shop"]).status();
        assert!(created.expect("PostgreSQL is installed: run `./test servers`").success());

        fs::write(directory.path().join("postgresql.auto.conf"), settings).unwrap();
        Self::serve(directory, max_connections)
    }

    /// Starts a streaming standby of this server, which applies each commit `lag` after it was made.
    pub fn standby(&self, lag: Duration) -> Self {
        let directory = TempDir::new().unwrap();
        // The server insists on it, and only `initdb` sets it.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o700)).unwrap();
        let copied = command("pg_basebackup", directory.path())
            .args(["--no-sync", "--checkpoint=fast", "--write-recovery-conf", "--dbname", &self.url])
            .status();
        assert!(copied.expect("pg_basebackup is installed").success());

        let file = directory.path().join("postgresql.auto.conf");
        let settings = fs::read_to_string(&file).unwrap();
        fs::write(file, format!("{settings}recovery_min_apply_delay = {}\n", lag.as_millis())).unwrap();
        Self::serve(directory, self.max_connections)
    }

    fn serve(directory: TempDir, max_connections: usize) -> Self {
        // Another process can take the port before the server starts.
        let (process, port) =
            (0..20).find_map(|_| launch(directory.path(), max_connections)).expect("the server starts");
        let url = format!("postgres://shop@127.0.0.1:{port}/postgres");
        Self { process, port, url, max_connections, _directory: directory }
    }

    pub async fn connect(&self) -> PgConnection {
        PgConnection::connect(&self.url).await.unwrap()
    }
}

fn launch(directory: &Path, max_connections: usize) -> Option<(Child, u16)> {
    let port = free_port();
    let settings = [
        format!("port={port}"),
        format!("max_connections={max_connections}"),
        "listen_addresses=127.0.0.1".into(),
        "unix_socket_directories=".into(),
        "logging_collector=off".into(),
        "autovacuum=off".into(),
        "fsync=off".into(),
    ];
    let mut command = command("postgres", directory);
    let mut process =
        command.args(settings.map(|setting| format!("--{setting}"))).stderr(Stdio::piped()).spawn().unwrap();

    let mut log = BufReader::new(process.stderr.take().expect("its log is piped"));
    // A standby is "ready to accept read-only connections".
    if (&mut log).lines().map_while(Result::ok).any(|line| line.contains("ready to accept")) {
        thread::spawn(move || io::copy(&mut log, &mut io::sink()));
        return Some((process, port));
    }
    process.wait().unwrap();
    None
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // The immediate shutdown, which also ends the processes of the connections.
        let _ = kill_process(Pid::from_child(&self.process), Signal::QUIT);
        let _ = self.process.wait();
    }
}
