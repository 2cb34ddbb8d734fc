//! A gRPC service whose slow method runs once for identical concurrent calls, on all servers.
//!
//! Run it with `cargo run --example tonic`. It needs no Redis. See README.md in this directory.

mod demo;
#[allow(clippy::allow_attributes_without_reason, unused_qualifications, reason = "generated")]
mod greeter;
mod service;
#[path = "../shutdown.rs"]
mod shutdown;

use std::{
    io::{Write, stdout},
    net::SocketAddr,
    num::NonZeroUsize,
    time::Duration,
};

use clap::Parser;
use tonic::transport::{Server, server::TcpIncoming};
use tower::BoxError;
use tower_singleflight::{
    GrpcSingleflightLayer,
    backend::{Memory, Redis},
};

use self::{greeter::greeter_server::GreeterServer, service::SlowGreeter};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let flags = Flags::parse();
    let memory = Memory::new();
    let work = Duration::from_millis(flags.work_ms);
    let Some(listen) = flags.listen else {
        let layers = [redis(&flags)?, redis(&flags)?].map(|redis| layer(redis.as_ref(), &memory, &flags));
        demo::run(layers, work).await?;
        println!("try: cargo run --example tonic -- --listen 127.0.0.1:50051");
        return Ok(());
    };
    let redis = redis(&flags)?;
    let layer = layer(redis.as_ref(), &memory, &flags);
    let incoming = TcpIncoming::bind(listen).map_err(|error| format!("--listen {listen}: {error}"))?;
    let address = incoming.local_addr()?;
    println!("listening on http://{address}");
    // A script may close the output after the first line.
    let proto = "-import-path examples/tonic -proto greeter.proto";
    let _ = writeln!(
        stdout(),
        r#"try: grpcurl -plaintext {proto} -d '{{"name": "Ada"}}' {address} greeter.Greeter/SayHello"#
    );
    let signal = shutdown::signal();
    let stop = async {
        signal.await;
        redis.iter().for_each(Redis::begin_shutdown);
    };
    Server::builder()
        .layer(layer)
        .add_service(GreeterServer::new(SlowGreeter::new(work)))
        .serve_with_incoming_shutdown(incoming.with_nodelay(Some(true)), stop)
        .await?;
    if let Some(redis) = redis {
        // Other servers may wait for a greeting that is not stored yet.
        redis.drain(Duration::from_secs(10)).await;
    }
    Ok(())
}

/// Returns the Redis of one server, if there is one.
fn redis(flags: &Flags) -> Result<Option<Redis>, BoxError> {
    // Connects in the background, so that the server starts without Redis too.
    let connect = |url| {
        Redis::builder("greeter")
            .budget(Duration::from_millis(flags.redis_budget_ms))
            .near_cache(flags.near_cache_mb << 20)
            .outage_cache(Duration::from_millis(flags.outage_ttl_ms), 64 << 20)
            .connect_lazy(url)
    };
    let redis = flags.redis.as_deref().map(connect).transpose().map_err(|error| format!("--redis: {error}"))?;
    if let Some(redis) = redis.clone() {
        tokio::spawn(async move { redis.check().await.inspect_err(|error| eprintln!("--redis: {error:?}")) });
    }
    Ok(redis)
}

/// Returns the layer of one server.
fn layer(redis: Option<&Redis>, memory: &Memory, flags: &Flags) -> GrpcSingleflightLayer {
    let layer = match redis {
        Some(redis) => GrpcSingleflightLayer::new(redis.clone(), "greeter"),
        None => GrpcSingleflightLayer::new(memory.replica(), "greeter"),
    };
    let layer = layer.methods(["/greeter.Greeter/SayHello"]);
    match flags.max_executions {
        Some(executions) => layer.max_executions(executions.get()),
        None => layer,
    }
}

/// Serves slow greetings, or shows the executions for many calls.
#[derive(Parser)]
struct Flags {
    /// Address to serve on. Port 0 selects a free port. Without it, the program starts two servers and calls them.
    #[arg(long, value_name = "ADDR")]
    listen: Option<SocketAddr>,
    /// Redis that several servers share. Without it, calls are coalesced within this process.
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// Time for which a call waits for Redis before its server continues without it.
    #[arg(long, value_name = "N", default_value_t = 250, value_parser = clap::value_parser!(u64).range(1..))]
    redis_budget_ms: u64,
    /// Memory for copies of cached results, which then need no exchange with Redis. With 0, there are none.
    #[arg(long, value_name = "N", default_value_t = 0)]
    near_cache_mb: usize,
    /// Time for which a server serves its own copies of cached results while Redis is unavailable. With 0, it keeps none.
    #[arg(long, value_name = "N", default_value_t = 0)]
    outage_ttl_ms: u64,
    /// Number of greetings on which all servers together work concurrently. Default: no limit.
    #[arg(long, value_name = "N")]
    max_executions: Option<NonZeroUsize>,
    /// Duration of the work for a greeting.
    #[arg(long, value_name = "N", default_value_t = 500)]
    work_ms: u64,
}
