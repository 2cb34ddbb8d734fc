//! A web service whose replicas gather statistics one at a time, with a `Mutex`.
//!
//! Run it with `cargo run --example gather-stats`. It needs no Redis. See README.md in this directory.

mod service;
#[path = "../shutdown.rs"]
mod shutdown;
mod stats;

use std::{
    io::{Write, stdout},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use axum::{BoxError, Router, routing::get};
use clap::Parser;
use redis::Client;
use tokio::net::TcpListener;
use tower_singleflight::{
    Mutex,
    backend::{Memory, Redis},
    mutex::Nodes,
};

use self::{service::Service, stats::Store};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let flags = Flags::parse();
    // Connects in the background, so that the service starts without Redis too.
    let nodes = flags.redis.iter().map(|url| Redis::connect_lazy(url, "gather-stats"));
    let nodes = nodes.collect::<Result<Vec<_>, _>>().map_err(|error| format!("--redis: {error}"))?;
    let (lock, store) = match flags.redis.first() {
        Some(url) => {
            let client = Client::open(url.as_str()).map_err(|error| format!("--redis: {error}"))?;
            (Nodes::from(nodes.clone()), Store::Redis(client))
        }
        None => (Memory::new().into(), Store::Memory(Default::default())),
    };
    let mutex = Mutex::new(lock, "stats:gather").ttl(Duration::from_millis(flags.lock_ttl_ms)).metadata(&flags.replica);
    let service = Service {
        mutex,
        store,
        replica: flags.replica,
        work: Duration::from_millis(flags.work_ms),
        wait: Duration::from_millis(flags.wait_ms),
    };

    let listener =
        TcpListener::bind(flags.listen).await.map_err(|error| format!("--listen {}: {error}", flags.listen))?;
    let url = format!("http://{}", listener.local_addr()?);
    println!("listening on {url}");
    // A script may close the output after the first line.
    let _ = writeln!(stdout(), "try: curl -w '\\n' {url}/gather_stats & curl -w '\\n' {url}/gather_stats & wait");
    axum::serve(listener, app(Arc::new(service))).with_graceful_shutdown(shutdown::signal()).await?;
    if let Some(redis) = nodes.first() {
        // The lock is released in the background.
        redis.drain(Duration::from_secs(10)).await;
    }
    Ok(())
}

fn app(service: Arc<Service>) -> Router {
    Router::new()
        .route("/gather_stats", get(service::gather_stats))
        .route("/who", get(service::who))
        .route("/healthz", get(async || "ok\n"))
        .with_state(service)
}

/// Gathers statistics, one replica at a time.
#[derive(Parser)]
struct Flags {
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8081")]
    listen: SocketAddr,
    /// Redis with the lock and the statistics. Repeat the flag for several servers, which decide about the lock by majority.
    /// Without it, both are in this process.
    #[arg(long, value_name = "URL")]
    redis: Vec<String>,
    /// Name of this replica. By default its process id.
    #[arg(long, value_name = "NAME", default_value_t = std::process::id().to_string())]
    replica: String,
    /// Duration of the work.
    #[arg(long, value_name = "N", default_value_t = 2000)]
    work_ms: u64,
    /// Time for which a request waits for the lock.
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    wait_ms: u64,
    /// Time after which the lock of a replica that died is free.
    #[arg(long, value_name = "N", default_value_t = 5000, value_parser = clap::value_parser!(u64).range(10..))]
    lock_ttl_ms: u64,
}
