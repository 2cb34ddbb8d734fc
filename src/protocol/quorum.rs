//! Quorum decisions and validity times of a lock, as pure values.
//!
//! On one node, a lock is a lease. On several independent nodes it follows
//! [Redlock](https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/): a contender holds the lock while more
//! than half of the nodes grant it to its token. The contender measures this time on its own monotonic clock.

use core::time::Duration;

use super::time;

type Instant = time::Instant<time::Local>;

/// Nodes expire keys with a precision of a millisecond. Every lease is shortened by this time in addition to the drift.
const EXPIRY_PRECISION: Duration = Duration::from_millis(2);

/// The time that a contender waits for the remaining nodes once some have answered.
pub const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(20);

/// A waiting contender accepts a grant only if at least 7/8 of its validity time is left.
const MAX_ELAPSED_PART: u32 = 8;

/// A lease as a contender requests it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestedLease {
    /// The length of the lease on each node.
    pub ttl: Duration,
    /// The part that the holder does not use, because clocks may run at different speeds.
    pub drift: Duration,
}

impl RequestedLease {
    /// Creates a lease of `ttl`. The drift is `drift_factor` of it and 2 ms.
    pub fn new(ttl: Duration, drift_factor: f64) -> Self {
        Self { ttl, drift: ttl.mul_f64(drift_factor).saturating_add(EXPIRY_PRECISION) }
    }

    /// Returns the end of the validity time if the first request was sent at `sent`. No node granted the lease earlier.
    pub fn valid_until(&self, sent: Instant) -> Instant {
        sent.after(self.ttl.saturating_sub(self.drift))
    }
}

/// The answer of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Vote {
    /// The node did what was requested.
    Yes,
    /// The node refused.
    No,
    /// The node failed or did not answer. It may have executed the request, or may do so later.
    Unknown,
}

/// The result of asking all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QuorumResult {
    /// More than half of the nodes agreed.
    Reached,
    /// So many nodes refused that more than half cannot agree.
    Refused,
    /// So many nodes failed that more than half cannot agree.
    Failed,
    /// Refusals and failures together prevent a quorum. Later votes may turn this into `Refused` or `Failed`.
    Mixed,
}

/// The votes of the nodes on one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QuorumVotes {
    nodes: usize,
    yes: usize,
    no: usize,
    unknown: usize,
}

impl QuorumVotes {
    /// Creates an empty count for this number of nodes.
    pub const fn new(nodes: usize) -> Self {
        Self { nodes, yes: 0, no: 0, unknown: 0 }
    }

    /// Returns the smallest number of nodes that is more than half.
    pub const fn quorum(&self) -> usize {
        self.nodes / 2 + 1
    }

    /// Counts a vote. Each node votes once.
    pub fn count(&mut self, vote: Vote) {
        match vote {
            Vote::Yes => self.yes += 1,
            Vote::No => self.no += 1,
            Vote::Unknown => self.unknown += 1,
        }
    }

    /// Returns the result as soon as no later vote can change whether the quorum is reached.
    pub fn result(&self) -> Option<QuorumResult> {
        let spare = self.nodes - self.quorum();
        if self.yes >= self.quorum() {
            Some(QuorumResult::Reached)
        } else if self.no > spare {
            Some(QuorumResult::Refused)
        } else if self.unknown > spare {
            Some(QuorumResult::Failed)
        } else if self.no + self.unknown > spare {
            Some(QuorumResult::Mixed)
        } else {
            None
        }
    }
}

/// The time during which a holder may rely on its lock.
///
/// A validity that has ended never starts again, even if a late answer confirms the lock: the holder may already have reacted
/// to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LockValidity {
    until: Instant,
}

impl LockValidity {
    /// Begins after a quorum has answered an attempt whose first request was sent at `sent`. Returns `None` if the answers
    /// took so long that the lease may be over.
    pub fn of_attempt(now: Instant, sent: Instant, lease: RequestedLease) -> Option<Self> {
        let until = lease.valid_until(sent);
        (now < until).then_some(Self { until })
    }

    /// Begins after a quorum has sent grants to a waiting contender whose last attempt was sent at `sent`. The leases began
    /// later. Returns `None` if so much time has passed that a new attempt is better.
    pub fn of_grants(now: Instant, sent: Instant, lease: RequestedLease) -> Option<Self> {
        let whole = lease.valid_until(sent).since(sent);
        let validity = Self::of_attempt(now, sent, lease)?;
        (validity.until.since(now) >= whole - whole / MAX_ELAPSED_PART).then_some(validity)
    }

    /// Returns the end.
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Returns whether the holder may rely on its lock.
    pub fn is_valid(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Applies an extension that is about to be sent. One that shortens the lease counts from now on, because it may take
    /// effect without an answer.
    pub fn start_extension(&mut self, sent: Instant, lease: RequestedLease) {
        self.until = self.until.min(lease.valid_until(sent));
    }

    /// Applies the result of an extension whose first request was sent at `sent`. A refusal ends the validity. A failure
    /// leaves it as it was.
    pub fn finish_extension(&mut self, now: Instant, sent: Instant, lease: RequestedLease, result: QuorumResult) {
        match result {
            QuorumResult::Reached if self.is_valid(now) => self.until = lease.valid_until(sent),
            QuorumResult::Refused => self.end(now),
            QuorumResult::Reached | QuorumResult::Failed | QuorumResult::Mixed => {}
        }
    }

    /// Ends it now, unless it has ended before.
    pub fn end(&mut self, now: Instant) {
        self.until = self.until.min(now);
    }
}

/// The grants that a waiting contender has received, and the time of its next attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GrantWait {
    /// By node: true if the node has granted the lock.
    granted: Vec<bool>,
    retry_at: Instant,
}

impl GrantWait {
    /// Waits for grants of this number of nodes until `retry_at`.
    pub fn new(nodes: usize, retry_at: Instant) -> Self {
        Self { granted: vec![false; nodes], retry_at }
    }

    /// Returns the time of the next attempt.
    pub fn retry_at(&self) -> Instant {
        self.retry_at
    }

    /// Adds the grant of a node. Returns whether a quorum has granted the lock. Otherwise the contender waits a moment for the
    /// other nodes, because a release reaches them one after the other.
    pub fn add_grant(&mut self, now: Instant, node: usize) -> bool {
        self.granted[node] = true;
        let granted = self.granted.iter().filter(|granted| **granted).count();
        self.retry_at = self.retry_at.min(now.after(STRAGGLER_TIMEOUT));
        granted >= QuorumVotes::new(self.granted.len()).quorum()
    }

    /// Makes the next attempt due at once.
    pub fn retry_now(&mut self, now: Instant) {
        self.retry_at = self.retry_at.min(now);
    }

    /// Returns the time until a quorum of the nodes could be free, given the rest of each lease that a node reported.
    /// Returns `None` if too few nodes reported one.
    pub fn time_until_free(nodes: usize, leases: impl IntoIterator<Item = Duration>) -> Option<Duration> {
        let mut leases: Vec<_> = leases.into_iter().collect();
        leases.sort_unstable();
        // All other nodes were free or did not answer.
        let spare = nodes - QuorumVotes::new(nodes).quorum();
        (leases.len() > spare).then(|| leases[leases.len() - spare - 1])
    }
}

#[cfg(test)]
mod tests;
