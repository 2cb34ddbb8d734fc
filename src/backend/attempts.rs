//! The store of idempotency keys. `protocol::attempts` is its protocol.

use std::time::Duration;

use super::{Watch, transport::Sent};
use crate::key::Key;
pub use crate::protocol::attempts::{Attempt, Ending, Operation, Reply};

/// Keeps an entry for each idempotency key, apart from all cached results.
pub trait AttemptStore: Send + Sync {
    /// Returns a watch that is notified when the attempt ends for which a later `begin` has to wait.
    fn watch(&self, key: &Key) -> Watch;

    /// Applies an operation to the entry of a key.
    fn apply<'a>(&'a self, key: &'a Key, operation: &'a Operation, retention: Duration) -> Sent<'a, Reply>;
}
