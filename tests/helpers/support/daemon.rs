//! Any server program, such as nginx, on a free port of 127.0.0.1 and with a private directory.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{net::TcpStream, time::sleep};

use crate::server::free_port;

/// A running server. Dropping it stops its processes.
pub struct Daemon {
    pub name: &'static str,
    pub address: String,
    process: Child,
    dir: PathBuf,
}

impl Daemon {
    /// Starts a server with the command for an address and a directory, and waits until it accepts connections.
    pub async fn start(name: &'static str, command: impl FnOnce(&str, &Path) -> Command) -> Self {
        let port = free_port();
        let (address, dir) = (format!("127.0.0.1:{port}"), env::temp_dir().join(format!("daemon-{port}")));
        fs::create_dir_all(&dir).expect("the directory for temporary files is writable");
        let process = command(&address, &dir).current_dir(&dir).stdin(Stdio::null()).stdout(Stdio::null()).spawn();
        let process = process.unwrap_or_else(|error| panic!("{name} cannot be started: {error}"));
        let mut server = Self { name, address, process, dir };
        while TcpStream::connect(&server.address).await.is_err() {
            let ended = server.process.try_wait().expect("a child process can be awaited");
            assert!(ended.is_none(), "{name} has ended");
            sleep(Duration::from_millis(10)).await;
        }
        server
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // nginx and Varnish stop their other processes before they exit.
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(&self.dir);
    }
}
