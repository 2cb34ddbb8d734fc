//! Four replicas request cold keys, each on two of them, from a PostgreSQL that has hardly more connections than the limit.
//!
//! `./test servers` prints the figures of each run. The share of busy permits depends on the machine, so no test asserts it.
//! For the benchmark, `CLIENT_PATIENCE_MS` lets each client give up and try again. Keys may then run twice, and the limit is an estimate.

use std::{
    collections::{BTreeSet, HashMap},
    env,
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use sqlx::PgConnection;
use support::{Server, cluster::Cluster, matrix::is_whole_matrix, postgres::Postgres};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::Command,
    sync::Mutex,
    task::JoinSet,
    time::timeout,
};

const REPLICAS: i32 = 4;
const LIMIT: usize = 20;

/// The process of a closed connection takes a moment to end.
const MAX_CONNECTIONS: usize = 30;

const PATIENCE: Duration = Duration::from_secs(300);

/// Each query starts a process of PostgreSQL, which is most of the cost. The smaller number still uses each permit 20 times.
fn key_count() -> i32 {
    if is_whole_matrix() { 2000 } else { 400 }
}

fn client_patience() -> Option<String> {
    env::var("CLIENT_PATIENCE_MS").ok()
}

/// A query as PostgreSQL has seen it, with times in microseconds.
struct Query {
    key: i32,
    replica: i32,
    started: i64,
    ended: i64,
}

/// Returns all queries in the order of their start.
async fn queries(postgres: &Postgres) -> Vec<Query> {
    let select = "SELECT key, replica, (extract(epoch FROM started) * 1e6)::int8, (extract(epoch FROM ended) * 1e6)::int8 \
                  FROM queries ORDER BY started";
    let rows = sqlx::query_as(select).fetch_all(&mut postgres.connect().await).await.unwrap();
    rows.into_iter().map(|(key, replica, started, ended)| Query { key, replica, started, ended }).collect()
}

/// Returns a connection that keeps all queries waiting until it is dropped.
async fn hold_queries(postgres: &Postgres) -> PgConnection {
    let mut connection = postgres.connect().await;
    sqlx::raw_sql("BEGIN; LOCK TABLE queries").execute(&mut connection).await.unwrap();
    connection
}

/// One run at a time, because each has dozens of processes.
static TURN: Mutex<()> = Mutex::const_new(());

/// What the clients and the database have seen.
struct Run {
    /// For each replica, its requests without a successful response.
    failed: Vec<usize>,
    queries: Vec<Query>,
    /// The start and the end of each handler whose response has arrived.
    handlers: BTreeSet<(i64, i64)>,
}

