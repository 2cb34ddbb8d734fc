//! Runs the rows of the table of interfaces: `PROGRAM REDIS_URL [WORD...]`. It prints the number of operations and the name of each.
//!
//! The program's module `cache` is either `library.rs` or `minimal.rs`. Both must pass the same assertions.
//!
//! There is no `tracing` subscriber. With one, the layer inspects each of its first 256 requests, and a row would show only that.

pub mod inputs;
pub mod meter;
pub mod operations;
pub mod rows;

use std::env;

use tokio::runtime::Builder;

use self::{meter::Meter, rows::Backend};
use crate::cache::Store;

pub fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [url, words @ ..] = &arguments[..] else { panic!("run `benches/cost/interfaces`") };

    for &(name, backends, sizes, operation) in rows::ROWS {
        for (&backend, size) in backends.iter().flat_map(|backend| sizes.values.map(|size| (backend, size))) {
            let name = format!("{backend:?}: {name}, {size} {}", sizes.unit);
            if !words.is_empty() && !words.iter().any(|word| name.contains(word)) {
                continue;
            }

            let mut meter = Meter::new(url, size >= sizes.costly_from);
            println!("{} {name}", meter.counted);
            // A runtime of its own, so that no task of this row adds to the next one.
            Builder::new_current_thread().enable_all().build().expect("the runtime starts").block_on(async {
                let store = Store::open((backend == Backend::Redis).then_some(url)).await;
                operations::run(operation, size, &store, &mut meter).await;
            });
        }
    }
}
