//! The messages between a replica and the store, and the ranks in them.

use core::time::Duration;

/// The distance between the ranks of two priorities, in microseconds: more than anybody waits.
pub(super) const DAY: u64 = 24 * 3600 * 1_000_000;

/// A replica that has given up the order of arrival reports its waiters as this much older. The pool stores nothing but ranks.
pub(super) const OUT_OF_ORDER: u64 = DAY / 4;

/// The last rank of a report that omits waiters is this plus their number. It sorts after every real rank.
pub(super) const FURTHER: u64 = 4 * DAY;

/// The times for which a report counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leases {
    /// The replica keeps its permits and its places in the queue.
    pub short: Duration,
    /// It counts as a part of the fleet.
    pub member: Duration,
}

impl Leases {
    /// A replica with permits or waiters reports four times per short lease, and an idle one three times per membership,
    /// or twice per short lease while the load of the fleet changes its share.
    pub const USUAL: Self = Self { short: Duration::from_millis(600), member: Duration::from_secs(15) };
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
    /// The ranks of its first waiters, in microseconds from now, and then perhaps one that counts the others.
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
    /// The permits that the fleet holds.
    pub used: u64,
    /// The waiters of the other replicas.
    pub queued_elsewhere: u64,
    /// The best claim of the other replicas.
    pub rival: Option<Claim>,
}

/// The claim of a replica with waiters to the next permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    /// The priority of its first waiter.
    pub priority: u64,
    /// The permits that it holds.
    pub held: u64,
    /// How long that waiter has waited. `None` if some replica has given up the order of arrival.
    pub waited: Option<Duration>,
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
