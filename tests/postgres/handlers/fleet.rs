//! Two replicas as processes, their database with injected faults, and their clients.

use std::{fs, process::Stdio};

use reqwest::{Client, Method};
use rustix::process::{Pid, Signal, kill_process};
use sqlx::{AssertSqlSafe, PgConnection, PgPool, query_scalar, raw_sql};
use support::{
    Server,
    postgres::Postgres,
    proxy::Proxy,
    wait::{PATIENCE, until},
};
use tempfile::NamedTempFile;
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    task::JoinSet,
    time::timeout,
};

/// The views count the queries that read them. The deferred trigger runs within the commit.
const SCHEMA: &str = "
    CREATE SEQUENCE loads;
    CREATE SEQUENCE checks;
    CREATE FUNCTION load() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
        IF nextval('loads') = 1 THEN PERFORM pg_advisory_xact_lock_shared(2); END IF;
        RETURN true;
    END $$;
    CREATE TABLE stored (id uuid PRIMARY KEY, text text CHECK (text <> 'invalid'));
    CREATE VIEW notes AS SELECT * FROM stored WHERE (SELECT load());
    CREATE TABLE members AS SELECT 1::int8 AS user_id, '00000000-0000-0000-0000-000000000000'::uuid AS note_id;
    CREATE VIEW grants AS SELECT * FROM members WHERE (SELECT nextval('checks')) > 0;

    CREATE TABLE stock AS SELECT 7::int8 AS id, 1::int8 AS items, 0::int8 AS fence;
    CREATE TABLE sales (item int8);
    CREATE TABLE leader AS SELECT 0::int8 AS fence;
    CREATE TABLE messages (id bigserial, process int8, fence int8);

    CREATE TABLE products AS SELECT id, 100::int8 AS cents FROM generate_series(1::int8, 3) AS id;
    CREATE VIEW prices AS SELECT * FROM products WHERE (SELECT load());
    CREATE TABLE customers (name, discount) AS VALUES ('ada', 10), ('bob', 20);

    CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        PERFORM pg_advisory_xact_lock_shared(1);
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER gate AFTER INSERT OR UPDATE ON stored INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();
    CREATE CONSTRAINT TRIGGER gate AFTER UPDATE ON products INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();
    CREATE CONSTRAINT TRIGGER gate AFTER INSERT ON sales INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();
    CREATE CONSTRAINT TRIGGER gate AFTER UPDATE ON messages INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate()";

/// While a [`Hold`] has run this, each write waits in its commit.
pub const COMMITS: &str = "SELECT pg_advisory_xact_lock(1)";

/// While a [`Hold`] has run this, the very first query for notes hangs.
pub const FIRST_LOAD: &str = "SELECT pg_advisory_xact_lock(2)";

pub const MEMBER: i64 = 1;

pub struct Fleet {
    pub replicas: [Replica; 2],
    /// The replicas reach Redis through this proxy.
    pub link: Proxy,
    pub redis: Server,
    admin: PgPool,
    log: NamedTempFile,
    postgres: Postgres,
}

pub struct Replica {
    pub process: Child,
    output: Lines<BufReader<ChildStdout>>,
    pub address: String,
    client: Client,
}

/// A transaction of the test that keeps a lock.
pub struct Hold(PgConnection);

impl Hold {
    pub async fn release(mut self) {
        raw_sql("ROLLBACK").execute(&mut self.0).await.unwrap();
    }
}

