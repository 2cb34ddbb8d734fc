//! One replica of a service in production: an axum server with Redis, metrics, a log, the live page and a clean shutdown.
//!
//! Run it with `cargo run --example axum`. It needs no Redis. See README.md in this directory.

#[path = "../log.rs"]
mod log;
mod metrics;
mod replica;
#[path = "../shutdown.rs"]
mod shutdown;

use std::{
    io::{Write, stdout},
    net::SocketAddr,
    num::NonZeroUsize,
    sync::Arc,
    time::Duration,
};

use axum::{
    BoxError, Router,
    extract::Request,
    http::{StatusCode, header::AUTHORIZATION},
    middleware::{map_request, map_response_with_state},
    routing::{get, post},
};
use clap::Parser;
use tokio::net::TcpListener;
#[cfg(feature = "admin")]
use tower_singleflight::admin::LivePage;
use tower_singleflight::{
    Identity, Limits, Mode, Mutex, SingleflightLayer, WarmUp,
    backend::{Memory, MemoryOrRedis, Redis},
};

use self::replica::Replica;

#[tokio::main]
#[expect(clippy::redundant_closure_for_method_calls, reason = "only the closure is generic over the lifetime")]
async fn main() -> Result<(), BoxError> {
    let flags = Flags::parse();
    log::write(flags.mode);
    if flags.metrics && !cfg!(feature = "metrics") {
        return Err("--metrics: build this example with `--features metrics`".into());
    }
    // Before the layer and the connections, which have metrics.
    let metrics = flags.metrics.then(metrics::record).transpose()?;
    // Connects in the background, so that the replica starts without Redis too.
    let connect = |url| {
        Redis::builder("shop")
            .budget(Duration::from_millis(flags.redis_budget_ms))
            .near_cache(flags.near_cache_mb << 20)
            .outage_cache(Duration::from_millis(flags.outage_ttl_ms), 64 << 20)
            .connect_lazy(url)
    };
    let redis = flags.redis.as_deref().map(connect).transpose().map_err(|error| format!("--redis: {error}"))?;
    if let Some(redis) = redis.clone() {
        tokio::spawn(async move { redis.check().await.inspect_err(|error| eprintln!("--redis: {error:?}")) });
    }
    let backend = redis.map_or_else(|| Memory::new().into(), MemoryOrRedis::from);
    let cleanup = Mutex::new(backend.clone(), "cleanup");
    let singleflight = SingleflightLayer::new(backend.clone(), "reports")
        .mode(flags.mode)
        // No handler reads a header, so all clients receive the reports of the warm-up.
        .key(|key| key.trust_vary())
        .ttl(Duration::from_millis(flags.result_ttl_ms))
        .limits(Limits::new().lease_ttl(Duration::from_millis(flags.lock_ttl_ms)));
    let singleflight = match flags.max_executions {
        Some(executions) => singleflight.max_executions(executions.get()),
        None => singleflight,
    };
    let replica = Arc::new(Replica::new(flags.replica, Duration::from_millis(flags.work_ms), cleanup.label("cleanup")));

    // The innermost layer decides, so each clone replaces the router's settings for its route.
    let by_words = singleflight.clone().key(|key| key.only_query(["q"]));
    // The handler must check no permission, because a hit skips it. Otherwise, use a `Group` after the check.
    let for_all_staff = singleflight.clone().identity(Identity::new().ignore_header("authorization"));
    // Otherwise a router without this login, as on another port, could serve the report to anyone.
    let for_all_staff = for_all_staff.key(|key| key.part("staff"));
    let staff = Router::new()
        .route("/staff/report/{id}", get(replica::report))
        .route_layer(for_all_staff)
        // Outside the clone, so that it also runs for cache hits.
        .route_layer(map_request(require_staff));
    let app = Router::new()
        .route("/report/{id}", get(replica::report).delete(replica::delete))
        .route("/search", get(replica::search).layer(by_words))
        .merge(staff)
        .route_layer(singleflight)
        .route_layer(map_response_with_state(Arc::clone(&replica), replica::count_outcome))
        // Layers apply only to the routes before them.
        .route("/stats", get(replica::stats))
        .route("/cleanup", post(replica::cleanup))
        .with_state(replica)
        .merge(metrics.unwrap_or_default());
    #[cfg(feature = "admin")]
    let app = if flags.live_page { app.nest_service("/singleflight", LivePage::new(backend.clone())) } else { app };

    // Other replicas can start at the same time: each report runs once.
    let reports = (1..=flags.warm_up).map(|report| format!("http://localhost/report/{report}"));
    for report in WarmUp::new(&app).run(reports).await {
        eprintln!("--warm-up: {report}");
    }

    let listener =
        TcpListener::bind(flags.listen).await.map_err(|error| format!("--listen {}: {error}", flags.listen))?;
    let url = format!("http://{}", listener.local_addr()?);
    println!("listening on {url}");
    // A script may close the output after the first line.
    let _ = writeln!(stdout(), "try: curl -iw '\\n' {url}/report/7 & curl -iw '\\n' {url}/report/7 & wait");
    let (signal, stopping) = (shutdown::signal(), backend.clone());
    let stop = async move {
        signal.await;
        stopping.begin_shutdown();
    };
    axum::serve(listener, app).with_graceful_shutdown(stop).await?;
    // Other replicas may wait for a report that is not stored yet.
    backend.drain(Duration::from_secs(10)).await;
    Ok(())
}

