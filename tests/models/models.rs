//! The model checks, which [`explore`] every interleaving of a protocol. `./test models` runs them in an optimized build.

mod attempts;
mod explore;
mod flight;
mod lock;
mod near;
mod open_writes;
mod permits;
#[allow(dead_code, unused_imports, reason = "the rest of the crate uses what the models do not")]
#[path = "../../src/protocol/mod.rs"]
mod protocol;
mod purges;
mod records;
mod shared;
mod stamps;
mod writers;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
