//! The copies that a replica serves while its store is unavailable.

#![cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only a remote store has outages"))]

use tokio::time::Instant;

use super::{Found, Provenance, Record};
use crate::{key::Key, protocol::near::Known};

/// Copies of results in the memory of this process. They are read only after the store has failed to answer.
pub trait OutageCache: Send + Sync {
    /// Call this before work starts whose result may be kept.
    fn mark(&self, key: &Key) -> Mark;

    /// Keeps a result that the store has not received.
    fn keep(&self, key: &Key, mark: Mark, record: Record);

    /// Returns the copy at any age within its lifetimes, unless it has ended. The caller asks for a verdict.
    ///
    /// The mark is for a result that only stands in for this copy, and is therefore no more current.
    fn recall(&self, key: &Key) -> Option<(Found, Mark)>;

    /// Ends the copies of a key and its variants, and those of work that has started.
    fn end(&self, key: &Key);
}

/// The moment at which a result was known to be current.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    pub(super) at: Instant,
    pub(super) known: Known,
    pub(crate) provenance: Provenance,
}
