//! A limit of concurrent executions for the whole fleet, as pure values. `docs/internals/permits.md` describes the protocol.
//!
//! The store has a [`Pool`] per limit, and each replica a [`Share`]. A replica reports its whole state: how many permits it holds, and who is
//! first in its queue. The pool gives free permits to the oldest waiters in the fleet, and tells their replicas by message. Grants are a
//! running total, so a message or a report that is lost or repeated changes nothing that the next one does not mend.

mod pool;
mod share;
#[cfg(test)]
mod tests;

use core::time::Duration;

pub use self::{
    pool::Pool,
    share::{Priority, Share, Ticket},
};

/// The times for which a report counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leases {
    /// The replica keeps its permits and its places in the queue.
    pub short: Duration,
    /// It keeps its permits if it is known to be connected: its runtime may only be busy.
    pub long: Duration,
    /// It counts as a part of the fleet.
    pub member: Duration,
}

impl Leases {
    /// A replica with permits or waiters reports four times per short lease, and an idle one three times per membership.
    pub const USUAL: Self =
        Self { short: Duration::from_millis(1200), long: Duration::from_secs(5), member: Duration::from_secs(15) };
}

/// The state of one replica, for the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Report {
    /// Grows with each report, so that a late one is ignored.
    pub seq: u64,
    /// The number of permits in the fleet.
    pub limit: u64,
    /// The total of grants that the replica knows, including those that it has given itself.
    pub seen: u64,
    /// The permits in use.
    pub held: u64,
    /// The ranks of its first waiters, in microseconds from now. The lowest rank in the fleet is next.
    pub ranks: Vec<u64>,
    /// The times for which the reports of all replicas count.
    pub leases: Leases,
}

/// What the store has granted to a replica. It arrives in a [`Reply`], or by message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Grant {
    /// The number of the replica's last report.
    pub seq: u64,
    /// The total of its grants.
    pub granted: u64,
    /// The size of the fleet.
    pub replicas: u64,
}

/// The answer to a [`Report`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Reply {
    /// The grants of the replica.
    pub grant: Grant,
    /// The store did not know the replica.
    pub is_new: bool,
    /// The lowest rank on the other replicas, in microseconds from now. It is zero if the fleet exceeds its limit.
    pub rival: Option<u64>,
}

impl Grant {
    /// Returns the message. `permits.lua` writes the same format.
    pub fn encode(self) -> Vec<u8> {
        [self.seq, self.granted, self.replicas].map(u64::to_be_bytes).concat()
    }

    /// Parses a message.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let &[seq, granted, replicas] = message.as_chunks().0.first_chunk()?;
        let [seq, granted, replicas] = [seq, granted, replicas].map(u64::from_be_bytes);
        Some(Self { seq, granted, replicas })
    }
}
