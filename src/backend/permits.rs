//! The store of the permits that limit the executions of a fleet. `protocol::permits` is its protocol.

use std::sync::OnceLock;

use super::{
    Begin, Completed, Fence, Found, Owner, Record, Watch,
    transport::{Port, Sent},
};
pub use crate::protocol::permits::{Claim, Grant, Leases, Reply, Report};
use crate::{key::Key, protocol::lease::Begun};

/// Keeps a pool of permits for each limit.
pub trait PermitStore: Send + Sync {
    /// Opens the port at which grants arrive. Its number stands for this replica in a pool.
    fn port(&self) -> Port;

    /// Applies a report to the pool with this name, and sends the grants of other replicas to their ports.
    fn report<'a>(&'a self, limit: &'a Key, port: u64, report: &'a Report) -> Sent<'a, Reply>;
}

/// A report that travels with a request of a flight, instead of taking its own round trip.
#[derive(Debug)]
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "`Memory` has no round trip to save"))]
pub struct Piggyback {
    pub(crate) limit: Key,
    pub(crate) port: u64,
    pub(crate) report: Report,
    /// Set once the store has applied the report.
    pub(crate) reply: OnceLock<Reply>,
}

/// The two operations of [`Backend`](super::Backend) that can carry a report.
pub trait ReportCarrier: Send + Sync {
    /// Applies the report only if the caller leads, and has no stale record to serve meanwhile.
    fn begin<'a>(&'a self, key: &'a Key, begin: Begin, piggyback: &'a Piggyback) -> Sent<'a, Begun<Found, Watch>>;

    /// Applies the report even if the flight is superseded.
    fn complete<'a>(
        &'a self,
        key: &'a Key,
        owner: Owner,
        fence: Fence,
        record: Record,
        piggyback: &'a Piggyback,
    ) -> Sent<'a, Completed>;
}
