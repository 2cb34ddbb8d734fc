//! What the tests and benchmarks share: private Redis servers, a proxy that counts and disturbs their traffic, the examples as processes,
//! and clients for them.
//!
//! This package must not depend on `tower-singleflight`. It is a dev-dependency of that crate, so it would enable its features in the tests
//! that run without them, and `cargo test --lib` would compile the crate twice. Helpers that need the crate are in `tests/live/support`
//! and `tests/helpers/histories`.

#[cfg(feature = "examples")]
pub mod browser;
#[cfg(feature = "redis")]
pub mod cluster;
#[cfg(feature = "redis")]
pub mod daemon;
#[cfg(feature = "examples")]
pub mod example;
#[cfg(all(feature = "examples", feature = "redis"))]
mod fleet;
#[cfg(feature = "redis")]
pub mod flights;
#[cfg(feature = "examples")]
pub mod http2;
pub mod json;
#[cfg(feature = "redis")]
pub mod locks;
#[cfg(feature = "log")]
pub mod log;
pub mod matrix;
mod noise;
pub mod platforms;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
pub mod proxy;
#[cfg(feature = "examples")]
pub mod replica;
#[cfg(feature = "redis")]
pub mod sentinel;
#[cfg(feature = "redis")]
pub mod server;
#[cfg(feature = "redis")]
pub mod shards;
pub mod wait;

#[cfg(all(feature = "examples", feature = "redis"))]
pub use self::fleet::Fleet;
pub use self::{
    noise::noise,
    wait::{LONG, MS, PATIENCE, until},
};
#[cfg(feature = "redis")]
pub use self::{proxy::Proxy, server::Server};