impl Fleet {
    /// Starts the replicas with this `--recipe`.
    pub async fn start(recipe: &str) -> Self {
        let redis = Server::start();
        let link = Proxy::start(redis.port()).await;
        let postgres = Postgres::start(30);
        let admin = PgPool::connect(&postgres.url).await.unwrap();
        raw_sql(SCHEMA).execute(&admin).await.unwrap();

        let log = NamedTempFile::new().unwrap();
        let start = async || {
            let mut process = Command::new(env!("CARGO_BIN_EXE_handlers-replica"))
                .args(["--recipe", recipe, "--redis", &link.url(), "--postgres", &postgres.url])
                .stdout(Stdio::piped())
                .stderr(fs::File::options().append(true).open(&log).unwrap())
                .kill_on_drop(true)
                .spawn()
                .unwrap();
            let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
            let address = output.next_line().await.unwrap().expect("the replica starts");
            Replica { process, output, address, client: Client::builder().no_proxy().build().unwrap() }
        };
        let replicas = [start().await, start().await];
        Self { replicas, link, redis, admin, log, postgres }
    }

    /// Starts this many clients, which alternate between the replicas.
    pub fn burst(&self, clients: usize, method: &Method, path: &str, body: &'static str) -> JoinSet<String> {
        self.replicas.iter().cycle().take(clients).map(|replica| replica.send(MEMBER, method, path, body)).collect()
    }

    pub async fn execute(&self, sql: &str) {
        raw_sql(AssertSqlSafe(sql)).execute(&self.admin).await.unwrap();
    }

    pub async fn number(&self, sql: &str) -> i64 {
        query_scalar(AssertSqlSafe(sql)).fetch_one(&self.admin).await.unwrap()
    }

    /// Returns the number of `loads` or of permission `checks` so far.
    pub async fn count(&self, sequence: &str) -> i64 {
        self.number(&format!("SELECT last_value - 1 + is_called::int FROM {sequence}")).await
    }

    pub async fn hold(&self, lock: &str) -> Hold {
        let mut connection = self.postgres.connect().await;
        raw_sql(AssertSqlSafe(format!("BEGIN; {lock}"))).execute(&mut connection).await.unwrap();
        Hold(connection)
    }

    /// Waits until this many queries wait for a lock.
    pub async fn until_blocked(&self, queries: i64) {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
        until(queries, async || self.number(sql).await).await;
    }

    /// Waits until the replicas together have this many `requests` with a client, or `connections` in use.
    pub async fn until_gauge(&self, name: &str, expected: usize) {
        until(expected, async || self.replicas[0].gauge(name).await + self.replicas[1].gauge(name).await).await;
    }

    /// Disconnects these clients, and waits until the replicas have noticed.
    pub async fn leave(&self, mut clients: JoinSet<String>) {
        clients.shutdown().await;
        self.until_gauge("requests", 0).await;
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Replica {
    /// Returns the status and the body. Dropping the future disconnects.
    pub fn send(
        &self,
        user: i64,
        method: &Method,
        path: &str,
        body: &'static str,
    ) -> impl Future<Output = String> + use<> {
        let request = self.client.request(method.clone(), format!("http://{}{path}", self.address));
        let request = request.header("x-user", user).body(body).timeout(PATIENCE);
        async {
            let response = request.send().await.unwrap();
            format!("{} {}", response.status().as_u16(), response.text().await.unwrap()).trim().to_owned()
        }
    }

    async fn gauge(&self, name: &str) -> usize {
        let answer = self.send(MEMBER, &Method::GET, &format!("/{name}"), "").await;
        answer.strip_prefix("200 ").unwrap().parse().unwrap()
    }

    pub fn id(&self) -> i64 {
        self.process.id().expect("the replica runs").into()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.id().try_into().unwrap()).unwrap(), signal).unwrap();
    }

    /// Sends SIGTERM, and waits until the server has stopped. The process may still run.
    pub async fn stop_server(&mut self) {
        self.signal(Signal::TERM);
        let line = timeout(PATIENCE, self.output.next_line()).await.expect("the server stops").unwrap();
        assert_eq!(line.as_deref(), Some("the server has stopped"));
    }

    pub async fn until_exit(&mut self) {
        assert!(timeout(PATIENCE, self.process.wait()).await.expect("the replica exits").unwrap().success());
    }
}
