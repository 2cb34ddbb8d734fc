//! Two replicas of the blog, as processes.

use std::process::Stdio;

use reqwest::{Client, Method, StatusCode, header};
use sqlx::{Connection, PgConnection};
use support::{Server, postgres::Postgres};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};

/// So that the speed of the machine does not decide whether Redis counts as unavailable.
const REDIS_BUDGET_MS: &str = "30000";

#[derive(Debug)]
pub struct Request {
    pub replica: usize,
    pub method: Method,
    pub uri: String,
    pub user: Option<&'static str>,
    pub form: String,
}

pub struct Fleet {
    /// Each process with its URL.
    pub replicas: [(Child, String); 2],
    client: Client,
    _redis: Server,
}

impl Fleet {
    /// Starts the replicas with these flags, an empty database and a new Redis.
    pub async fn start(flags: &[&str], postgres: &Postgres) -> Self {
        let mut connection = PgConnection::connect(&postgres.url).await.unwrap();
        sqlx::raw_sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public").execute(&mut connection).await.unwrap();

        let redis = Server::start();
        let replicas = tokio::join!(start_replica(flags, &redis, postgres), start_replica(flags, &redis, postgres));
        Self { replicas: replicas.into(), client: Client::builder().no_proxy().build().unwrap(), _redis: redis }
    }

    pub async fn send(&self, request: &Request) -> (StatusCode, String) {
        let (_, url) = &self.replicas[request.replica];
        let mut builder = self
            .client
            .request(request.method.clone(), format!("{url}{}", request.uri))
            .header(header::HOST, "blog.test");
        if let Some(user) = request.user {
            builder = builder.bearer_auth(user);
        }
        if !request.form.is_empty() {
            builder =
                builder.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded").body(request.form.clone());
        }

        let response = builder.send().await.unwrap();
        (response.status(), response.text().await.unwrap())
    }

    /// Returns the number of queries that both replicas have sent to PostgreSQL.
    pub async fn queries(&self) -> usize {
        let mut sum = 0;
        for (_, url) in &self.replicas {
            let response = self.client.get(format!("{url}/queries")).send().await.unwrap();
            sum += response.text().await.unwrap().parse::<usize>().unwrap();
        }
        sum
    }
}

async fn start_replica(flags: &[&str], redis: &Server, postgres: &Postgres) -> (Child, String) {
    let budget: &[_] = if flags.contains(&"--redis-budget-ms") { &[] } else { &["--redis-budget-ms", REDIS_BUDGET_MS] };
    let mut process = Command::new(env!("CARGO_BIN_EXE_blog"))
        .args(["--listen", "127.0.0.1:0", "--postgres", &postgres.url])
        .args(["--redis", &redis.url()])
        .args(budget)
        .args(flags)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let line = BufReader::new(process.stdout.take().unwrap()).lines().next_line().await.unwrap();
    (process, line.expect("the replica starts").replace("listening on ", ""))
}
