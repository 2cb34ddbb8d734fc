//! Misses through a `Group`, compared with the same two scripts without it, and their time in Redis.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use redis::{AsyncCommands, Script, aio::MultiplexedConnection};
use support::Server;

use crate::measure::{connect, group, per_second, plain};

const TURNS: u32 = 6;

const TTL: Duration = Duration::from_secs(60);

/// The start of each script.
const FIELDS: &str = include_str!("../../src/backend/redis/scripts/fields.lua");

/// The shared functions of each script, and its own file.
const BEGIN: [&str; 2] = [
    concat!(
        include_str!("../../src/backend/redis/scripts/lib.lua"),
        include_str!("../../src/backend/redis/scripts/flight.lua"),
        include_str!("../../src/backend/redis/scripts/variants.lua"),
        include_str!("../../src/backend/redis/scripts/superseded.lua"),
    ),
    include_str!("../../src/backend/redis/scripts/begin.lua"),
];

const COMPLETE: [&str; 2] = [
    concat!(
        include_str!("../../src/backend/redis/scripts/lib.lua"),
        include_str!("../../src/backend/redis/scripts/flight.lua"),
    ),
    include_str!("../../src/backend/redis/scripts/complete.lua"),
];

/// Compares misses with empty work, each for a new key, with the scripts of such a miss.
pub async fn run(server: &Server) {
    println!("misses with empty work, {} at a time", crate::measure::CONCURRENCY);
    let (group, connection) = (group(&connect(&server.url()).await, TTL), plain(server).await);
    let keys = Arc::new(AtomicU64::new(0));
    let (mut bare, mut misses, mut cost) = (0.0, 0.0, 0.0);
    for _ in 0..TURNS {
        let (scripts, numbers) = (Scripts::new(&connection), Arc::clone(&keys));
        let turn = Duration::from_millis(500);
        bare += per_second(turn, move |_| {
            let (scripts, key) = (scripts.clone(), numbers.fetch_add(1, Ordering::Relaxed));
            async move { scripts.miss(key).await }
        })
        .await;
        let _: () = redis::cmd("CONFIG").arg("RESETSTAT").query_async(&mut connection.clone()).await.unwrap();
        let (group, numbers) = (group.clone(), Arc::clone(&keys));
        misses += per_second(turn, move |_| {
            let (group, key) = (group.clone(), numbers.fetch_add(1, Ordering::Relaxed));
            async move {
                let value = group.run(key.to_string(), || async { Ok::<_, Infallible>(Bytes::new()) }).await.unwrap();
                assert!(value.is_empty());
            }
        })
        .await;
        cost += 2.0 * micros_per_script(&mut connection.clone()).await;
        let _: () = connection.clone().flushdb().await.unwrap();
    }
    let [bare, misses, cost] = [bare, misses, cost].map(|sum| sum / f64::from(TURNS));
    println!("  {:<44} {bare:>9.0} /s", "the two scripts alone");
    println!("  {:<44} {misses:>9.0} /s = {:.2} x the scripts", "miss through a group", misses / bare);
    println!("  {:<44} {cost:>9.1} us", "time of the two scripts in Redis");
}

async fn micros_per_script(connection: &mut MultiplexedConnection) -> f64 {
    let stats: String = redis::cmd("INFO").arg("commandstats").query_async(connection).await.unwrap();
    let line = stats.lines().find(|line| line.starts_with("cmdstat_evalsha:")).expect("scripts have run");
    let value = line.split(',').find_map(|field| field.strip_prefix("usec_per_call=")).expect("a documented field");
    value.parse().unwrap()
}

/// The scripts of a miss, with the arguments that the backend sends.
#[derive(Clone)]
struct Scripts {
    connection: MultiplexedConnection,
    begin: Arc<Script>,
    complete: Arc<Script>,
}

impl Scripts {
    fn new(connection: &MultiplexedConnection) -> Self {
        let sources = [BEGIN, COMPLETE].map(|[shared, own]| [shared, own].concat());
        let [begin, complete] = sources.map(|source| Arc::new(Script::new(&[FIELDS, &source].concat())));
        Self { connection: connection.clone(), begin, complete }
    }

    async fn miss(mut self, key: u64) {
        let (digest, channel) = (u128::from(key).to_be_bytes(), "sf2:bench:inbox:");
        let [record, state] = ["r", "s"].map(|kind| format!("sf2:bench:{{{key:032x}}}:{kind}"));
        let (owner, inbox) = (format!("{key:032x}"), "0".repeat(24));
        let mut begin = self.begin.prepare_invoke();
        begin.key(&record).key(&state);
        begin.arg(&owner).arg(&inbox).arg(750_000).arg(60_000_000).arg(channel).arg(&digest).arg(&[0_u8; 24]);
        let fence: u64 = begin.invoke_async(&mut self.connection).await.unwrap();
        let (total, body) = (TTL.as_millis() as u64, [0; 114]);
        let mut complete = self.complete.prepare_invoke();
        complete.key(&record).key(&state);
        complete.arg(&owner).arg(fence).arg(fence).arg(total).arg(&digest).arg(channel).arg(&body);
        let reply: u8 = complete.invoke_async(&mut self.connection).await.unwrap();
        assert_eq!(reply, 1);
    }
}
