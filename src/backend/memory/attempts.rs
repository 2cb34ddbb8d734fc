//! The idempotency keys of [`Memory`]: the pure model with a clock, notices and limits.

use std::{future::ready, time::Duration};

use super::{Memory, store::Store};
use crate::{
    backend::{
        BackendError, ErrorKind, Watch,
        attempts::{AttemptStore, Operation, Reply},
        transport::Sent,
    },
    key::Key,
    protocol::{attempts::Entry, lease::Notice},
};

/// The time between two searches for expired keys, each of which visits all keys.
const SWEEP: Duration = Duration::from_secs(1);

impl AttemptStore for Memory {
    fn watch(&self, key: &Key) -> Watch {
        self.watches.arm(key)
    }

    fn apply<'a>(&'a self, key: &'a Key, operation: &'a Operation, retention: Duration) -> Sent<'a, Reply> {
        let mut store = self.store();
        let now = store.now();
        let Store { attempts, capacity, max_bytes, .. } = &mut *store;
        if attempts.swept.is_none_or(|swept| now.since(swept) >= SWEEP) {
            attempts.entries.retain(|_, entry| !entry.is_expired(now));
            attempts.bytes = attempts.entries.values().map(Entry::bytes).sum();
            attempts.swept = Some(now);
        }

        // Removing a key to make room would let its request run again.
        let is_full = attempts.entries.len() >= *capacity || attempts.bytes >= *max_bytes;
        if is_full && matches!(operation, Operation::Begin { .. }) && !attempts.entries.contains_key(key) {
            let message = "`Memory` has no room for another idempotency key; raise its capacity or `max_bytes`, or shorten the retention";
            return Box::pin(ready(Err(BackendError::new(ErrorKind::Refused, message))));
        }

        let mut entry = attempts.entries.remove(key).unwrap_or_default();
        attempts.bytes -= entry.bytes();
        let (reply, waiting) = entry.apply(now, self.inbox, operation, retention);
        if !entry.is_expired(now) {
            attempts.bytes += entry.bytes();
            attempts.entries.insert(key.clone(), entry);
        }
        store.send(key, waiting.into_iter().map(|inbox| (inbox, Notice::Retry)).collect(), None);
        Box::pin(ready(Ok(reply)))
    }
}
