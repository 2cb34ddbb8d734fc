//! The servers and their configuration. Each one has a free port of 127.0.0.1 and a private directory.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use support::server::free_port;
use tokio::{net::TcpStream, time::sleep};

/// A running server. Dropping it stops its processes.
pub struct Server {
    pub name: &'static str,
    pub address: String,
    process: Child,
    dir: PathBuf,
}

impl Server {
    /// Starts a server with the command for an address and a directory, and waits until it accepts connections.
    pub async fn start(name: &'static str, command: impl FnOnce(&str, &Path) -> Command) -> Self {
        let port = free_port();
        let (address, dir) = (format!("127.0.0.1:{port}"), env::temp_dir().join(format!("proxies-{port}")));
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

    #[allow(dead_code, reason = "only the benchmark of downloads measures memory")]
    pub fn id(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // nginx and Varnish stop their other processes before they exit.
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// The example of this repository. `benches/proxies/run` builds it.
pub fn reverse_proxy(address: &str, origin: &str, arguments: &[&str]) -> Command {
    let benchmark = env::current_exe().expect("the path of this program is known");
    let profile = benchmark.ancestors().nth(2).expect("cargo puts benchmarks into `<profile>/deps`");
    let mut command = Command::new(profile.join("examples/reverse-proxy"));
    command.args(["--listen", address, "--upstream", &format!("http://{origin}"), "--ttl-ms", "3600000"]);
    command.args(arguments);
    command
}

pub fn nginx(address: &str, dir: &Path, origin: &str) -> Command {
    let configuration = format!(
        "daemon off;
        worker_processes auto;
        pid nginx.pid;
        events {{}}
        http {{
            access_log off;
            keepalive_requests 1000000000;
            client_body_temp_path body;
            proxy_temp_path proxy;
            fastcgi_temp_path fastcgi;
            uwsgi_temp_path uwsgi;
            scgi_temp_path scgi;
            proxy_cache_path cache keys_zone=pages:1m;
            server {{
                listen {address};
                location / {{
                    proxy_pass http://{origin};
                    proxy_cache pages;
                    proxy_cache_lock on;
                    proxy_cache_valid 1h;
                }}
            }}
        }}"
    );
    fs::write(dir.join("nginx.conf"), configuration).expect("the directory is writable");
    let mut command = Command::new("nginx");
    command.arg("-p").arg(dir).args(["-c", "nginx.conf", "-e", "stderr"]);
    command
}

/// `storage` is the size of its cache, such as `64m`.
pub fn varnish(address: &str, dir: &Path, origin: &str, storage: &str) -> Command {
    let mut command = Command::new("varnishd");
    command.arg("-F").arg("-n").arg(dir);
    command.args(["-j", "none", "-a", address, "-b", origin, "-t", "3600", "-s", &format!("malloc,{storage}")]);
    // Its log of a normal start.
    command.stderr(Stdio::null());
    command
}

/// This program in its other role.
pub fn bare(address: &str) -> Command {
    let mut command = Command::new(env::current_exe().expect("the path of this program is known"));
    command.args(["serve", address]);
    command
}
