//! The store of the permits that limit the executions of a fleet. `protocol::permits` is its protocol.

use super::transport::{Port, Sent};
use crate::key::Key;
pub use crate::protocol::permits::{Claim, Grant, Leases, Reply, Report};

/// Keeps a pool of permits for each limit.
pub trait PermitStore: Send + Sync {
    /// Opens the port at which grants arrive. Its number stands for this replica in a pool.
    fn port(&self) -> Port;

    /// Applies a report to the pool with this name, and sends the grants of other replicas to their ports.
    fn report<'a>(&'a self, limit: &'a Key, port: u64, report: &'a Report) -> Sent<'a, Reply>;
}
