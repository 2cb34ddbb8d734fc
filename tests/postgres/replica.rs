//! One replica of a service on PostgreSQL, and its clients.
//!
//! It prints `ready`, and waits for a line. Then it requests its keys, and prints a line for each response: the status, and for a success
//! when its handler has started and ended, in microseconds since 1970. It prints `query` when a handler starts.

use std::{
    io::stdin,
    time::{Duration, SystemTime},
};

use axum::{
    BoxError, Router,
    body::{Body, to_bytes},
    extract::{Path, Request},
    http::StatusCode,
    routing::get,
};
use clap::Parser;
use sqlx::{Connection, PgConnection};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tower::ServiceExt;
use tower_singleflight::{SingleflightLayer, backend::Redis};

/// So that the speed of the machine does not decide whether Redis counts as unavailable.
const PATIENCE: Duration = Duration::from_secs(30);

/// PostgreSQL notes the start and the end of each query itself.
const QUERY: &str = "INSERT INTO queries SELECT $1, $2, statement_timestamp(), clock_timestamp() FROM pg_sleep(0.1)";

#[derive(Parser)]
struct Flags {
    #[arg(long)]
    postgres: String,
    /// Without it, there is no layer.
    #[arg(long)]
    redis: Option<String>,
    #[arg(long)]
    max_executions: usize,
    #[arg(long)]
    replica: i32,
    /// Each client gives up after this time, and tries again.
    #[arg(long)]
    patience_ms: Option<u64>,
    keys: Vec<i32>,
}

fn now() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is set").as_micros()
}

/// Each query has its own connection: the idle ones of four pools would exceed `max_connections` by themselves.
async fn query(postgres: &str, key: i32, replica: i32) -> sqlx::Result<String> {
    println!("query");
    let started = now();
    let mut connection = PgConnection::connect(postgres).await?;
    sqlx::query(QUERY).bind(key).bind(replica).execute(&mut connection).await?;
    connection.close().await?;
    Ok(format!("{started} {}", now()))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let Flags { postgres, redis, max_executions, replica, patience_ms, keys } = Flags::parse();
    let page =
        async move |Path(key)| query(&postgres, key, replica).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR);
    let mut app = Router::new().route("/{key}", get(page));
    if let Some(url) = redis {
        let redis = Redis::builder("shop").budget(PATIENCE).command_timeout(PATIENCE).connect(&url).await?;
        app = app.layer(
            SingleflightLayer::new(redis, "pages").ttl(Duration::from_secs(3600)).max_executions(max_executions),
        );
    }

    let read_line = || spawn_blocking(|| stdin().read_line(&mut String::new()));
    println!("ready");
    read_line().await??;

    let patience = patience_ms.map_or(Duration::MAX, Duration::from_millis);
    for key in keys {
        let app = app.clone();
        tokio::spawn(async move {
            let response = loop {
                let request = Request::get(format!("/{key}")).header("host", "shop.test").body(Body::empty());
                if let Ok(Ok(response)) = timeout(patience, app.clone().oneshot(request.expect("it is valid"))).await {
                    break response;
                }
            };
            let status = response.status().as_u16();
            let body = to_bytes(response.into_body(), 100).await.expect("the body is whole");
            println!("{status} {}", String::from_utf8_lossy(&body));
        });
        sleep(Duration::from_millis(1)).await;
    }

    // Other replicas may still wait for results of this one, so it stays until its input ends.
    read_line().await??;
    Ok(())
}
