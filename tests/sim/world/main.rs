//! The layer in a world that is not ideal: `cargo sim world`. `docs/internals/world.md` describes it.
//!
//! A seed draws a [`scenario`] and its [`traffic`]. A [`trial`] [runs](run) it with and without the layer, and the [`oracle`] compares
//! the two. The [`verdict`] has the smallest scenario that shows each violation, with a [`timeline`].

mod blocking;
mod client;
mod clock;
mod coverage;
mod database;
mod determinism;
mod feature;
mod handler;
mod history;
mod ladder;
mod log;
mod oracle;
mod page;
mod redis;
mod replica;
mod run;
mod scenario;
mod suite;
mod timeline;
mod traffic;
mod trial;
mod verdict;
mod world;

use std::{env, process::ExitCode};

fn main() -> ExitCode {
    let arguments: Vec<_> = env::args().skip(1).collect();
    if let [flag, seed, features] = &arguments[..]
        && flag == trial::FLAG
    {
        trial::main(seed.parse().expect("the seed is a number"), features.parse().expect("the features exist"));
        return ExitCode::SUCCESS;
    }

    // `cargo sim` passes its filter to all simulations.
    let filters: Vec<_> = arguments.iter().filter(|argument| !argument.starts_with('-')).collect();
    if !filters.is_empty() && !filters.iter().any(|filter| "world".contains(filter.as_str())) {
        return ExitCode::SUCCESS;
    }
    if cfg!(not(target_os = "linux")) {
        println!("left out: the world needs Linux, where it can replace the clocks and random numbers of the system");
        return ExitCode::SUCCESS;
    }
    if suite::run() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
