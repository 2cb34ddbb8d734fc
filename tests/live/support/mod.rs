//! Helpers of the live tests: private servers, a proxy that counts and disturbs traffic, and forged data.

pub mod browser;
pub mod calls;
pub mod cluster;
pub mod example;
pub mod fleet;
pub mod forge;
pub mod http2;
pub mod load;
// The benchmarks use the other helpers without this feature.
#[cfg(feature = "contract")]
pub mod locks;
pub mod proxy;
pub mod replica;
pub mod sentinel;
pub mod server;
mod stopwatch;

pub use self::{proxy::Proxy, server::Server, stopwatch::Stopwatch};
