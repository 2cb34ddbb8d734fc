//! The helpers of the live tests that need the crate, together with those of the package `support`, which cannot depend on it.

pub mod fleet;
pub mod load;
pub mod locks;
pub mod switch;

pub use fakes::{calls, forge};
pub use support::*;
use tower_singleflight::backend::{Redis, redis::RedisBuilder};

/// Returns a builder with time limits that a busy machine does not reach. `tests/paused` checks the default ones.
pub fn patient(application: &str) -> RedisBuilder {
    let builder = Redis::builder(application).budget(PATIENCE).connect_timeout(PATIENCE);
    builder.command_timeout(PATIENCE).transfer_timeout(PATIENCE)
}
