//! A Redis server without a process, which runs the real scripts of the crate on a simulated clock.
//!
//! [`Server`] follows tokio's clock, and [`stepped::Server`] the clock of its owner. `tests/live/conformance.rs` compares their replies with
//! those of a real server.

mod commands;
mod engine;
mod packing;
mod resp;
mod scripts;
mod server;
pub mod stepped;

use std::time::Duration;

pub use self::{
    commands::Snapshot,
    server::{ROUND_TRIP, Server},
};

/// A point in time since the start of the server, or a duration, in milliseconds.
pub type Ms = u64;

/// The wall clock of a server at its start.
pub const EPOCH: Duration = Duration::from_secs(1_800_000_000);
