//! The log of the application, with the feature `tracing`: it reports each change of state once.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::sleep;
use tower_singleflight::backend::Backend;
use tracing::{Level, subscriber::DefaultGuard};

use crate::support::{
    Server,
    calls::{LONG, hit, key, noise, record, until_ok},
    fleet::{APP, group, until, until_recovered},
    load::Load,
    patient,
    sentinel::Sentinels,
};

/// The log of the application.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Collects the log of this crate on this thread.
    pub fn install() -> (Self, DefaultGuard) {
        let log = Self::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_max_level(Level::DEBUG)
            .with_writer(move || writer.clone())
            .finish();
        (log, tracing::subscriber::set_default(subscriber))
    }

    pub fn lines(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }

    /// Returns how many outages have begun, and how many have ended.
    fn outages(&self) -> (usize, usize) {
        let lines = self.lines();
        (
            lines.matches("replicas do not share responses").count(),
            lines.matches("replicas share responses again").count(),
        )
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Fails if a service that starts without Redis cannot find out why its replicas share nothing, or if its log repeats it.
#[tokio::test]
async fn lazy_handle_reports_a_wrong_password_once() {
    let server = Server::start_with(&["--requirepass", "right"]);
    let (log, _subscriber) = Log::install();
    let url = format!("redis://:wrong@127.0.0.1:{}/", server.port());
    let redis = patient("shop").connect_lazy(&url).unwrap();
    let refusal = patient("shop").connect(&url).await.unwrap_err().to_string();
    for _ in 0..5 {
        // Each call waits for another attempt.
        assert_eq!(redis.check().await.unwrap_err().to_string(), refusal);
        sleep(Duration::from_millis(200)).await;
    }
    let admin = redis::Client::open(format!("redis://:right@127.0.0.1:{}/", server.port())).unwrap();
    let mut admin = admin.get_multiplexed_async_connection().await.unwrap();
    let () = redis::cmd("CONFIG").arg(&["SET", "requirepass", "wrong"]).query_async(&mut admin).await.unwrap();
    until_ok(async || redis.check().await).await;
    let lines = log.lines();
    // `refusal` has another handle, with its own report.
    assert_eq!(lines.matches(&refusal).count(), 2, "{lines}");
    assert_eq!(lines.matches("replicas do not share responses").count(), 2, "{lines}");
    until(1, async || log.outages().1).await;
    assert!(!lines.contains(":wrong@"), "{lines}");
}

/// Fails if the end of an outage is in the log only after another request, or while Redis still refuses some commands.
#[tokio::test]
async fn outage_ends_without_requests() {
    let server = Server::start();
    let (log, _subscriber) = Log::install();
    let redis = patient(APP).connect(&server.url()).await.unwrap();
    redis.put(&key("a"), record("x", LONG)).await.unwrap();
    let () = server.run(&["CONFIG", "SET", "maxmemory", "1"]).await;
    redis.put(&key("a"), record("x", LONG)).await.unwrap_err();
    // The checks fail too often in a row for a breaker.
    until(true, async || {
        let errors: String = server.run(&["INFO", "errorstats"]).await;
        let refused = errors.lines().find_map(|line| line.strip_prefix("errorstat_OOM:count="));
        refused.is_some_and(|count| count.parse::<u32>().unwrap() > 8)
    })
    .await;
    hit(&redis, &key("a")).await;
    assert_eq!(log.outages(), (1, 0), "{}", log.lines());
    let () = server.run(&["CONFIG", "SET", "maxmemory", "0"]).await;
    until((1, 1), async || log.outages()).await;
}

/// Fails if the log does not name the new primary, or if it reports the connections that the replica ends itself.
#[tokio::test]
async fn failover_has_few_lines() {
    for is_killed in [true, false] {
        let mut sentinels = Sentinels::start().await;
        let (log, _subscriber) = Log::install();
        let groups = [group(patient(APP).connect(&sentinels.url()).await.unwrap())];
        let load = Load::start(&groups);
        if is_killed {
            sentinels.servers[0].kill();
            sentinels.detect_failures().await;
        } else {
            sentinels.switch().await;
        }
        let address = format!("it is at 127.0.0.1:{} now", sentinels.servers[1].port());
        until(1, async || log.lines().matches(&address).count()).await;
        sentinels.until_switched().await;
        until_recovered(&groups).await;
        until(None, async || (log.outages().0 != log.outages().1).then(|| log.lines())).await;
        load.stop().await;
        let lines = log.lines();
        println!("killed: {is_killed}\n{lines}");
        // Replacing a primary that works needs no outage.
        assert!(log.outages().0 <= 1 && lines.matches("INFO").count() == 1 + log.outages().1, "{lines}");
    }
}

/// Fails if a policy that evicts any key is not named, is named for each connection, or if a safe one is named.
#[tokio::test]
async fn risky_eviction_policy_is_named_once() {
    for (policy, warnings) in [
        ("volatile-lfu", 0),
        ("volatile-ttl", 0),
        ("allkeys-lru", 1),
        ("allkeys-random", 1),
        ("volatile-lru", 0),
        ("noeviction", 0),
    ] {
        let server = Server::start_with(&["--maxmemory", "100mb", "--maxmemory-policy", policy]);
        let (log, _subscriber) = Log::install();
        let redis = patient(APP).connect(&server.url()).await.unwrap();
        // A large record makes a second connection.
        redis.put(&key("a"), record(noise(100_000), LONG)).await.unwrap();

        let lines = log.lines();
        assert_eq!(lines.matches(&format!("maxmemory-policy {policy}")).count(), warnings, "{lines}");
    }
}
