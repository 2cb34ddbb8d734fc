//! The values that are refreshed before they expire.

use std::{collections::HashMap, sync::Mutex};

use crate::{backend::Fence, key::Digest, sync::lock};

/// The number of requests for a value near its end after which it is refreshed.
///
/// With a single one, a key that is requested once per TTL would run its work twice as often. With two, requests come faster than the
/// work takes, so one of them would probably wait.
const REQUESTS: usize = 2;

/// The number of keys at which all are forgotten. A forgotten key costs one more exchange with the store.
const CAPACITY: usize = 4096;

/// Counts the requests for each value that expires soon.
#[derive(Debug, Default)]
pub(super) struct NearExpiry(Mutex<HashMap<Digest, (Fence, usize)>>);

impl NearExpiry {
    /// Counts requests that have received the value with this fence. Returns `true` once per value, when it should be refreshed.
    pub(super) fn is_due(&self, key: Digest, fence: Fence, requests: usize) -> bool {
        let mut counts = lock(&self.0);
        if counts.len() >= CAPACITY && !counts.contains_key(&key) {
            counts.clear();
        }
        let count = counts.entry(key).or_default();
        if count.0 != fence {
            *count = (fence, 0);
        }
        let before = count.1;
        count.1 = before.saturating_add(requests);
        before < REQUESTS && count.1 >= REQUESTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_refreshed_once_after_its_second_request() {
        let near_expiry = NearExpiry::default();
        let due = |key, fence, requests| near_expiry.is_due(Digest([key; 16]), Fence(fence), requests);
        assert_eq!([due(1, 1, 1), due(2, 1, 1), due(1, 1, 1), due(1, 1, 1)], [false, false, true, false]);
        assert_eq!([due(1, 2, 1), due(1, 2, 9), due(1, 2, 1)], [false, true, false], "after it was replaced");
        assert_eq!([due(3, 1, 5), due(3, 1, 5)], [true, false]);
    }

    /// Fails if keys that are no longer requested use memory for ever.
    #[test]
    fn count_of_keys_is_bounded() {
        let near_expiry = NearExpiry::default();
        for key in 0..100_000_u128 {
            near_expiry.is_due(Digest(key.to_be_bytes()), Fence(1), 1);
        }
        assert!(near_expiry.0.lock().unwrap().len() <= CAPACITY);
    }
}
