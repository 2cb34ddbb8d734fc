//! The costs of calls through a group, compared with a baseline in the same run: `cargo bench --bench flight`.
//!
//! `cargo bench --bench flight -- hits` runs one of [`COSTS`].
//!
//! The parts `fleet`, `harm`, `goodput` and `streams` run only when they are named. So do `proxies` and `downloads`, which need other programs
//! and are started by `benches/peers/run`.

mod cluster;
mod compression;
mod downloads;
mod fleet;
mod goodput;
#[path = "../../examples/tonic/greeter.rs"]
#[allow(clippy::allow_attributes_without_reason, unused_qualifications, reason = "generated")]
mod greeter;
mod harm;
mod hot_key;
mod local;
mod measure;
mod misses;
mod modes;
mod near;
mod proxies;
mod redis;
mod rules;
mod servers;
mod streams;
mod tags;

use std::process::ExitCode;

const COSTS: &str = "local exchanges delay hits latency misses compression hot-key near modes tags rules cluster";

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1).filter(|word| !word.starts_with('-'));
    let part = words.next();
    let words: Vec<_> = words.collect();
    match part.as_deref() {
        Some("harm") => return harm::compare(&words),
        Some("goodput") => return goodput::compare(&words),
        Some("fleet") => {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(fleet::run());
        }
        Some("streams") => streams::run(),
        Some("proxies") => proxies::run(&words),
        Some("downloads") => downloads::run(&words),
        Some(unknown) if !COSTS.split(' ').any(|name| name == unknown) => {
            eprintln!("there is no part `{unknown}`: name one of {COSTS} fleet harm goodput streams");
            return ExitCode::FAILURE;
        }
        _ => costs(part),
    }
    ExitCode::SUCCESS
}

fn costs(part: Option<String>) {
    // One worker, because the server needs a core as well. With more threads than cores this would measure the scheduler.
    let runtime = measure::runtime(1);
    let wanted = move |name: &str| part.as_deref().is_none_or(|part| part == name);
    let cluster = wanted("cluster").then(|| runtime.block_on(support::cluster::Cluster::start(3, 1)));
    let for_rules = wanted("rules").then(|| runtime.block_on(support::cluster::Cluster::start(3, 0)));
    // Spawned, because the future of `block_on` runs on another thread, and each wake-up would cross threads.
    let parts = async move {
        if wanted("local") {
            local::run().await;
        }
        redis::run(&wanted).await;
        if wanted("compression") {
            compression::run().await;
        }
        if wanted("hot-key") {
            hot_key::run().await;
        }
        if wanted("near") {
            near::run().await;
        }
        if wanted("modes") {
            modes::run().await;
        }
        if wanted("tags") {
            tags::run().await;
        }
        if let Some(cluster) = for_rules {
            rules::run(cluster).await;
        }
        if let Some(cluster) = cluster {
            cluster::run(cluster).await;
        }
    };
    runtime.block_on(async { tokio::spawn(parts).await.unwrap() });
}
