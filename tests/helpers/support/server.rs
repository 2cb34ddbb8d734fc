//! A private server on a free port: `redis-server`, or the program in the variable `REDIS_SERVER`.

use std::{
    env, fs,
    io::{self, BufRead, BufReader, ErrorKind},
    net::TcpListener,
    ops::Range,
    path::PathBuf,
    process::{Child, ChildStdout, Command, Stdio},
    sync::{
        LazyLock,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use redis::{AsyncConnectionConfig, aio::MultiplexedConnection};
use rustix::process::{Pid, Signal, kill_process};

use crate::{PATIENCE, shards::Shards, until};

/// The pattern of the channels that belong to one replica.
pub const INBOXES: &str = "sf2:*:inbox:????????????????????????";

const MANAGED_DATABASE: u8 = 3;

/// A `redis-server` without persistence. Dropping it ends the process.
pub struct Server {
    process: Child,
    port: u16,
    dir: PathBuf,
    args: Vec<String>,
    topology: Topology,
}

/// The way in which replicas find the server of [`Server::start`].
enum Topology {
    Single,
    Sentinel(Box<Server>),
    Cluster,
    /// A single server with the settings of a hosted one, behind a relay that refuses scripts across slots.
    Managed(Shards),
}

/// Returns the words of the `ACL SETUSER` command for this user in the guide on Redis.
pub fn documented_acl(user: &str) -> Vec<String> {
    let command = format!("ACL SETUSER {user} ");
    let line = include_str!("../../../docs/redis.md").lines().find(|line| line.starts_with(&command));
    line.expect("docs/redis.md has this user").split_whitespace().map(str::to_owned).collect()
}

/// Returns the guide's command for the user `shop` without `+info`, which is optional.
pub fn acl_without_info() -> Vec<String> {
    documented_acl("shop").into_iter().filter(|word| word != "+info").collect()
}

/// Returns the address of a single server on this port, or of its proxy, with the user and the database of `REDIS_TOPOLOGY=managed`.
pub fn url_of_port(port: u16) -> String {
    if env::var("REDIS_TOPOLOGY").is_ok_and(|topology| topology == "managed") {
        format!("redis://shop:password@127.0.0.1:{port}/{MANAGED_DATABASE}")
    } else {
        format!("redis://127.0.0.1:{port}/")
    }
}

impl Server {
    /// Starts a server with the default settings. The variable `REDIS_TOPOLOGY` puts it behind a `sentinel`, or into a `cluster`, or
    /// configures it like a `managed` service.
    pub fn start() -> Self {
        let topology = env::var("REDIS_TOPOLOGY").unwrap_or_default();
        if topology == "managed" {
            return Self::start_managed();
        }
        if topology != "cluster" {
            let mut server = Self::start_with(&[]);
            if topology == "sentinel" {
                let sentinel = Self::start_with(&["--sentinel"]);
                let () = sentinel.ask(&["SENTINEL", "MONITOR", "shop", "127.0.0.1", &server.port.to_string(), "1"]);
                server.topology = Topology::Sentinel(Box::new(sentinel));
            }
            return server;
        }
        let mut server = Self::start_node();
        server.topology = Topology::Cluster;
        let slots: Vec<_> = (0..16_384).map(|slot| slot.to_string()).collect();
        let () = server
            .ask(&["CLUSTER", "ADDSLOTS"].into_iter().chain(slots.iter().map(String::as_str)).collect::<Vec<_>>());
        while !server.ask::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok") {
            thread::park_timeout(Duration::from_millis(50));
        }
        server
    }

    /// Starts a server that closes idle clients, writes snapshots, is nearly full, looks sharded, and has a user without `INFO`.
    fn start_managed() -> Self {
        let snapshots = ["--save", "3600 1", "--save", "300 100", "--save", "60 10000"];
        let memory = ["--maxmemory", "32mb", "--maxmemory-policy", "volatile-lru"];
        let mut server = Self::start_with(&[&snapshots[..], &memory].concat());
        // The data of another application, which the allocator rounds up to 16 MiB. Tests count and flush the keys of their own database.
        server.ask::<u64>(&["SETRANGE", "other", &(15 << 20).to_string(), "x"]);
        server.topology = Topology::Managed(Shards::start(server.port));

        // Tests use several application names. The user is among the arguments, so that it outlasts a restart.
        let acl: Vec<_> = acl_without_info().iter().map(|word| word.replace("sf2:shop:", "sf2:*:")).collect();
        let acl: Vec<_> = acl.iter().map(String::as_str).chain(["+select"]).collect();
        let () = server.ask(&acl);
        server.args.extend(["--user"].iter().chain(&acl[2..]).map(|&word| word.to_owned()));

        // Last, because on a busy machine it would close the connections of the commands above.
        let () = server.ask(&["CONFIG", "SET", "timeout", "2"]);
        server.args.extend(["--timeout", "2"].map(str::to_owned));
        server
    }

    /// Runs one command, and blocks the thread until the reply arrives.
    pub fn ask<T: redis::FromRedisValue>(&self, command: &[&str]) -> T {
        let client = redis::Client::open(self.direct_url()).expect("the address is well-formed");
        let mut connection = client.get_connection().expect("the server accepts connections");
        redis::cmd(command[0]).arg(&command[1..]).query(&mut connection).expect("the command is accepted")
    }

    /// Starts a node of a cluster. It has no slots yet.
    pub fn start_node() -> Self {
        Self::start_with(&["--cluster-enabled", "yes", "--cluster-node-timeout", "1000"])
    }

    /// Starts a server with these further arguments, such as `["--maxmemory", "2mb"]`.
    pub fn start_with(args: &[&str]) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let next = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = env::temp_dir().join(format!("singleflight-{}-{next}", std::process::id()));
        let args: Vec<String> = args.iter().map(|&arg| arg.to_owned()).collect();
        // Another process can take the port before the server starts. A node of a cluster also needs the port that is higher by
        // 10 000, which may be taken.
        for _ in 0..20 {
            let port = free_port();
            fs::create_dir_all(&dir).expect("the directory for temporary files is writable");
            let mut process = launch(port, &dir, &args);
            let output = process.stdout.take().expect("its output is piped");
            let server = Self { process, port, dir: dir.clone(), args: args.clone(), topology: Topology::Single };
            if ready(output) {
                return server;
            }
        }
        panic!("the server did not start: run `redis-server --port 0` to see the reason");
    }

    /// Returns the address with which an application connects.
    pub fn url(&self) -> String {
        match &self.topology {
            Topology::Single => self.direct_url(),
            Topology::Managed(shards) => url_of_port(shards.port()),
            Topology::Sentinel(sentinel) => format!("redis-sentinel://127.0.0.1:{}/shop", sentinel.port),
            Topology::Cluster => format!("redis-cluster://127.0.0.1:{}", self.port),
        }
    }

    /// Returns the address with which a test connects.
    fn direct_url(&self) -> String {
        let database =
            if matches!(self.topology, Topology::Managed(_)) { MANAGED_DATABASE.to_string() } else { String::new() };
        format!("redis://127.0.0.1:{}/{database}", self.port)
    }

    /// Returns its port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the port at which an application reaches it.
    pub fn public_port(&self) -> u16 {
        if let Topology::Managed(shards) = &self.topology { shards.port() } else { self.port }
    }

    /// Returns whether it refuses scripts across slots without announcing a cluster.
    pub fn hides_shards(&self) -> bool {
        matches!(self.topology, Topology::Managed(_))
    }

    /// Opens a connection for the test.
    pub async fn connection(&self) -> MultiplexedConnection {
        let connection = self.short_connection().await;
        if matches!(self.topology, Topology::Managed(_)) {
            // The idle timeout is meant for the connections of the crate.
            let mut pinged = connection.clone();
            tokio::spawn(async move {
                while redis::cmd("PING").exec_async(&mut pinged).await.err().is_none_or(|error| error.is_timeout()) {
                    tokio::time::sleep(Duration::from_millis(250)).await;
                }
            });
        }
        connection
    }

    /// Opens a connection that ends when it is dropped, and must not stay idle.
    async fn short_connection(&self) -> MultiplexedConnection {
        let client = redis::Client::open(self.direct_url()).expect("the address is well-formed");
        // A busy machine exceeds the defaults, which are a second and less.
        let patience = Some(PATIENCE);
        let config = AsyncConnectionConfig::new().set_connection_timeout(patience).set_response_timeout(patience);
        client.get_multiplexed_async_connection_with_config(&config).await.expect("the server accepts connections")
    }

    /// Runs one command on a new connection.
    pub async fn run<T: redis::FromRedisValue>(&self, command: &[&str]) -> T {
        let mut run = redis::cmd(command[0]);
        run.arg(&command[1..]);
        run.query_async(&mut self.short_connection().await).await.expect("the command is accepted")
    }

    /// Leaves the server no memory for a moment, so that it evicts every key that its policy allows.
    pub async fn evict_all(&self) {
        let () = self.run(&["CONFIG", "SET", "maxmemory", "1"]).await;
        let has_volatile_keys = async || {
            let keyspace: String = self.run(&["INFO", "keyspace"]).await;
            keyspace.split(",expires=").skip(1).any(|count| !count.starts_with('0'))
        };
        until(false, has_volatile_keys).await;
        let () = self.run(&["CONFIG", "SET", "maxmemory", "1gb"]).await;
    }

    /// Returns how often clients and scripts have called a command, with any subcommand. Its name is in lower case.
    pub async fn calls(&self, command: &str) -> u64 {
        let stats: String = self.run(&["INFO", "commandstats"]).await;
        let calls = |line: &str| {
            let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            rest.split(',').next().filter(|_| name.split('|').next() == Some(command))?.parse::<u64>().ok()
        };
        stats.lines().filter_map(calls).sum()
    }

    /// Returns the channels of all replicas.
    ///
    /// They also have a common one for the live page, whose name is shorter.
    pub async fn inboxes(&self) -> Vec<String> {
        self.run(&["PUBSUB", "CHANNELS", INBOXES]).await
    }

    /// Publishes a message to all replicas of an application.
    pub async fn publish_to_all(&self, application: &str, message: &[u8]) {
        let mut channels = self.inboxes().await;
        channels.retain(|channel| channel.starts_with(&format!("sf2:{application}:")));
        assert!(!channels.is_empty(), "no replica is subscribed");
        let mut connection = self.short_connection().await;
        for channel in channels {
            let () = redis::cmd("PUBLISH").arg(channel).arg(message).query_async(&mut connection).await.unwrap();
        }
    }

    /// Stores a string that expires after `px` milliseconds, or never.
    pub async fn set(&self, name: &str, value: impl Into<Bytes>, px: Option<u64>) {
        let mut set = redis::cmd("SET");
        set.arg(name).arg(&value.into()[..]);
        if let Some(px) = px {
            set.arg("PX").arg(px);
        }
        let () = set.query_async(&mut self.short_connection().await).await.unwrap();
    }

    /// Assigns these slots to this node of a cluster.
    pub async fn add_slots(&self, slots: Range<usize>) {
        // Redis 6.2 has no `ADDSLOTSRANGE`.
        let slots: Vec<_> = slots.map(|slot| slot.to_string()).collect();
        let words = ["CLUSTER", "ADDSLOTS"].into_iter().chain(slots.iter().map(String::as_str));
        let () = self.run(&words.collect::<Vec<_>>()).await;
    }

    /// Kills the process. All data is lost.
    pub fn kill(&mut self) {
        self.process.kill().expect("a child process can be killed");
        self.process.wait().expect("a child process can be killed");
    }

    /// Starts again on the same port after [`kill`](Self::kill). Other tasks continue meanwhile.
    pub async fn restart(&mut self) {
        self.process = launch(self.port, &self.dir, &self.args);
        let output = self.process.stdout.take().expect("its output is piped");
        let ready = tokio::task::spawn_blocking(|| ready(output)).await.expect("reading does not panic");
        assert!(ready, "redis-server did not start again on port {}", self.port);
    }

    /// Pauses the process. Its connections stay open.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Continues the process after [`pause`](Self::pause).
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).expect("the process can be signalled");
    }
}

