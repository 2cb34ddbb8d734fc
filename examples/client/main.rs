//! Clients of a slow service that send identical requests once, over HTTP and gRPC.
//!
//! Run it with `cargo run --example client`. It needs no Redis. See README.md in this directory.

#[path = "../tonic/greeter.rs"]
#[allow(clippy::allow_attributes_without_reason, unused_qualifications, reason = "generated")]
mod greeter;
mod grpc_client;
mod http_client;
mod reqwest_client;
#[path = "../tonic/service.rs"]
mod service;
mod shared_client;
mod upstream;

use std::{
    collections::BTreeMap,
    iter::repeat_n,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use clap::Parser;
use http::{
    Request, Uri,
    header::{AUTHORIZATION, CACHE_CONTROL},
};
use http_body_util::Empty;
use reqwest::Url;
use tokio::task::JoinSet;
use tower::BoxError;
use tower_singleflight::{
    GrpcSingleflightLayer, SingleflightLayer,
    backend::{Backend, Memory, Redis},
};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let flags = Flags::parse();
    let (requests, work) = (flags.requests.into(), Duration::from_millis(flags.work_ms));
    let memory = Memory::new();
    let mut clients = Vec::new();
    let mut reqwest_clients = Vec::new();
    let mut grpc_layers = Vec::new();
    for _ in 0..flags.workers {
        let (layer, grpc_layer) = match &flags.redis {
            Some(url) => layers(Redis::connect(url, "client").await.map_err(|error| format!("--redis: {error}"))?),
            None => layers(memory.replica()),
        };
        clients.push(http_client::new(layer.clone()));
        reqwest_clients.push(reqwest_client::new(layer)?);
        grpc_layers.push(grpc_layer);
    }
    let uri = match &flags.upstream {
        Some(uri) => uri.clone(),
        None => upstream::start_http(work).await?,
    };
    println!("{} workers want {uri}, {} times each", flags.workers, flags.requests);

    let request = Request::get(&uri).body(Empty::new())?;
    let burst = || {
        let clients = clients.iter().flat_map(|client| repeat_n(client, requests));
        clients.map(|client| http_client::send(client.clone(), request.clone()))
    };
    send("at the same time", burst()).await?;
    send("once more", burst()).await?;
    for (what, name, value) in
        [("with `no-cache`", CACHE_CONTROL, "no-cache"), ("with a token of the caller", AUTHORIZATION, "Bearer caller")]
    {
        let request = Request::get(&uri).header(name, value).body(Empty::new())?;
        send(what, [http_client::send(clients[0].clone(), request)]).await?;
    }

    if flags.upstream.is_none() {
        let url = Url::parse(&uri.to_string())?.join("/greeting")?;
        let clients = reqwest_clients.into_iter().flat_map(|client| repeat_n(client, requests));
        let clients = clients.zip(["en", "fr"].into_iter().cycle());
        let greetings = clients.map(|(client, language)| reqwest_client::greet(client, url.clone(), language));
        send("with reqwest, in two languages", greetings).await?;

        let channel = upstream::start_grpc(work).await?;
        let clients = grpc_layers.into_iter().map(|layer| grpc_client::new(layer, channel.clone()));
        let clients = clients.flat_map(|client| repeat_n(client, requests));
        send("over gRPC", clients.map(grpc_client::say_hello)).await?;
    }
    println!("try: cargo run --example client -- --workers 20");
    Ok(())
}

fn layers(backend: impl Backend + Clone) -> (SingleflightLayer, GrpcSingleflightLayer) {
    // The layer cannot see the address of a `Channel`, so each gRPC upstream needs its own name.
    let grpc = GrpcSingleflightLayer::new(backend.clone(), "greeter");
    (SingleflightLayer::new(backend, "upstream"), grpc)
}

/// Sends requests concurrently, and prints their outcomes.
async fn send<F>(what: &str, requests: impl IntoIterator<Item = F>) -> Result<(), BoxError>
where
    F: Future<Output = Result<String, BoxError>> + Send + 'static,
{
    let start = Instant::now();
    let requests: JoinSet<_> = requests.into_iter().collect();
    let sum = requests.len();
    let mut counts = BTreeMap::new();
    for outcome in requests.join_all().await {
        *counts.entry(outcome?).or_insert(0) += 1;
    }
    let counts: Vec<_> = counts.iter().rev().map(|(outcome, count)| format!("{count} {outcome}")).collect();
    let (asked, took) = (http_client::UPSTREAM_REQUESTS.swap(0, Ordering::Relaxed), start.elapsed().as_millis());
    println!("{what}: {sum} request(s), upstream asked {asked} time(s), {took} ms: {}", counts.join(", "));
    Ok(())
}

/// Sends the same requests from several workers, and shows how many of them reach the upstream.
#[derive(Parser)]
struct Flags {
    /// URL to request. Without it, the program starts slow upstreams for HTTP and gRPC.
    #[arg(long, value_name = "URL")]
    upstream: Option<Uri>,
    /// Redis that the workers share. Without it, they share the memory of this process.
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// Number of workers, each with its own clients and its own backend.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=64))]
    workers: u64,
    /// Number of concurrent requests of each worker.
    #[arg(long, value_name = "N", default_value_t = 25, value_parser = clap::value_parser!(u16).range(1..=1000))]
    requests: u16,
    /// Duration of the work in the upstreams that the program starts.
    #[arg(long, value_name = "N", default_value_t = 500)]
    work_ms: u64,
}
