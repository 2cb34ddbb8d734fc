//! A reverse proxy that sends identical requests to its upstream once.
//!
//! Run it with `cargo run --example reverse-proxy`. It needs no Redis. See README.md in this directory.

mod body;
mod dedicated;
mod failure;
mod flags;
mod front;
mod hop;
mod http1_writer;
mod http2_body;
mod http2_client;
mod http2_server;
#[cfg(feature = "idempotency")]
mod idempotency;
mod informational;
#[path = "../log.rs"]
mod log;
mod reuse;
mod server;
#[cfg(feature = "idempotency")]
mod settle;
#[path = "../shutdown.rs"]
mod shutdown;
mod upstream;
mod websocket;

use std::{
    any::type_name,
    io::{Write, stdout},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use axum::Router;
use http::uri::Authority;
use tokio::{net::TcpListener, time::sleep};
use tower::{BoxError, Layer};
use tower_singleflight::{
    SingleflightLayer,
    backend::{Memory, MemoryOrRedis, Redis},
};

use self::{dedicated::Dedicated, flags::Flags, hop::NAME, reuse::Reused};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let flags = Flags::read();
    #[cfg(feature = "idempotency")]
    if let Some(command) = &flags.command {
        return command.run(flags.redis.as_deref()).await;
    }

    log::write(flags.mode);
    // Connects in the background, so that the proxy starts without Redis too.
    let connect = |url| {
        let builder = Redis::builder(NAME)
            .budget(flags.redis_budget_ms)
            .near_cache(flags.near_cache_mb << 20)
            .outage_cache(flags.outage_ttl_ms, 64 << 20);
        match flags.near_cache_lag_ms {
            Some(lag) => builder.near_cache_lag(lag).connect_lazy(url),
            None => builder.connect_lazy(url),
        }
    };
    let redis = flags.redis.as_deref().map(connect).transpose().map_err(|error| format!("--redis: {error}"))?;
    if let Some(redis) = redis.clone() {
        tokio::spawn(async move { redis.check().await.inspect_err(|error| eprintln!("--redis: {error:?}")) });
    }
    let upstream = match &flags.upstream {
        Some(upstream) => upstream.clone(),
        None => start_slow_upstream().await?,
    };
    let backend = redis.map_or_else(|| Memory::new().into(), MemoryOrRedis::from);
    let layer = SingleflightLayer::new(backend.clone(), NAME)
        .mode(flags.mode)
        .outgoing()
        // The pages are the upstream's, so a new build of the proxy keeps them, also with flags that ignore credentials.
        .build_id("any")
        // No client waits for a refresh, and a response whose clients have left is still cached. `--upstream-timeout-ms` ends both.
        .scope(|call| call)
        // On such a connection, a request without `Authorization` has a user as well.
        .key(|key| if key.head().extensions.get::<Dedicated>().is_some() { key.bypass() } else { key })
        // The client adds this to each response, and nothing reads it there.
        .ignore_extensions([type_name::<Reused>()])
        .stream_followers(flags.stream_followers)
        .share_streams(flags.share_streams)
        .cache_status(true);
    let layer = flags.configure(layer)?;

    let upstream = upstream::new(upstream, &flags, &backend)?;

    let listener =
        TcpListener::bind(flags.listen).await.map_err(|error| format!("--listen {}: {error}", flags.listen))?;
    let url = format!("http://{}", listener.local_addr()?);
    println!("listening on {url}");
    // A script may close the output after the first line.
    let _ = writeln!(stdout(), "try: curl -i {url}/ & curl -i {url}/ & wait");
    let signal = shutdown::signal();
    let stop = async {
        signal.await;
        // Downloads that would begin now could outlast this process.
        backend.begin_shutdown();
    };
    server::serve(listener, layer.layer(upstream), stop).await;
    // Other proxies may wait for responses whose clients have left.
    backend.drain(Duration::from_secs(10)).await;
    Ok(())
}

/// Starts an upstream in this process that counts its responses, and returns its address.
async fn start_slow_upstream() -> Result<Authority, BoxError> {
    static RESPONSES: AtomicU64 = AtomicU64::new(0);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string().parse()?;
    let app = Router::new().fallback(async || {
        sleep(Duration::from_millis(500)).await;
        format!("response {} of the upstream\n", RESPONSES.fetch_add(1, Ordering::Relaxed) + 1)
    });
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(address)
}
