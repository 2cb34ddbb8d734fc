//! Decides if a replica may use its own copy of a record without asking the store.
//!
//! The store sends a message for each change. A replica notes the number of changes before it reads a record. The copy is usable as
//! long as this number stays the same, and as long as the replica has proof that messages arrive: it sends itself one again and again,
//! through the store. Messages on one connection keep their order, so all changes from before the last proof have arrived with it.
//!
//! With a *lag*, a copy is a hit only for that long after a proof was sent, and a writer returns that long after the store has applied its
//! change. A read that starts later therefore needs a proof from after the change, which arrives behind its message. A reader records
//! its lag in the store before each periodic proof, and a writer reads it after its change. If it finds none, the next proof comes later too.
//!
//! Redis's `CLIENT TRACKING` is not used, because several managed services lack it, and Redis would have to remember
//! every key that each replica has read.

pub mod schedule;

use core::time::Duration;
use std::collections::BTreeMap;

use super::time::{Instant, Local};

/// A copy is not used if its record may have been changed longer ago than this.
pub const BOUND: Duration = Duration::from_secs(2);

/// The lag of a near cache that has no other.
pub const DEFAULT_LAG: Duration = Duration::from_millis(20);

/// The store keeps a recorded lag for this long.
pub const LAG_HOLD: Duration = Duration::from_secs(5);

/// Returns whether a periodic proof may follow a lag that was `recorded` then. The hits that it admits must end before the [`LAG_HOLD`].
pub fn is_lag_held(recorded: Instant<Local>, now: Instant<Local>) -> bool {
    now.since(recorded) + BOUND < LAG_HOLD
}

/// Why a proof was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProofKind {
    /// Several times within the [`BOUND`], and only after checks that the server is still the primary, and has its data.
    Periodic,
    /// By the [`schedule`]. It lacks those checks, so it counts only for the lag.
    Requested,
}

/// The changes that a replica knows when it starts to read a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Known {
    /// The number of connections so far. Messages can be lost between two of them.
    pub connections: u64,
    /// The number of changes of this record, or of others that are counted with it.
    pub changes: u32,
}

/// The connections on which a replica receives messages.
#[derive(Clone, Debug, Default, Hash)]
pub struct Inboxes {
    connections: u64,
    /// For each server: when the last periodic proof was sent that this replica has received since the last new connection.
    proofs: BTreeMap<u64, Option<Instant<Local>>>,
    /// When the last proof of either kind was sent. A lag needs it, and is only used with one server.
    latest: Option<Instant<Local>>,
}

impl Inboxes {
    /// Adds a server, from which no message has arrived yet. Returns its number.
    pub fn added(&mut self) -> u64 {
        let server = self.proofs.keys().next_back().map_or(0, |last| last + 1);
        self.connected(server);
        server
    }

    /// A server sends messages on a new connection. Earlier ones may be lost.
    pub fn connected(&mut self, server: u64) {
        self.proofs.insert(server, None);
        self.start_over();
    }

    /// A server has no more records.
    pub fn removed(&mut self, server: u64) {
        if self.proofs.remove(&server).is_some() {
            self.start_over();
        }
    }

    /// Messages may have been lost, so all servers must prove again that they deliver.
    ///
    /// Suppose that one node of a cluster is down, and another one reconnects. The last proof of the dead node must not count, or
    /// the store would seem to be back, and the copies that serve the outage would end.
    pub fn start_over(&mut self) {
        self.connections += 1;
        self.proofs.values_mut().for_each(|proof| *proof = None);
    }

    /// A message to this replica itself has arrived, which it sent at `sent`.
    pub fn proved(&mut self, server: u64, kind: ProofKind, sent: Instant<Local>) {
        self.latest = self.latest.max(Some(sent));
        if let (Some(proof), ProofKind::Periodic) = (self.proofs.get_mut(&server), kind) {
            *proof = (*proof).max(Some(sent));
        }
    }

    /// Returns the number of connections so far.
    pub fn connections(&self) -> u64 {
        self.connections
    }

    /// Returns the end of the time in which copies are usable. It is the origin of the clock if a proof is missing.
    pub fn usable_until(&self) -> Instant<Local> {
        let oldest = self.proofs.values().min().copied().flatten();
        oldest.map_or(Instant::ZERO, |proof| proof.after(BOUND))
    }

    /// Returns the end of the time in which copies are hits. A `lag` shortens it, unless it is zero.
    pub fn hits_until(&self, lag: Duration) -> Instant<Local> {
        match self.latest {
            Some(latest) if !lag.is_zero() => self.usable_until().min(latest.after(lag)),
            _ => self.usable_until(),
        }
    }
}
