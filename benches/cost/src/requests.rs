//! Sends the requests of one scenario, and prints a number: `PROGRAM SCENARIO REQUESTS [REDIS_URL]`.
//!
//! The number is that of all allocations. For the scenario `waiting`, it is the bytes that the layer adds to all requests.

use std::{
    alloc::System,
    convert::Infallible,
    fmt::Debug,
    future::{Ready, pending, ready},
    io,
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Empty, Full};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::{runtime::Builder, task::JoinSet, time::sleep};
use tower::{Layer, Service, ServiceExt, service_fn};
use tracing_subscriber::filter::LevelFilter;

use crate::singleflight::{
    Group, HttpCaching, Outcome, SingleflightLayer,
    backend::{Memory, Redis},
};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const TTL: Duration = Duration::from_secs(3600);

/// Every time limit, because valgrind makes both the requests and Redis many times slower.
const PATIENCE: Duration = Duration::from_secs(60);

const HOT: &str = "http://a.test/report/7";

type Line = (&'static str, &'static str);

const PLAIN: [Line; 2] = [("accept", "*/*"), ("user-agent", "cost")];

/// A navigation in Chrome.
const BROWSER: [Line; 14] = [
    ("sec-ch-ua", r#""Chromium";v="140", "Not=A?Brand";v="24", "Google Chrome";v="140""#),
    ("sec-ch-ua-mobile", "?0"),
    ("sec-ch-ua-platform", r#""Windows""#),
    ("upgrade-insecure-requests", "1"),
    (
        "user-agent",
        "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36",
    ),
    (
        "accept",
        "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,image/apng,*/*;q=0.8,application/signed-exchange;v=b3;q=0.7",
    ),
    ("sec-fetch-site", "same-origin"),
    ("sec-fetch-mode", "navigate"),
    ("sec-fetch-user", "?1"),
    ("sec-fetch-dest", "document"),
    ("referer", "http://a.test/reports"),
    ("accept-encoding", "gzip, deflate, br, zstd"),
    ("accept-language", "de-DE,de;q=0.9,en-US;q=0.8,en;q=0.7"),
    ("priority", "u=0, i"),
];

const PROXY: [Line; 3] =
    [("x-forwarded-for", "198.51.100.7"), ("x-forwarded-proto", "https"), ("x-request-id", "9f2c41d07be35a68")];

type Body = Empty<Bytes>;

/// Stands in for the settings in a commit that lacks them.
#[allow(dead_code, reason = "the layer's own methods take precedence")]
trait Settings: Sized {
    fn verify(self, _share: f64) -> Self {
        self
    }

    fn public(self, _is_public: bool) -> Self {
        self
    }
}

impl Settings for SingleflightLayer {}

type Loaded = Result<u64, Infallible>;

/// In a commit that lacks the method, it is compared with `run`.
#[allow(dead_code, reason = "the group's own method takes precedence")]
trait RunBorrowed {
    fn run_borrowed(&self, key: u64, work: fn() -> Ready<Loaded>) -> impl Future<Output = Loaded>;
}

impl RunBorrowed for Group<u64> {
    fn run_borrowed(&self, key: u64, work: fn() -> Ready<Loaded>) -> impl Future<Output = Loaded> {
        self.run(key, work)
    }
}

pub fn main() {
    tracing_subscriber::fmt().with_max_level(LevelFilter::INFO).with_writer(io::sink).init();
    #[cfg(feature = "monitored")]
    metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder().expect("it is the first recorder");

    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [scenario, requests, url @ ..] = &arguments[..] else { panic!("run `benches/cost/run`") };
    let requests = requests.parse().expect("the number of requests");
    let runtime = Builder::new_current_thread().enable_all().build().expect("the runtime starts");

    if scenario == "waiting" {
        println!("{}", runtime.block_on(added_to_waiting(requests)));
    } else {
        runtime.block_on(run(scenario, requests, url.first()));
        let stats = ALLOCATOR.stats();
        println!("{}", stats.allocations + stats.reallocations);
    }
}

/// Each request checks its outcome, so that one that skips Redis cannot pass for a cheap hit.
async fn run(scenario: &str, requests: usize, url: Option<&String>) {
    let memory = Memory::new();
    let redis = match url {
        Some(url) => {
            let builder = Redis::builder("cost").connect_timeout(PATIENCE).budget(PATIENCE).command_timeout(PATIENCE);
            Some(builder.connect(url).await.expect("redis accepts connections"))
        }
        None => None,
    };
    let drain = async || match &redis {
        Some(redis) => redis.drain(PATIENCE).await,
        None => memory.drain(PATIENCE).await,
    };

    let layer = match &redis {
        Some(redis) => SingleflightLayer::new(redis.clone(), "cost").ttl(TTL),
        None => SingleflightLayer::new(memory.clone(), "cost").ttl(TTL),
    };
    let (layer, scenario) = match scenario.strip_suffix(", http_caching") {
        Some(scenario) => (layer.http_caching(HttpCaching::new()), scenario),
        None => (layer, scenario),
    };
    let (layer, scenario) = match scenario.strip_suffix(", verify") {
        // The share is so small that no hit is sampled.
        Some(scenario) => (layer.verify(1e-9), scenario),
        None => (layer, scenario),
    };
    let (layer, scenario) = match scenario.strip_suffix(", public") {
        Some(scenario) => (layer.public(true), scenario),
        None => (layer, scenario),
    };
    let (headers, scenario) = match scenario.rsplit_once(", ") {
        Some((scenario, "browser")) => (BROWSER.to_vec(), scenario),
        Some((scenario, "browser and proxy")) => ([&BROWSER[..], &PROXY].concat(), scenario),
        _ => (PLAIN.to_vec(), scenario),
    };
    let get = |uri| get(uri, &headers);
    let hot = || get(HOT.to_owned());
    let has_tags = scenario == "hit, tags";
    let layer = if has_tags { layer.tags(|_, _| ["report:7", "reports", "author:1"]) } else { layer };
    let service = layer.layer(service_fn(handle));
    assert_eq!(send(service.clone(), hot()).await, Outcome::Led);
    drain().await;
    if has_tags {
        // Only a response that is older than the last purge needs its tags compared.
        layer.handle().purge_tag("report:8").await.expect("the backend can purge");
    }

    match scenario {
        "hit" | "hit, tags" => {
            for _ in 0..requests {
                assert!(matches!(send(service.clone(), hot()).await, Outcome::Hit { .. }));
            }
        }
        "hit, run" | "hit, run_borrowed" => {
            let group = match &redis {
                Some(redis) => Group::new(redis.clone(), "cost").ttl(TTL),
                None => Group::new(memory.clone(), "cost").ttl(TTL),
            };
            group.put(7, &1).await.expect("the backend answers");
            Box::pin(hit_group(&group, requests, scenario == "hit, run_borrowed")).await;
        }
        "64 hits on one key" => {
            for _ in 0..requests / 64 {
                let hits: JoinSet<_> = (0..64).map(|_| send(service.clone(), hot())).collect();
                assert!(hits.join_all().await.iter().all(|outcome| matches!(outcome, Outcome::Hit { .. })));
            }
        }
        "miss" => {
            for number in 0..requests {
                assert_eq!(send(service.clone(), get(format!("http://a.test/cold/{number}"))).await, Outcome::Led);
                // Storing belongs to the miss, and must not share a round trip with the next one by chance.
                drain().await;
            }
        }
        "bypass" => {
            for _ in 0..requests {
                let mut request = hot();
                request.headers_mut().insert("authorization", HeaderValue::from_static("Bearer x"));
                assert!(matches!(send(service.clone(), request).await, Outcome::Bypassed(_)));
            }
        }
        other => panic!("no such scenario: {other}"),
    }
}

async fn hit_group(group: &Group<u64>, requests: usize, borrows: bool) {
    let miss: fn() -> Ready<Loaded> = || ready(Ok(0));
    for _ in 0..requests {
        let value = if borrows { group.run_borrowed(7_u64, miss).await } else { group.run(7_u64, miss).await };
        assert_eq!(value, Ok(1));
    }
}

async fn handle(_: Request<Body>) -> Result<Response<Full<Bytes>>, Infallible> {
    Ok(Response::new(Full::from(&[b'x'; 512][..])))
}

fn get(uri: String, headers: &[Line]) -> Request<Body> {
    let request = headers.iter().fold(Request::get(uri), |request, (name, value)| request.header(*name, *value));
    request.body(Empty::new()).expect("the request is valid")
}

/// Sends a request, and reads the whole response.
async fn send<S, B>(service: S, request: Request<Body>) -> Outcome
where
    S: Service<Request<Body>, Response = Response<B>, Error = Infallible>,
    B: BodyExt<Error: Debug>,
{
    let Ok(response) = service.oneshot(request).await;
    let (head, body) = response.into_parts();
    body.collect().await.expect("the body is complete");
    *head.extensions.get().expect("the layer adds an outcome")
}

async fn added_to_waiting(requests: usize) -> usize {
    let inner = service_fn(async |_: Request<Body>| pending::<Result<Response<Body>, Infallible>>().await);
    let bare = waiting(inner, requests).await;
    waiting(SingleflightLayer::new(Memory::new(), "cost").layer(inner), requests).await - bare
}

/// Returns the bytes of requests that never end.
async fn waiting<S>(service: S, requests: usize) -> usize
where
    S: Service<Request<Body>, Error = Infallible, Response: Send, Future: Send> + Clone + Send + 'static,
{
    let region = Region::new(ALLOCATOR);
    for _ in 0..requests {
        tokio::spawn(service.clone().oneshot(get(HOT.to_owned(), &PLAIN)));
    }
    // On one thread, this task runs after all others have been polled once.
    tokio::spawn(sleep(Duration::from_millis(10))).await.expect("sleeping does not panic");

    let change = region.change();
    change.bytes_allocated - change.bytes_deallocated
}
