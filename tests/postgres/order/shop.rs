//! Two replicas of the shop as processes, its database with injected faults, and its clients.

use std::{collections::BTreeSet, fs, process::Stdio};

use reqwest::{Client, Method};
use sqlx::{AssertSqlSafe, PgConnection, PgPool, query_scalar, raw_sql};
use support::{Server, postgres::Postgres, proxy::Proxy, wait::until};
use tempfile::NamedTempFile;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    task::JoinSet,
};

use crate::begins::Begins;

/// A deferred trigger runs within the commit. It waits while a test holds the advisory lock, and fails while `refusals` has a row.
const SCHEMA: &str = "
    CREATE TABLE sessions AS SELECT name, name || '-token' AS token FROM unnest(ARRAY['ada', 'bob']) AS name;
    CREATE TABLE payments (id bigserial PRIMARY KEY, payer text);
    CREATE TABLE products AS SELECT id::int8, 0::int8 AS price FROM generate_series(1, 2) AS id;
    CREATE TABLE refusals (code text);
    CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        PERFORM pg_advisory_xact_lock_shared(1);
        IF EXISTS (SELECT FROM refusals) THEN RAISE 'refused' USING ERRCODE = (SELECT code FROM refusals); END IF;
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER gate AFTER INSERT ON payments INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();
    CREATE CONSTRAINT TRIGGER gate AFTER UPDATE ON products INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate()";

/// While a [`Hold`] has run this, each write waits in its commit.
pub const COMMITS: &str = "SELECT pg_advisory_xact_lock(1)";

/// While a [`Hold`] has run this, each payment waits in its `INSERT`.
pub const INSERTS: &str = "LOCK payments IN EXCLUSIVE MODE";

/// The pages that the writes change. The query shows that a product is purged by its tag, and not only by its URI.
const PAGES: [&str; 2] = ["/payments", "/products/1?currency=EUR"];

pub struct Shop {
    pub processes: Vec<Child>,
    pub replicas: [Replica; 2],
    pub redis: Proxy,
    admin: PgPool,
    log: NamedTempFile,
    postgres: Postgres,
    pub server: Server,
    pub begins: Begins,
}

/// A client of one replica.
#[derive(Clone)]
pub struct Replica {
    pub address: String,
    client: Client,
    user: &'static str,
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub is_hit: bool,
    pub body: String,
}

/// A transaction of the test that keeps a lock.
pub struct Hold(PgConnection);

impl Hold {
    pub async fn release(mut self) {
        raw_sql("ROLLBACK").execute(&mut self.0).await.unwrap();
    }
}

impl Shop {
    /// Starts the replicas with this `--order`, and caches the pages.
    pub async fn start(order: &str) -> Self {
        let server = Server::start();
        let redis = Proxy::start(server.port()).await;
        let postgres = Postgres::start(30);
        let admin = PgPool::connect(&postgres.url).await.unwrap();
        raw_sql(SCHEMA).execute(&admin).await.unwrap();

        let begins = Begins::start(postgres.port).await;
        let url = postgres.url.replace(&format!(":{}", postgres.port), &format!(":{}", begins.port));
        let log = NamedTempFile::new().unwrap();
        let mut processes = Vec::new();
        let mut start = async || {
            let mut process = Command::new(env!("CARGO_BIN_EXE_order-replica"))
                .args(["--order", order, "--redis", &redis.url(), "--postgres", &url])
                .stdout(Stdio::piped())
                .stderr(fs::File::options().append(true).open(&log).unwrap())
                .kill_on_drop(true)
                .spawn()
                .unwrap();
            let address = BufReader::new(process.stdout.take().unwrap()).lines().next_line().await.unwrap();
            processes.push(process);
            let client = Client::builder().no_proxy().build().unwrap();
            Replica { address: address.expect("the replica starts"), client, user: "ada" }
        };
        let replicas = [start().await, start().await];

        let shop = Self { processes, replicas, redis, admin, log, postgres, server, begins };
        assert_eq!(shop.outdated_pages().await, [""; 0]);
        shop
    }

