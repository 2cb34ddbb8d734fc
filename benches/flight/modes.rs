//! The time that each mode adds to a small request. Run it with `--all-features` to include the metrics and the live page.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use http_body_util::{BodyExt, Full};
use support::Server;
use tokio::task::yield_now;
use tower::{Layer, Service, ServiceExt, service_fn};
use tower_singleflight::{
    Mode, SingleflightLayer,
    backend::{Memory, Redis},
};

const ROUNDS: usize = 200;

/// The requests of a round. The tasks of shadow mode run after each round.
const BATCH: u32 = 50;

async fn page(_: Request<Full<Bytes>>) -> Result<Response<Full<Bytes>>, Infallible> {
    Ok(Response::builder().header("content-type", "application/json").body(Full::from(&[b'x'; 256][..])).unwrap())
}

/// Returns the median time of a request until its client has the body, and that with the work of background tasks that need no network.
async fn measure<S, B>(service: S, last_header: &'static str) -> (Duration, Duration)
where
    S: Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible> + Clone,
    B: Body<Error: std::fmt::Debug>,
{
    let (mut own, mut all) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let started = Instant::now();
        for _ in 0..BATCH {
            let request = Request::get("/products/7").header("host", "shop.test").header("accept", "*/*");
            let request = request.header("user-agent", "bench").header(last_header, "x").body(Full::default()).unwrap();
            std::hint::black_box(service.clone().oneshot(request).await.unwrap().into_body().collect().await.unwrap());
        }
        own.push(started.elapsed() / BATCH);
        yield_now().await;
        all.push(started.elapsed() / BATCH);
        // Lets the answers of Redis arrive.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    own.sort();
    all.sort();
    (own[ROUNDS / 2], all[ROUNDS / 2])
}

pub async fn run() {
    let server = Server::start();
    let redis = Redis::connect(&server.url(), "bench").await.unwrap();
    let ttl = Duration::from_secs(3600);
    let on_memory = |mode| SingleflightLayer::new(Memory::new(), "bench").ttl(ttl).mode(mode);
    let on_redis = SingleflightLayer::new(redis, "bench").ttl(ttl).mode(Mode::Shadow);

    let (bare, _) = measure(service_fn(page), "dnt").await;
    println!("added to a request of {} ns: for its client, and with background tasks", bare.as_nanos());
    for (label, layer, last_header) in [
        ("bypass", on_memory(Mode::On), "authorization"),
        ("off", on_memory(Mode::Off), "dnt"),
        ("shadow on `Memory`", on_memory(Mode::Shadow), "dnt"),
        ("shadow on Redis", on_redis, "dnt"),
        ("shadow, key outside the sample", on_memory(Mode::Shadow).shadow_sample(1e-9), "dnt"),
    ] {
        let (own, all) = measure(layer.layer(service_fn(page)), last_header).await;
        let added = |time: Duration| time.saturating_sub(bare).as_nanos();
        println!("  {label:<44} {:>9} ns {:>9} ns", added(own), added(all));
    }
}
