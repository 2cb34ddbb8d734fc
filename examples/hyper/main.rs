//! A server without a framework: hyper and `tower::ServiceBuilder`, for HTTP/1.1 and HTTP/2.
//!
//! Run it with `cargo run --example hyper`. It needs no Redis. See README.md in this directory.

#[path = "../shutdown.rs"]
mod shutdown;

use std::{
    convert::Infallible,
    io::{Write, stdout},
    net::SocketAddr,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use clap::Parser;
use http::{HeaderValue, Method, Request, Response, StatusCode, header::CACHE_CONTROL};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::{conn::auto::Builder, graceful::GracefulShutdown},
    service::TowerToHyperService,
};
use tokio::{net::TcpListener, select, time::sleep};
use tower::{BoxError, ServiceBuilder};
use tower_singleflight::{
    Outcome, SingleflightLayer,
    backend::{Memory, Redis},
};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let flags = Flags::parse();
    // Connects in the background, so that the server starts without Redis too.
    let redis = flags.redis.as_deref().map(|url| Redis::connect_lazy(url, "hyper")).transpose();
    let redis = redis.map_err(|error| format!("--redis: {error}"))?;
    if let Some(redis) = redis.clone() {
        tokio::spawn(async move { redis.check().await.inspect_err(|error| eprintln!("--redis: {error:?}")) });
    }
    let singleflight = match &redis {
        Some(redis) => SingleflightLayer::new(redis.clone(), "reports"),
        None => SingleflightLayer::new(Memory::new(), "reports"),
    };
    let work = Duration::from_millis(flags.work_ms);
    let service = ServiceBuilder::new()
        .map_response(show_outcome)
        .layer(singleflight.ttl(Duration::from_millis(flags.result_ttl_ms)))
        .service_fn(move |request| report(request, work));
    let service = TowerToHyperService::new(service);

    let listener =
        TcpListener::bind(flags.listen).await.map_err(|error| format!("--listen {}: {error}", flags.listen))?;
    let url = format!("http://{}", listener.local_addr()?);
    println!("listening on {url}");
    // A script may close the output after the first line.
    let _ = writeln!(
        stdout(),
        "try: curl -i --http1.1 {url}/report/7 & curl -i --http2-prior-knowledge {url}/report/7 & wait"
    );
    let mut http = Builder::new(TokioExecutor::new());
    // Closes connections whose client does not complete a request.
    http.http1().timer(TokioTimer::new());
    let connections = GracefulShutdown::new();
    let mut shutdown = pin!(shutdown::signal());
    loop {
        let accepted = select! {
            accepted = listener.accept() => accepted,
            () = &mut shutdown => break,
        };
        let Ok((stream, _)) = accepted else {
            // Usually the process has too many open files. Others close soon.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let connection = http.serve_connection(TokioIo::new(stream), service.clone()).into_owned();
        let connection = connections.watch(connection);
        // An error means that the client has disconnected.
        tokio::spawn(async { drop(connection.await) });
    }
    drop(listener);
    redis.iter().for_each(Redis::begin_shutdown);
    select! {
        () = connections.shutdown() => {}
        () = sleep(Duration::from_secs(10)) => eprintln!("some requests were not answered within 10 s"),
    }
    if let Some(redis) = redis {
        // Other servers may wait for a report that is not stored yet.
        redis.drain(Duration::from_secs(10)).await;
    }
    Ok(())
}

async fn report(request: Request<Incoming>, work: Duration) -> Result<Response<Full<Bytes>>, Infallible> {
    static EXECUTIONS: AtomicU64 = AtomicU64::new(0);
    let mut response = Response::new(Full::default());
    match (request.method(), request.uri().path().strip_prefix("/report/")) {
        (&Method::GET, Some(id)) => {
            let execution = EXECUTIONS.fetch_add(1, Ordering::Relaxed) + 1;
            sleep(work).await;
            let text = format!("report {id}, execution {execution} of process {}\n", std::process::id());
            *response.body_mut() = Full::from(text);
            // Proxies and clients with `http_caching` may share it too.
            response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public"));
        }
        (_, Some(_)) => *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED,
        (_, None) => *response.status_mut() = StatusCode::NOT_FOUND,
    }
    Ok(response)
}

/// Adds the outcome of the request as a header.
fn show_outcome<B>(mut response: Response<B>) -> Response<B> {
    if let Some(outcome) = response.extensions().get::<Outcome>() {
        let outcome = outcome.to_string().try_into().expect("an outcome is visible ASCII");
        response.headers_mut().insert("x-outcome", outcome);
    }
    response
}

/// Serves slow reports over HTTP/1.1 and HTTP/2, and runs concurrent requests for the same report once.
#[derive(Parser)]
struct Flags {
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:3000")]
    listen: SocketAddr,
    /// Redis that several servers share. Without it, requests are coalesced within this process.
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// Duration of the work for a report.
    #[arg(long, value_name = "N", default_value_t = 500)]
    work_ms: u64,
    /// Time for which a report is cached. With 0, only waiting requests share it.
    #[arg(long, value_name = "N", default_value_t = 0)]
    result_ttl_ms: u64,
}