    pub async fn execute(&self, sql: &str) {
        raw_sql(AssertSqlSafe(sql)).execute(&self.admin).await.unwrap();
    }

    pub async fn hold(&self, lock: &str) -> Hold {
        let mut connection = self.postgres.connect().await;
        raw_sql(AssertSqlSafe(format!("BEGIN; {lock}"))).execute(&mut connection).await.unwrap();
        Hold(connection)
    }

    /// Waits until this many queries wait for a lock.
    pub async fn until_blocked(&self, queries: i64) {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
        until(queries, async || query_scalar(sql).fetch_one(&self.admin).await.unwrap()).await;
    }

    pub async fn open_transactions(&self) -> i64 {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction'";
        query_scalar(sql).fetch_one(&self.admin).await.unwrap()
    }

    pub async fn rows(&self) -> BTreeSet<i64> {
        BTreeSet::from_iter(query_scalar("SELECT id FROM payments").fetch_all(&self.admin).await.unwrap())
    }

    pub async fn price(&self) -> i64 {
        query_scalar("SELECT price FROM products WHERE id = 1").fetch_one(&self.admin).await.unwrap()
    }

    /// Reads the pages on the second replica, which caches them. Returns those that differ from the database.
    pub async fn outdated_pages(&self) -> Vec<&'static str> {
        let expected = [format!("{:?}", Vec::from_iter(self.rows().await)), self.price().await.to_string()];
        let mut outdated = Vec::new();
        for (page, expected) in PAGES.into_iter().zip(expected) {
            if self.replicas[1].get(page).await.body != expected {
                outdated.push(page);
            }
        }
        outdated
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Replica {
    pub fn as_user(&self, user: &'static str) -> Self {
        Self { user, ..self.clone() }
    }

    /// Sends a request once. Dropping the future disconnects.
    pub fn send(&self, method: Method, path: &str, key: Option<usize>) -> impl Future<Output = Answer> + use<> {
        let url = format!("http://{}{path}", self.address);
        let mut request =
            self.client.request(method, url).header("host", "shop.test").bearer_auth(format!("{}-token", self.user));
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        async move {
            let response = request.send().await.unwrap();
            let cache_status = response.headers().get("cache-status").map(|value| value.to_str().unwrap());
            let is_hit = cache_status.is_some_and(|value| value.starts_with("shop; hit"));
            Answer { status: response.status().as_u16(), is_hit, body: response.text().await.unwrap() }
        }
    }

    /// Tries up to three times after a 409 or a 5xx, as the clients of a service with timeouts do.
    pub async fn insist(self, method: Method, path: &str, key: Option<usize>) -> Answer {
        for _ in 0..2 {
            let answer = self.send(method.clone(), path, key).await;
            if answer.status != 409 && answer.status < 500 {
                return answer;
            }
        }
        self.send(method, path, key).await
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.clone().insist(Method::GET, path, None).await
    }

    /// Starts one client for each of these keys.
    pub fn start_payments(&self, keys: impl IntoIterator<Item = Option<usize>>) -> JoinSet<Answer> {
        keys.into_iter().map(|key| self.clone().insist(Method::POST, "/payments", key)).collect()
    }

    /// Returns the number of `requests` that have a client, or of `connections` that are in use.
    pub async fn gauge(&self, name: &str) -> usize {
        self.send(Method::GET, &format!("/{name}"), None).await.body.parse().unwrap()
    }

    /// Disconnects these clients, and waits until the replica has noticed.
    pub async fn leave(&self, mut clients: JoinSet<Answer>) {
        clients.shutdown().await;
        until(0, async || self.gauge("requests").await).await;
    }
}

/// Returns the rows that these clients were told of, and fails unless each has received a different one.
pub async fn receipts(clients: JoinSet<Answer>) -> BTreeSet<i64> {
    let answers = clients.join_all().await;
    let ids: BTreeSet<_> = answers.iter().filter_map(|answer| answer.body.parse().ok()).collect();
    assert_eq!(ids.len(), answers.len(), "{answers:?}");
    ids
}