/// Admits two fixed tokens. A real service verifies a signature or looks up a session here.
async fn require_staff(request: Request) -> Result<Request, StatusCode> {
    let token = request.headers().get(AUTHORIZATION);
    let is_staff = token.is_some_and(|token| token == "Bearer ann" || token == "Bearer bob");
    if is_staff { Ok(request) } else { Err(StatusCode::UNAUTHORIZED) }
}

/// Serves slow reports, and runs concurrent requests for the same report once on all replicas.
#[derive(Parser)]
struct Flags {
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:3000")]
    listen: SocketAddr,
    /// Redis that the replicas share. Without it, requests are coalesced within this process.
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// `on`, `off`, or `shadow`: shares nothing, and reports what `on` would share.
    #[arg(long, default_value_t = Mode::On)]
    mode: Mode,
    /// Duration of the work for a report.
    #[arg(long, value_name = "N", default_value_t = 200)]
    work_ms: u64,
    /// Time for which a report is cached. With 0, only waiting requests share it.
    #[arg(long, value_name = "N", default_value_t = 0)]
    result_ttl_ms: u64,
    /// Number of reports that are cached before the replica accepts requests. Needs `--result-ttl-ms`.
    #[arg(long, value_name = "N", default_value_t = 0)]
    warm_up: u64,
    /// Time after which a replica that died is replaced as the leader.
    #[arg(long, value_name = "N", default_value_t = 5000, value_parser = clap::value_parser!(u64).range(10..))]
    lock_ttl_ms: u64,
    /// Time for which a request waits for Redis before this replica continues without it.
    #[arg(long, value_name = "N", default_value_t = 250, value_parser = clap::value_parser!(u64).range(1..))]
    redis_budget_ms: u64,
    /// Memory for copies of cached results, which then need no exchange with Redis. With 0, there are none.
    #[arg(long, value_name = "N", default_value_t = 0)]
    near_cache_mb: usize,
    /// Time for which this replica serves its own copies of cached reports while Redis is unavailable. With 0, it keeps none.
    #[arg(long, value_name = "N", default_value_t = 60_000)]
    outage_ttl_ms: u64,
    /// Number of reports on which all replicas together work concurrently. Default: no limit.
    #[arg(long, value_name = "N")]
    max_executions: Option<NonZeroUsize>,
    /// Name of this replica in its reports. By default its process id.
    #[arg(long, value_name = "NAME", default_value_t = std::process::id().to_string())]
    replica: String,
    /// Serves metrics for Prometheus at `/metrics`. Needs the feature `metrics`.
    #[arg(long)]
    metrics: bool,
    /// Serve the live page at /singleflight. It has no authentication.
    #[cfg(feature = "admin")]
    #[arg(long)]
    live_page: bool,
}
