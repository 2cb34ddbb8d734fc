//! Redis's CPU time and traffic for each kind of request, in fleets of several sizes. It prints the sizing table of `README.md`.
//!
//! Replicas are handles in this process, with the settings of `docs/production.md` apart from `verify`. The CPU time is that of the
//! server's process, including system calls, minus that of the idle fleet.

use std::time::{Duration, Instant};

use axum::{Router, body::Body, routing::get};
use http::Request;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use support::{LONG, PATIENCE, Server, cluster::Cluster, noise};
use tokio::{task::JoinSet, time::sleep};
use tower::ServiceExt;
use tower_singleflight::{
    Invalidation, Key, SingleflightLayer,
    backend::{
        Extras, Redis,
        permits::{Leases, Report},
    },
};

const FLEETS: [usize; 3] = [2, 20, 200];
const NODES: usize = 6;
const IN_FLIGHT: usize = 16;

/// A prime, so that each replica reads each of these pages.
const HOT_PAGES: usize = 61;

/// The rank of a client that has just arrived: two days in microseconds.
const NEW_CLIENT: u64 = 48 * 3600 * 1_000_000;

/// What a server has used: microseconds of CPU, and bytes in both directions.
#[derive(Clone, Copy, Default)]
struct Usage {
    micros: f64,
    bytes: f64,
}

struct Meter<'a> {
    servers: &'a [Server],
    /// For each server, per second.
    idle: Vec<Usage>,
}

pub async fn run() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })
        .expect("thousands of sockets are permitted");

    for size in FLEETS {
        println!("{size} replicas");
        requests(size).await;
        permits(size).await;

        let server = Server::start();
        capacity("one server", &server.url(), &[server], size).await;
        let cluster = Cluster::start(NODES, 0).await;
        capacity("a cluster of six", &cluster.url(), &cluster.servers, size).await;
    }
}

async fn requests(size: usize) {
    let servers = [Server::start()];
    let fleet = warm_fleet(&servers[0].url(), size, |layer| layer).await;
    let meter = Meter::new(&servers).await;

    print("idle fleet, per second", &meter.idle);
    print("hit", &meter.each(40_000, |step| send(&fleet, step, "GET", step % HOT_PAGES)).await);
    print("miss", &meter.each(10_000, |step| send(&fleet, step, "GET", HOT_PAGES + step)).await);
    print("first hit", &meter.each(10_000, |step| send(&fleet, step + 1, "GET", HOT_PAGES + step)).await);
    print("write", &meter.each(4000, |step| send(&fleet, step, "PUT", HOT_PAGES + step)).await);
}

async fn permits(size: usize) {
    let servers = [Server::start()];
    let store = connect(&servers[0].url()).await.permit_store().unwrap();
    let meter = Meter { servers: &servers, idle: vec![Usage::default()] };
    let report = |limit: &str, step: usize, replica: usize, held: u64, ranks: Vec<u64>| {
        let store = store.clone();
        let key = Key::builder(limit).finish();
        let report = Report { seq: step as u64, limit: 1, seen: step as u64, held, ranks, leases: Leases::USUAL };
        async move { _ = store.report(&key, (replica % size) as u64, &report).await.unwrap() }
    };
    let join = |limit| meter.each(size, move |replica| report(limit, 0, replica, 0, Vec::new()));

    join("free").await;
    let take_or_return = |step| report("free", step, step / 2, 0, vec![NEW_CLIENT; 1 - step % 2]);
    print("one of the two reports for a free permit", &meter.each(20_000, take_or_return).await);

    join("waiting").await;
    let heartbeat = |step| report("waiting", step, step, 1, vec![NEW_CLIENT - (step % size) as u64 * 1_000_000]);
    print("heartbeat of a waiting replica", &meter.each(20_000, heartbeat).await);

    join("passed").await;
    let pass_on = |step| report("passed", step, step, 0, vec![NEW_CLIENT; 2]);
    print("permit that passes to another replica", &meter.each(4000, pass_on).await);
}

