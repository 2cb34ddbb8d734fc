//! Two replicas with one contender's cache, their Redis, and their clients.

use std::{
    env,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Mutex,
    time::Duration,
};

use blog::ladder::TTL;
use support::{daemon::Daemon, wait::Polling};
use tokio::time::sleep;

use crate::{
    browser,
    caches::purge::{self, ALL},
    contender::Contender,
    cpu::Meter,
    database::Databases,
    load::{Clients, http_client},
    overrides::{LOG, Overrides},
    workload::all_pages,
};

/// The settings of a fleet, apart from its contender.
#[derive(Clone)]
pub struct Setup {
    pub uses_standby: bool,
    pub has_browsers: bool,
    pub overrides: Overrides,
    /// Another build of this program, which then runs the replicas.
    pub program: Option<PathBuf>,
}

pub struct Fleet {
    pub clients: Clients,
    contender: Contender,
    /// The addresses to which clients connect.
    entrances: [String; 2],
    logs: Vec<PathBuf>,
    _servers: Vec<Daemon>,
    pub redis: support::Server,
}

impl Fleet {
    pub async fn start(contender: Contender, databases: &Databases, setup: &Setup) -> Self {
        let Setup { uses_standby, has_browsers, overrides, program } = setup;
        let program = program.clone().unwrap_or_else(|| env::current_exe().expect("the path of this program is known"));
        let redis = support::Server::start_with(&[]);
        let mut servers = Vec::new();
        let mut logs = Vec::new();
        for _ in 0..2 {
            let replica = |address: &str, dir: &Path| {
                logs.push(dir.join(LOG));
                let mut command = in_own_session(&program);
                command.args(["replica", &contender.argument(), address]);
                command.args([&redis.url(), &databases.primary.url]);
                command.args(uses_standby.then_some(&databases.standby.url));
                command.args(overrides.to_args());
                command
            };
            servers.push(Daemon::start("a replica", replica).await);
        }
        let replicas = [0, 1].map(|index| servers[index].address.clone());

        if contender == Contender::Varnish {
            for replica in &replicas {
                servers.push(Daemon::start("Varnish", |address, dir| varnish(address, dir, replica)).await);
            }
        }
        let entrances = [2, 1].map(|from_end| servers[servers.len() - from_end].address.clone());
        for replica in &replicas {
            let peers = http_client().put(format!("http://{replica}/peers")).body(entrances.join(" "));
            peers.send().await.unwrap().error_for_status().unwrap();
        }

        // Each replica has replaced a view, which locks it on the standby until that has applied the commit.
        databases.await_standby().await;
        let headers = if *has_browsers { browser::HEADERS } else { &[] };
        let clients = Clients::new(entrances.clone(), headers, uses_standby.then(|| databases.progress.clone()));
        Self { clients, contender, entrances, logs, _servers: servers, redis }
    }

    /// Reads each page from both replicas, unless the first write would empty the cache anyway.
    pub async fn warm_up(&self) {
        self.await_idle().await;
        let is_cold = matches!(self.contender, Contender::NoCache | Contender::Defaults | Contender::Everything);
        let count = if is_cold { 20 } else { usize::MAX };

        let pages = Mutex::new(all_pages().take(count));
        let next = || pages.lock().unwrap().next();
        let reader = async |replicas: [usize; 2]| {
            while let Some(uri) = next() {
                for replica in replicas {
                    // A cache can still fail requests just after the overload of the previous part.
                    let polling =
                        Polling { timeout: Duration::from_secs(30), max_interval: Duration::from_millis(200) };
                    polling.until(true, async || self.clients.read(replica, &uri).await.is_some()).await;
                }
            }
        };
        tokio::join!(reader([0, 1]), reader([1, 0]), reader([0, 1]), reader([1, 0]));
    }

    /// Waits until PostgreSQL has finished the queries whose clients have left, so that they do not count against the next load.
    pub async fn await_idle(&self) {
        loop {
            let meter = Meter::start();
            sleep(Duration::from_millis(200)).await;
            if meter.cores().postgres < 0.2 {
                return;
            }
        }
    }

    /// Returns the logs of both replicas, which exist only with `verify`.
    pub fn warnings(&self) -> String {
        self.logs.iter().map(|log| fs::read_to_string(log).expect("the replica has created its log")).collect()
    }

    /// Empties Redis, and then the memory of the contenders that serve pages from there.
    pub async fn flush(&self) {
        let () = self.redis.run(&["FLUSHALL"]).await;
        if matches!(
            self.contender,
            Contender::TowerHttpCache | Contender::TowerHttpCacheMemory | Contender::Hitbox | Contender::Varnish
        ) {
            purge::broadcast(&http_client(), &self.entrances, ALL).await.expect("the caches can be purged");
        }
    }
}

/// With `sched_autogroup_enabled`, Linux divides the CPU among sessions, and each PostgreSQL backend starts its own. In
/// the session of the load generator, all other processes together would get as much time as one query.
fn in_own_session(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setsid");
    command.arg(program);
    command
}

fn varnish(address: &str, dir: &Path, replica: &str) -> Command {
    let file = dir.join("blog.vcl");
    fs::write(&file, include_str!("caches/varnish.vcl").replace("REPLICA", replica))
        .expect("the directory is writable");

    let mut command = in_own_session("varnishd");
    command.arg("-F").arg("-n").arg(dir).arg("-f").arg(file);
    command.args(["-j", "none", "-T", "none", "-a", address, "-s", "malloc,64m", "-t", &TTL.as_secs().to_string()]);
    // Its log of a normal start.
    command.stderr(Stdio::null());
    command
}
