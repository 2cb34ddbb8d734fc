//! Tells a difference between concurrent executions from a change over time.
//!
//! With a TTL, nearly all requests are compared with a cached fingerprint, which is older than they are. A result that differs for each
//! user would then look like one that was edited once. So each execution is also compared with the previous one on this replica.

use std::sync::Mutex;

use tokio::time::Instant;

use crate::sync::lock;

/// The number of keys that are remembered. A key replaces another one with the same slot.
const SLOTS: usize = 1024;

/// The last execution of recent keys.
pub(super) struct Overlaps(Box<[Mutex<Option<Execution>>]>);

#[derive(Clone, Copy)]
pub(super) struct Execution {
    /// A hash of the key.
    pub(super) key: u64,
    /// The hash of the result.
    pub(super) digest: u64,
    pub(super) started: Instant,
    pub(super) ended: Instant,
    /// The time at which the fingerprint that it has received or produced was stored.
    pub(super) stored: Instant,
}

impl Overlaps {
    pub(super) fn new() -> Self {
        Self((0..SLOTS).map(|_| Mutex::default()).collect())
    }

    /// Remembers an execution. Returns whether the previous one of its key ran at the same time, and had another result.
    pub(super) fn differs_from_concurrent(&self, new: Execution) -> bool {
        self.replace(new)
            .is_some_and(|last| last.digest != new.digest && new.started < last.ended && last.started < new.ended)
    }

    /// Returns the last execution of a key.
    pub(super) fn last(&self, key: u64) -> Option<Execution> {
        lock(&self.0[key as usize % SLOTS]).filter(|last| last.key == key)
    }

    /// Remembers an execution, and returns the previous one of its key.
    pub(super) fn replace(&self, new: Execution) -> Option<Execution> {
        lock(&self.0[new.key as usize % SLOTS]).replace(new).filter(|last| last.key == new.key)
    }
}
