//! The time of a request through the layer on `Memory`, compared with an older version of the crate. Both versions run in
//! turns, so that both are subject to the same noise.

mod memory;

use std::{
    convert::Infallible,
    hint::black_box,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{Empty, Full};
use tokio::runtime::{Builder, Runtime};
use tower::{Layer, Service, ServiceExt, service_fn};

const TURNS: usize = 200;
const REQUESTS: u32 = 2_000;
const TTL: Duration = Duration::from_secs(3600);

type Body = Empty<Bytes>;

async fn handle(_: Request<Body>) -> Result<Response<Full<Bytes>>, Infallible> {
    Ok(Response::new(Full::from("hello")))
}

/// Returns a request that is answered from the cache.
fn cacheable() -> Request<Body> {
    let request = Request::get("http://a.test/report/7").header("accept", "*/*").header("user-agent", "cost");
    request.body(Empty::new()).expect("the request is valid")
}

/// Returns a request that bypasses the layer because of its credentials.
fn private() -> Request<Body> {
    let mut request = cacheable();
    request.headers_mut().insert("authorization", http::HeaderValue::from_static("Bearer x"));
    request
}

/// Returns the nanoseconds per request, including the time to create it.
fn turn<S>(runtime: &Runtime, service: &S, request: fn() -> Request<Body>) -> f64
where
    S: Service<Request<Body>, Error = Infallible> + Clone,
{
    runtime.block_on(async {
        let started = Instant::now();
        for _ in 0..REQUESTS {
            let _ = black_box(service.clone().oneshot(request()).await);
        }
        started.elapsed().as_nanos() as f64 / f64::from(REQUESTS)
    })
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn compare<A, B>(runtime: &Runtime, label: &str, current: &A, baseline: &B, request: fn() -> Request<Body>)
where
    A: Service<Request<Body>, Error = Infallible> + Clone,
    B: Service<Request<Body>, Error = Infallible> + Clone,
{
    let (mut new, mut old) = (Vec::new(), Vec::new());
    for _ in 0..TURNS {
        new.push(turn(runtime, current, request));
        old.push(turn(runtime, baseline, request));
    }
    let ratios = new.iter().zip(&old).map(|(new, old)| new / old).collect();
    println!("{label:<8} {:>7.0} ns   baseline {:>7.0} ns   {:.2} x", median(new), median(old), median(ratios));
}

/// Counts requests for Prometheus, and drops the log after it was formatted.
#[cfg(feature = "monitored")]
fn monitor() {
    metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder().expect("it is the first recorder");
    tracing_subscriber::fmt().with_writer(std::io::sink).init();
}

fn main() {
    #[cfg(feature = "monitored")]
    monitor();
    let runtime = Builder::new_current_thread().enable_time().build().expect("the runtime starts");
    let current = current::SingleflightLayer::new(current::backend::Memory::new(), "cost").ttl(TTL);
    let current = current.layer(service_fn(handle));
    let baseline = baseline::SingleflightLayer::new(baseline::backend::Memory::new(), "cost").ttl(TTL);
    let baseline = baseline.layer(service_fn(handle));
    println!("medians of {TURNS} turns of {REQUESTS} requests, including the time to create a request");
    compare(&runtime, "hit", &current, &baseline, cacheable);
    compare(&runtime, "bypass", &current, &baseline, private);
    let current = current::SingleflightLayer::new(current::backend::Memory::new(), "cost").ttl(TTL);
    let current = current.http_caching(current::HttpCaching::new()).layer(service_fn(handle));
    let baseline = baseline::SingleflightLayer::new(baseline::backend::Memory::new(), "cost").ttl(TTL);
    let baseline = baseline.http_caching(baseline::HttpCaching::new()).layer(service_fn(handle));
    println!("with `http_caching`");
    compare(&runtime, "hit", &current, &baseline, cacheable);
    compare(&runtime, "bypass", &current, &baseline, private);
    memory::compare(&runtime);
}