/// Sends 95 % hits, 4 % misses with a permit and 1 % writes, and computes the rate that would fill a core of the busiest server.
async fn capacity(name: &str, url: &str, servers: &[Server], size: usize) {
    let fleet = warm_fleet(url, size, |layer| layer.max_executions(20)).await;
    let meter = Meter::new(servers).await;
    let request = |step| match step % 100 {
        0 => send(&fleet, step / 100, "PUT", HOT_PAGES + step),
        20 | 40 | 60 | 80 => send(&fleet, step / 20, "GET", HOT_PAGES + step),
        _ => send(&fleet, step, "GET", step % HOT_PAGES),
    };

    let used = meter.each(100_000, request).await;
    let rates = used.iter().zip(&meter.idle).map(|(used, idle)| (1e6 - idle.micros) / used.micros);
    println!("  {name:<44} {:>9.0} requests/s", rates.fold(f64::MAX, f64::min));
}

async fn connect(url: &str) -> Redis {
    let builder = Redis::builder("fleet").budget(PATIENCE).command_timeout(PATIENCE);
    builder.outage_cache(Duration::from_secs(30), 64 << 20).connect(url).await.unwrap()
}

async fn warm_fleet(url: &str, size: usize, configure: fn(SingleflightLayer) -> SingleflightLayer) -> Vec<Router> {
    let rules = Invalidation::new().everything().route("PUT /products/{id}", ["/products", "/products/{id}"]);
    let routes = Router::new().route("/products/{id}", get(noise(1000)).put(async || ()));
    let mut fleet = Vec::new();
    for replica in 0..size {
        let layer = SingleflightLayer::new(connect(url).await, "catalog").ttl(LONG).invalidation(rules.clone());
        fleet.push(routes.clone().layer(configure(layer)).with_state(()));
        for page in 0..HOT_PAGES {
            send(&fleet, replica, "GET", page).await;
        }
    }
    fleet
}

fn send(fleet: &[Router], replica: usize, method: &str, page: usize) -> impl Future<Output = ()> + use<> {
    let request = Request::builder().method(method).uri(format!("/products/{page}")).body(Body::empty()).unwrap();
    let response = fleet[replica % fleet.len()].clone().oneshot(request);
    async { assert!(response.await.unwrap().status().is_success()) }
}

fn print(name: &str, used: &[Usage]) {
    println!("  {name:<44} {:>9.1} us {:>9.0} bytes", used[0].micros, used[0].bytes);
}

impl<'a> Meter<'a> {
    async fn new(servers: &'a [Server]) -> Self {
        let meter = Self { servers, idle: vec![Usage::default(); servers.len()] };
        // The five steps overlap, so the result is that of one second.
        Self { idle: meter.each(5, |_| sleep(Duration::from_secs(5))).await, servers }
    }

    /// Runs this many steps, and returns what each server has used for one.
    async fn each<F: Future<Output = ()> + Send + 'static>(
        &self,
        steps: usize,
        step: impl Fn(usize) -> F,
    ) -> Vec<Usage> {
        let before = self.totals().await;
        let start = Instant::now();
        let mut running = JoinSet::new();
        for number in 0..steps {
            if running.len() == IN_FLIGHT {
                running.join_next().await.unwrap().unwrap();
            }
            // Reports must reach Redis in their order, which the scheduler does not keep.
            let started = fakes::job::at_once(step(number));
            running.spawn(async { started.await.unwrap() });
        }
        running.join_all().await;

        let seconds = start.elapsed().as_secs_f64();
        let per_step = |((after, before), idle): ((Usage, Usage), &Usage)| Usage {
            micros: (after.micros - before.micros - idle.micros * seconds) / steps as f64,
            bytes: (after.bytes - before.bytes - idle.bytes * seconds) / steps as f64,
        };
        self.totals().await.into_iter().zip(before).zip(&self.idle).map(per_step).collect()
    }

    async fn totals(&self) -> Vec<Usage> {
        let mut totals = Vec::new();
        for server in self.servers {
            let info: redis::InfoDict = server.run(&["INFO", "cpu", "stats"]).await;
            let sum = |names: [&str; 2]| names.iter().map(|name| info.get::<f64>(name).unwrap()).sum::<f64>();
            let micros = 1e6 * sum(["used_cpu_user", "used_cpu_sys"]);
            totals.push(Usage { micros, bytes: sum(["total_net_input_bytes", "total_net_output_bytes"]) });
        }
        totals
    }
}