/// Waits until the server accepts connections. Returns false if it exits instead.
fn ready(output: ChildStdout) -> bool {
    let mut output = BufReader::new(output);
    let mut line = String::new();
    while output.read_line(&mut line).is_ok_and(|read| read > 0) {
        // A sentinel prints another line.
        if line.contains("Ready to accept connections") || line.contains("Sentinel ID is") {
            // Reads the further output, so that the server never blocks on it.
            thread::spawn(move || io::copy(&mut output, &mut io::sink()));
            return true;
        }
        line.clear();
    }
    false
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Returns an unused port. It lies below those that the system assigns, so no other socket takes it while its server is down.
pub fn free_port() -> u16 {
    static NEXT: LazyLock<AtomicU32> = LazyLock::new(|| AtomicU32::new(rand::random::<u16>().into()));
    loop {
        // With a prime as the step, this process uses all ports before it repeats one.
        let port = 10_000 + (NEXT.fetch_add(7919, Ordering::Relaxed) % 10_000) as u16;
        match TcpListener::bind(("127.0.0.1", port)) {
            Ok(_) => return port,
            Err(error) => assert_eq!(error.kind(), ErrorKind::AddrInUse, "{error}"),
        }
    }
}

fn launch(port: u16, dir: &PathBuf, args: &[String]) -> Child {
    // A sentinel needs a file, which it changes.
    fs::write(dir.join("redis.conf"), "").expect("the directory for temporary files is writable");
    let program = env::var_os("REDIS_SERVER").unwrap_or_else(|| "redis-server".into());
    let spawned = Command::new(&program)
        .args(["redis.conf", "--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"])
        // By default, a primary waits 5 s for further replicas before it sends its data.
        .args(["--repl-diskless-sync-delay", "0"])
        .args(args)
        .current_dir(dir)
        // Redis refuses to start if the machine lacks the user's locale, as it often does over SSH.
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    match spawned {
        Ok(process) => process,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            panic!(
                "{} is missing: run `tests/scripts/install redis-server` and `. tests/scripts/env`, or set `REDIS_SERVER` to the path of a server",
                program.display()
            )
        }
        Err(error) => panic!("{} cannot be started: {error}", program.display()),
    }
}
