//! The costs of hits and writes in a layer with 100 invalidation rules, on a single server and on a cluster, and the memory
//! that a million writes leave behind.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use axum::body::Body;
use http::{Method, Request, Response};
use support::{Server, cluster::Cluster};
use tokio::task::JoinSet;
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{Invalidation, SingleflightLayer};

use crate::{
    measure::{connect, percentile, ping},
    tags::resident,
};

const RULES: usize = 100;

const ROUNDS: usize = 2000;

pub async fn run(cluster: Cluster) {
    println!("{RULES} rules that all match the write ({ROUNDS} rounds, medians)");
    let server = Server::start();
    let mut connection = server.connection().await;
    let rule = |rules: Invalidation, number| rules.route("/items/{id}", [&*format!("/list{number}/{{id}}")]);
    let rules = (0..RULES).fold(Invalidation::new().everything(), rule);

    for (topology, url) in [("single", server.url()), ("cluster", cluster.url())] {
        let redis = connect(&url).await;
        for (name, invalidation) in [("none", Invalidation::new()), ("rules", rules.clone())] {
            let layer = SingleflightLayer::new(redis.clone(), name).ttl(Duration::from_secs(3600));
            let handler =
                service_fn(|_: Request<Body>| async { Ok::<_, Infallible>(Response::new(Body::from("page"))) });
            let app = layer.invalidation(invalidation).layer(handler);

            let mut times: [Vec<Duration>; 3] = Default::default();
            for _ in 0..ROUNDS {
                for (times, (method, uri)) in
                    times.iter_mut().zip([(Method::GET, "/list7/2"), (Method::PUT, "/items/1")])
                {
                    let request = Request::builder().method(method).uri(uri).body(Body::empty()).unwrap();
                    let start = Instant::now();
                    app.clone().oneshot(request).await.unwrap();
                    times.push(start.elapsed());
                }
                times[2].push(ping(&mut connection).await);
            }

            let [hit, write, ping] = times.map(|mut times| {
                times.sort_unstable();
                percentile(&times, 50)
            });
            println!("  {topology:8} {name:6} hit {hit:>9.1?}  write {write:>9.1?}  ping {ping:>9.1?}");
        }
    }
    distinct_writes().await;
}

async fn distinct_writes() {
    const WRITERS: usize = 100;
    const STEP: usize = 250_000;

    println!("writes to distinct paths, each of which purges a new tag");
    let server = Server::start();
    let rules = Invalidation::new().route("/items/{id}", ["/items/{id}"]);
    let layer = SingleflightLayer::new(connect(&server.url()).await, "writes").ttl(Duration::from_secs(3600));
    let handler = service_fn(|_: Request<Body>| async { Ok::<_, Infallible>(Response::new(Body::empty())) });
    let app = layer.invalidation(rules).layer(handler);

    for start in (0..4).map(|step| step * STEP) {
        let writers = (0..WRITERS).map(|writer| {
            let app = app.clone();
            async move {
                for id in (start + writer..start + STEP).step_by(WRITERS) {
                    app.clone()
                        .oneshot(Request::put(format!("/items/{id}")).body(Body::empty()).unwrap())
                        .await
                        .unwrap();
                }
            }
        });
        writers.collect::<JoinSet<_>>().join_all().await;

        let info: String = server.run(&["INFO", "memory"]).await;
        let redis = info.lines().find_map(|line| line.strip_prefix("used_memory_human:")).unwrap();
        let keys: usize = server.run(&["DBSIZE"]).await;
        println!("  {:>9} writes: process {} MiB, Redis {redis} in {keys} keys", start + STEP, resident() >> 20);
    }
}
