//! One payment, whose query times out, whose commit loses its reply, or whose replica is stopped.

use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use sqlx::{AssertSqlSafe, PgConnection, PgPool, query_scalar, raw_sql};
use support::{
    Server,
    postgres::Postgres,
    wait::{PATIENCE, until},
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    process::Child,
    sync::Notify,
    task::JoinHandle,
    time::timeout,
};

use crate::replica::{post, start_replica};

/// A deferred trigger runs within the commit, and this one waits for the advisory lock of the test.
const HOLD_COMMITS: &str = "
    CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(2, 2); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER gate AFTER INSERT ON ledger INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();
    SELECT pg_advisory_lock(2, 2)";

const BLOCKED: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";

struct Bank {
    process: Child,
    address: String,
    admin: PgPool,
    /// Closes the replica's connections to PostgreSQL.
    cut: Arc<Notify>,
    redis: Server,
    postgres: Postgres,
}

impl Bank {
    async fn start() -> Self {
        let redis = Server::start();
        let postgres = Postgres::start(30);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = postgres.url.replace(&postgres.port.to_string(), &listener.local_addr().unwrap().port().to_string());
        let cut = Arc::new(Notify::new());
        tokio::spawn(forward(listener, postgres.port, Arc::clone(&cut)));

        let (process, address) = start_replica(&redis, &url).await;
        let admin = PgPool::connect(&postgres.url).await.unwrap();
        Self { process, address, admin, cut, redis, postgres }
    }

    /// Returns a connection that keeps the locks of `sql` until it is dropped.
    async fn hold(&self, sql: &str) -> PgConnection {
        let mut connection = self.postgres.connect().await;
        raw_sql(AssertSqlSafe(sql)).execute(&mut connection).await.unwrap();
        connection
    }

    async fn count(&self, sql: &str) -> i64 {
        query_scalar(AssertSqlSafe(sql)).fetch_one(&self.admin).await.unwrap()
    }

    /// Returns the client of a payment that waits in its commit.
    async fn start_commit(&self) -> JoinHandle<String> {
        let address = self.address.clone();
        let client = tokio::spawn(async move { answer(&address, "/payments").await });
        until(1, async || self.count(BLOCKED).await).await;
        client
    }

    async fn assert_booked_once(&self, address: &str) {
        let receipt = answer(address, "/payments").await;
        assert_eq!(receipt, format!("201 payment {}\n", self.count("SELECT coalesce(max(id), 0) FROM ledger").await));
        assert_eq!(self.count("SELECT count(*) FROM ledger").await, 1);
    }
}

async fn forward(listener: TcpListener, port: u16, cut: Arc<Notify>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let cut = Arc::clone(&cut).notified_owned();
        let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        tokio::spawn(async move {
            tokio::select! {
                _ = copy_bidirectional(&mut client, &mut server) => {}
                () = cut => {}
            }
        });
    }
}

/// Returns the status and the body. A busy machine can exceed the replica's budget for Redis, so the client retries as it is told to.
async fn answer(address: &str, path: &str) -> String {
    let insist = async {
        loop {
            let response = post(address, path, 7).await.expect("the replica answers");
            let (head, body) = response.split_once("\r\n\r\n").unwrap();
            let status = &head[9..12];
            if status != "409" && (status != "503" || body.starts_with("nothing was booked")) {
                return format!("{status} {body}");
            }
        }
    };
    timeout(PATIENCE, insist).await.expect("no payment hangs")
}

/// Fails if the failure is replayed, or if the first attempt commits once the table is free.
#[tokio::test]
async fn retry_succeeds_after_a_query_has_timed_out() {
    let bank = Bank::start().await;
    let lock = bank.hold("BEGIN; LOCK ledger").await;
    assert_eq!(&answer(&bank.address, "/payments").await[..3], "503");

    drop(lock);
    bank.assert_booked_once(&bank.address).await;
}

/// Fails if a retry runs again, if an operator can release the key during the commit, or if the payment never gets its receipt.
#[tokio::test]
async fn commit_whose_reply_is_lost_is_booked_once() {
    let bank = Bank::start().await;
    let gate = bank.hold(HOLD_COMMITS).await;
    let client = bank.start_commit().await;
    bank.cut.notify_waiters();
    assert_eq!(&client.await.unwrap()[..3], "502");
    assert!(answer(&bank.address, "/payments").await.contains("outcome-unknown"));
    assert_eq!(answer(&bank.address, "/reconcile/ada/7").await, "502 ");

    drop(gate);
    assert_eq!(&answer(&bank.address, "/reconcile/ada/7").await[..3], "200");
    bank.assert_booked_once(&bank.address).await;
}

/// Fails if SIGTERM ends the process before it has stored the receipt.
#[tokio::test]
async fn sigterm_during_a_commit_leaves_no_outcome_unknown() {
    let mut bank = Bank::start().await;
    let gate = bank.hold(HOLD_COMMITS).await;
    bank.start_commit().await.abort();

    kill_process(Pid::from_raw(bank.process.id().unwrap().cast_signed()).unwrap(), Signal::TERM).unwrap();
    until(true, async || TcpStream::connect(&bank.address).await.is_err()).await;
    drop(gate);
    assert!(timeout(PATIENCE, bank.process.wait()).await.expect("the replica exits").unwrap().success());

    let (_successor, address) = start_replica(&bank.redis, &bank.postgres.url).await;
    bank.assert_booked_once(&address).await;
}
