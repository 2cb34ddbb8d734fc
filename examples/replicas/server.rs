use std::{env, fs, io, net::TcpListener, path::PathBuf, process::Stdio};

use axum::BoxError;
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};

/// A `redis-server` on a free port of `127.0.0.1`. It is killed when it is dropped.
pub struct Server {
    pub port: String,
    log: Lines<BufReader<ChildStdout>>,
    _process: Child,
    _directory: Directory,
}

/// A directory for the files of a server. It is removed when it is dropped.
struct Directory(PathBuf);

impl Server {
    /// Starts a server with these further arguments, and waits until it accepts connections.
    pub async fn start(args: &[&str]) -> Result<Self, BoxError> {
        // Another process could take the port before Redis does. Redis then fails to start.
        let port = free_port()?;
        let directory = Directory(env::temp_dir().join(format!("replicas-{}-{port}", std::process::id())));
        fs::create_dir(&directory.0)?;
        // Sentinels write to their configuration, so they need a file.
        fs::write(directory.0.join("redis.conf"), "")?;
        let mut process = Command::new("redis-server")
            // Redis refuses to start if the machine lacks the user's locale.
            .env("LC_ALL", "C")
            .args(["redis.conf", "--bind", "127.0.0.1", "--port", &port, "--save", ""])
            .args(args)
            .current_dir(&directory.0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("redis-server: {error}"))?;
        let log = BufReader::new(process.stdout.take().ok_or("the log of redis-server is not available")?).lines();
        let mut server = Self { port, log, _process: process, _directory: directory };
        server.logs(&["Ready to accept connections", "+monitor"]).await?;
        Ok(server)
    }

    /// Waits until the server logs one of these texts.
    pub async fn logs(&mut self, texts: &[&str]) -> Result<(), BoxError> {
        let mut last = String::new();
        while let Some(line) = self.log.next_line().await? {
            if texts.iter().any(|text| line.contains(text)) {
                return Ok(());
            }
            last = line;
        }
        Err(format!("redis-server ended: {last}").into())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // A file that stays does no harm.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns whether a `redis-server` can be started.
pub async fn is_installed() -> bool {
    Command::new("redis-server").arg("--version").output().await.is_ok()
}

/// Returns a port that is free now.
pub fn free_port() -> io::Result<String> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port().to_string())
}
