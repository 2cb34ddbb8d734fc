//! Replicas in separate processes that are killed, paused and stopped while clients wait for them.

mod bursts;
mod failing;
mod killed;
mod leaving;
mod outage;
mod paused;
mod rules;
mod settle;
mod slow;
mod streams;
mod uncacheable;
mod warm_up;

use std::{
    future::Future,
    time::{Duration, Instant},
};

use redis::aio::MultiplexedConnection;
use tokio::time::{sleep, timeout};
use tower_singleflight::Key;

use crate::support::{
    Server, example, forge,
    replica::{Client, Pending, Replica, Reply},
};

/// The application name in the example.
const APPLICATION: &str = "shop";

/// With this budget, a busy machine does not make a replica run work without Redis.
const PATIENT: [&str; 2] = ["--redis-budget-ms", "10000"];

/// Replicas `r1`, `r2`, ... with a private Redis server.
struct ProcessFleet {
    replicas: Vec<Replica>,
    server: Server,
}

impl ProcessFleet {
    /// Starts a server and replicas, and waits until each replica is connected. They are [`PATIENT`], unless `args` sets a budget.
    async fn start(replicas: usize, args: &[&str]) -> Self {
        let server = Server::start();
        let budget: &[&str] = if args.contains(&PATIENT[0]) { &[] } else { &PATIENT };
        let fleet = Self::on(server, replicas, &[args, budget].concat()).await;
        for replica in &fleet.replicas {
            // Each replica uses another key, so it leads.
            let target = format!("/report/0?work_ms=0&for={}", replica.name);
            let reply = replica.client().await.get(&target).await.unwrap();
            assert_eq!((&*reply.outcome, reply.report().execution), ("led", 1));
        }
        fleet
    }

    /// Starts replicas for this server, which can be unavailable.
    async fn on(server: Server, replicas: usize, args: &[&str]) -> Self {
        let mut fleet = Self { replicas: Vec::new(), server };
        for number in 1..=replicas {
            let replica = Replica::start(&format!("r{number}"), &fleet.server.url(), args).await;
            fleet.replicas.push(replica);
        }
        fleet
    }

    /// Returns how often the handlers of all replicas were called.
    async fn executions(&self) -> u64 {
        let mut all = 0;
        for replica in &self.replicas {
            all += replica.executions().await;
        }
        all
    }

    /// Returns the flight for a target.
    async fn flight(&self, target: &str) -> Flight {
        // As the layer of the example makes it.
        let (path, query) = target.split_once('?').unzip();
        let key = Key::builder("http request 4").part("reports").part("").part(path.unwrap_or(target));
        let key = query.into_iter().fold(key, |key, query| key.part("query").part(query)).finish();
        Flight { state: forge::name(APPLICATION, &key, "s"), connection: self.server.connection().await }
    }
}

/// The state of a flight in Redis.
struct Flight {
    state: String,
    connection: MultiplexedConnection,
}

impl Flight {
    /// Waits until a replica leads.
    async fn is_led(&mut self) {
        until("a replica leads", async || self.field("o").await.map(drop)).await;
    }

    /// Waits until no replica leads. A leader answers its own clients before it tells Redis, so their responses do not prove that.
    async fn is_over(&mut self) {
        until("no replica leads", async || self.field("o").await.is_none().then_some(())).await;
    }

    /// Waits until this many replicas follow.
    async fn is_followed_by(&mut self, replicas: usize) {
        until(&format!("{replicas} replicas follow"), async || {
            // One inbox per following replica, each followed by a space.
            let inboxes = self.field("w").await.unwrap_or_default();
            (inboxes.split_whitespace().count() == replicas).then_some(())
        })
        .await;
    }

    async fn field(&mut self, name: &str) -> Option<String> {
        let mut command = redis::cmd("HGET");
        command.arg(&self.state).arg(name).query_async(&mut self.connection).await.unwrap()
    }
}

/// Repeats `condition` until it returns a value.
async fn until<T>(what: &str, mut condition: impl AsyncFnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        assert!(start.elapsed() < Duration::from_secs(20), "after 20 s still not true: {what}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Runs a test, and fails it if it takes longer than this.
async fn within(seconds: u64, test: impl Future<Output = ()>) {
    // Building the example can take minutes, which do not count.
    example::build();
    let limit = Duration::from_secs(seconds);
    timeout(limit, test).await.unwrap_or_else(|_| panic!("the test hangs: no end after {limit:?}"));
}

/// Sends the same request from all clients.
async fn send_all(clients: &mut [Client], target: &str) -> Vec<Pending> {
    let mut pending = Vec::new();
    for client in clients {
        pending.push(client.send(target).await);
    }
    pending
}

/// Returns all responses. Fails if a connection closes before its response.
async fn replies(pending: Vec<Pending>) -> Vec<Reply> {
    let mut replies = Vec::new();
    for pending in pending {
        replies.push(pending.await.unwrap().expect("the connection closed before the response"));
    }
    replies
}

/// Returns the number of responses with this outcome.
fn count(replies: &[Reply], outcome: &str) -> usize {
    replies.iter().filter(|reply| reply.outcome == outcome).count()
}
