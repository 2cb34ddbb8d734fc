//! Cached pages: public ones, one per user, and an editor that publishes and purges them.
//!
//! Run it with `cargo run --example pages`. It needs no Redis. See README.md in this directory.

use std::{
    io::{Write, stdout},
    net::SocketAddr,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use axum::{
    BoxError, Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, header::COOKIE},
    routing::{get, post},
};
use clap::Parser;
use tokio::{net::TcpListener, time::sleep};
use tower_singleflight::{
    Identity, Invalidation, SingleflightLayer,
    backend::{Memory, Redis},
    middleware::Handle,
};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let flags = Flags::parse();
    let redis = match &flags.redis {
        Some(url) => Some(Redis::connect(url, "magazine").await.map_err(|error| format!("--redis: {error}"))?),
        None => None,
    };
    let pages = match &redis {
        Some(redis) => SingleflightLayer::new(redis.clone(), "pages"),
        None => SingleflightLayer::new(Memory::new(), "pages"),
    };
    // The header `Cache-Status` shows if a page was cached.
    let pages = pages.ttl(Duration::from_secs(60)).cache_status(true);

    // These pages are the same for everyone, so their handlers receive no cookies, and all users share them.
    let public = pages.clone().public(true);
    // A successful PUT invalidates the page of the article. The front page lists the article, so it changes too.
    let public = public.invalidation(Invalidation::new().also(|_| ["/"]));
    // Each user has a separate page. With real sessions, verify the cookie outside the layer, and partition by the user.
    let per_user = pages.clone().identity(Identity::new().partition_by(|request| request.headers.get(COOKIE).cloned()));

    let app = Router::new()
        .route("/", get(async || render("front page").await))
        .route("/articles/{id}", get(article).put(publish))
        .route_layer(public)
        .merge(Router::new().route("/account", get(account)).route_layer(per_user))
        .route("/purge", post(purge).with_state(pages.handle()));

    let listener =
        TcpListener::bind(flags.listen).await.map_err(|error| format!("--listen {}: {error}", flags.listen))?;
    let url = format!("http://{}", listener.local_addr()?);
    println!("listening on {url}");
    // A script may close the output after the first line.
    let _ = writeln!(stdout(), "try: curl -i {url}/articles/7 {url}/articles/7");
    let _ = writeln!(stdout(), "publish: curl -i -X PUT {url}/articles/7");
    axum::serve(listener, app).with_graceful_shutdown(shutdown_signal()).await?;
    if let Some(redis) = redis {
        // Other replicas may wait for a page that is not stored yet.
        redis.drain(Duration::from_secs(10)).await;
    }
    Ok(())
}

async fn article(Path(id): Path<u64>) -> String {
    render(&format!("article {id}")).await
}

/// Changes an article. A real service checks the editor, and stores the text.
async fn publish(Path(_id): Path<u64>) -> StatusCode {
    StatusCode::NO_CONTENT
}

async fn account(headers: HeaderMap) -> String {
    let user = headers.get(COOKIE).and_then(|cookie| cookie.to_str().ok()).unwrap_or("a guest");
    render(&format!("account of {user}")).await
}

/// Purges the URI in the body, for all users. A real service checks the editor here too.
async fn purge(State(pages): State<Handle>, uri: String) -> Result<StatusCode, (StatusCode, String)> {
    match pages.invalidate(uri).await {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))),
    }
}

/// Renders a page slowly, and counts.
async fn render(page: &str) -> String {
    static RENDERED: AtomicU64 = AtomicU64::new(0);
    sleep(Duration::from_millis(500)).await;
    let number = RENDERED.fetch_add(1, Ordering::Relaxed) + 1;
    format!("{page}, rendering {number} of process {}\n", std::process::id())
}

/// Waits for Ctrl-C or SIGTERM.
async fn shutdown_signal() {
    #[cfg(unix)]
    let terminate = async {
        use tokio::signal::unix::{SignalKind, signal};
        signal(SignalKind::terminate()).expect("SIGTERM can be handled").recv().await
    };
    #[cfg(not(unix))]
    let terminate = std::future::pending::<()>();
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate => {}
    }
}

/// Serves cached pages.
#[derive(Parser)]
struct Flags {
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:3000")]
    listen: SocketAddr,
    /// Redis that several replicas share. Without it, pages are cached in this process.
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
}
