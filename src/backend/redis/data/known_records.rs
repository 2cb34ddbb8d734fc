//! Records that this process knows to be fresh.

use std::{sync::Arc, time::Duration};

use quick_cache::sync::Cache;
use tokio::time::Instant;

use super::record;
use crate::{
    backend::{Fence, Found, Tags},
    key::{Digest, Key},
};

/// The greatest number of known records.
const CAPACITY: usize = 16_384;

/// A record with more tags is known without them, so that the memory stays bounded.
const MAX_TAGS: usize = 32;

/// A record in Redis that this process has read or written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownRecord {
    /// The fence of the flight that wrote it.
    pub(crate) fence: Fence,
    /// The earliest possible time at which it was stored, so that an age measured from here is never too small.
    pub(crate) stored: Instant,
    /// The end of its fresh time. It can be replaced or deleted earlier, which a read detects by its fence.
    pub(crate) fresh_until: Instant,
    /// The size of the whole record in bytes. It may have been compressed to less.
    pub(crate) size: usize,
    /// They show without a read that the record is purged. `None` if it has none, or too many.
    pub(crate) tags: Option<Arc<Tags>>,
}

impl KnownRecord {
    /// Describes a record that had its age after `sent`, so that an age which is measured from there is never too small.
    pub(crate) fn new(found: &Found, size: usize, sent: Instant) -> Self {
        let Found { fence, age, lifetimes, ref tags, .. } = *found;
        let stored = sent.checked_sub(age).unwrap_or(sent);
        let left = Duration::from_millis(record::millis(lifetimes.fresh)).saturating_sub(age);
        let tags = (tags.is_tagged() && tags.tags.len() <= MAX_TAGS).then(|| Arc::new(tags.clone()));
        Self { fence, stored, fresh_until: sent.checked_add(left).unwrap_or(sent), size, tags }
    }
}

/// A bounded map of known records. Forgetting one is cheap: the next read uses a script instead of a plain `GET`.
#[derive(Debug)]
pub(crate) struct KnownRecords(Cache<Digest, KnownRecord>);

impl Default for KnownRecords {
    fn default() -> Self {
        Self(Cache::new(CAPACITY))
    }
}

impl KnownRecords {
    pub(crate) fn get(&self, key: Digest) -> Option<KnownRecord> {
        self.0.get(&key)
    }

    /// Returns the record of `key`, if it is still fresh.
    pub(crate) fn fresh(&self, key: &Key) -> Option<KnownRecord> {
        self.get(key.digest()).filter(|known| Instant::now() < known.fresh_until)
    }

    /// Inserts a record, unless one with a greater fence is known.
    pub(crate) fn insert(&self, key: Digest, known: KnownRecord) {
        // If two threads race, the older record may win. The next read then finds another fence in Redis, and removes it.
        if self.0.peek(&key).is_none_or(|other| other.fence <= known.fence) {
            self.0.insert(key, known);
        }
    }

    pub(crate) fn remove(&self, key: Digest) {
        self.0.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(number: u64) -> Digest {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&number.to_be_bytes());
        Digest(bytes)
    }

    fn known(fence: u64) -> KnownRecord {
        let now = Instant::now();
        KnownRecord { fence: Fence(fence), stored: now, fresh_until: now, size: 0, tags: None }
    }

    #[test]
    fn insert_keeps_the_record_with_the_greater_fence() {
        let records = KnownRecords::default();
        let young = known(2);
        records.insert(digest(1), young.clone());
        records.insert(digest(1), known(1));
        assert_eq!(records.get(digest(1)), Some(young));
        records.remove(digest(1));
        assert_eq!(records.get(digest(1)), None);
    }

    #[test]
    fn map_is_bounded_and_keeps_recently_used_records() {
        let records = KnownRecords::default();
        records.insert(digest(0), known(1));
        for number in 1..100_000 {
            records.insert(digest(number), known(1));
            assert!(records.get(digest(0)).is_some());
        }
        assert!(records.0.len() <= CAPACITY);
    }
}
