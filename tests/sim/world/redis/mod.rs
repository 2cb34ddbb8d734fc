//! A Redis server on the clock of the world, which runs the real scripts of the crate.
//!
//! A real one cannot be paused. `conformance` compares the two.

mod commands;
pub mod conformance;
mod network;
mod resp;
mod scripts;
mod server;

pub use self::{network::Network, server::Server};