/// Runs the replicas, with the layer if there is a Redis. The replica `killed` dies when it starts a query after half of its responses.
async fn run(name: &str, redis: Option<String>, killed: Option<i32>) -> Run {
    let _turn = TURN.lock().await;
    let postgres = Postgres::start(MAX_CONNECTIONS);
    let table = "CREATE UNLOGGED TABLE queries (key int, replica int, started timestamptz, ended timestamptz)";
    sqlx::query(table).execute(&mut postgres.connect().await).await.unwrap();

    // A slow machine opens connections no faster than the queries end. So without the layer, none ends before a request has failed.
    let hold = Arc::new(Mutex::new(if redis.is_none() { Some(hold_queries(&postgres).await) } else { None }));

    let mut replicas = Vec::new();
    for replica in 0..REPLICAS {
        let keys = (0..key_count()).filter(|key| [key % REPLICAS, (key + 1) % REPLICAS].contains(&replica));
        let mut process = Command::new(env!("CARGO_BIN_EXE_postgres-replica"))
            .args([
                "--postgres",
                &postgres.url,
                "--max-executions",
                &LIMIT.to_string(),
                "--replica",
                &replica.to_string(),
            ])
            .args(redis.iter().flat_map(|url| ["--redis", url]))
            .args(client_patience().map(|time| format!("--patience-ms={time}")))
            .args(keys.map(|key| key.to_string()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("ready"));
        replicas.push((replica, process, lines));
    }

    let requests = (2 * key_count() / REPLICAS) as usize;
    let mut clients = JoinSet::new();
    for (replica, mut process, mut lines) in replicas {
        let hold = hold.clone();
        clients.spawn(async move {
            process.stdin.as_mut().unwrap().write_all(b"\n").await.unwrap();
            let mut handlers = Vec::new();
            let mut answered = 0;
            while answered < requests {
                let line = lines.next_line().await.unwrap().expect("the replica answers all requests");
                if line == "query" && killed == Some(replica) && answered >= requests / 2 {
                    process.start_kill().unwrap();
                    break;
                }
                if line.starts_with("500") {
                    *hold.lock().await = None;
                }
                answered += usize::from(line != "query");
                let times = line.strip_prefix("200 ").and_then(|times| times.split_once(' '));
                handlers.extend(times.map(|(start, end)| (start.parse::<i64>().unwrap(), end.parse::<i64>().unwrap())));
            }
            (replica, handlers, process)
        });
    }
    let mut ended = timeout(PATIENCE, clients.join_all()).await.expect("no request hangs");
    ended.sort_by_key(|(replica, ..)| *replica);

    let run = Run {
        failed: ended.iter().map(|(_, handlers, _)| requests - handlers.len()).collect(),
        queries: queries(&postgres).await,
        handlers: ended.into_iter().flat_map(|(_, handlers, _)| handlers).collect(),
    };
    let busy = redis.map_or(String::new(), |_| format!(", {:.1} % of the permits busy", 100.0 * run.busy()));
    println!("{name}: failed requests {:?}, {} queries, {} at once{busy}", run.failed, run.queries.len(), run.peak());
    run
}

impl Run {
    /// Returns the greatest number of concurrent queries.
    fn peak(&self) -> usize {
        let running = |at| self.queries.iter().filter(|query| (query.started..query.ended).contains(&at)).count();
        self.queries.iter().map(|query| running(query.started)).max().unwrap_or(0)
    }

    /// Returns the share of the permits whose handler ran, until the last one has left the queue.
    fn busy(&self) -> f64 {
        let (Some((first, _)), Some((last, _))) = (self.handlers.first(), self.handlers.last()) else { return 0.0 };
        let busy: i64 = self.handlers.iter().map(|(start, end)| end.min(last) - start).sum();
        busy as f64 / (last - first) as f64 / LIMIT as f64
    }

    fn assert_each_key_ran_once_within_the_limit(&self) {
        assert_eq!(self.failed, [0; REPLICAS as usize]);
        if client_patience().is_none() {
            assert_eq!(self.queries.len(), key_count() as usize);
            assert!(self.peak() <= LIMIT);
        }
    }
}

#[tokio::test]
async fn database_refuses_connections_without_the_layer() {
    let run = run("without the layer", None, None).await;
    assert!(run.failed.iter().sum::<usize>() > 0);
}

#[tokio::test]
async fn limit_holds_on_one_server() {
    let server = Server::start();
    run("one server", Some(server.url()), None).await.assert_each_key_ran_once_within_the_limit();
}

#[tokio::test]
async fn limit_holds_on_a_cluster() {
    let cluster = Cluster::start(3, 0).await;
    run("cluster", Some(cluster.url()), None).await.assert_each_key_ran_once_within_the_limit();
}

#[tokio::test]
async fn killed_replica_loses_only_its_own_requests() {
    let server = Server::start();
    let run = run("a replica is killed", Some(server.url()), Some(0)).await;
    assert_eq!(run.failed[1..], [0; REPLICAS as usize - 1]);
    assert!(run.peak() <= LIMIT);

    let mut last = HashMap::new();
    let repeated: Vec<_> = run.queries.iter().filter_map(|query| last.insert(query.key, query.replica)).collect();
    assert_eq!(last.len(), key_count() as usize);
    assert!(repeated.iter().all(|replica| *replica == 0), "queries of these replicas ran again: {repeated:?}");
    // Its running queries, and those whose result was on its way to Redis.
    assert!(repeated.len() <= 2 * LIMIT, "{} queries ran again", repeated.len());
}
