//! The keys that shadow mode observes.

use xxhash_rust::xxh3::xxh3_64;

/// A share of all keys. All replicas choose the same keys, so that shadow mode sees all requests for a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample(f64);

impl Default for Sample {
    fn default() -> Self {
        Self(1.0)
    }
}

impl Sample {
    pub(crate) fn is_valid(share: f64) -> bool {
        share > 0.0 && share <= 1.0
    }

    #[track_caller]
    pub(crate) fn new(share: f64) -> Self {
        assert!(Self::is_valid(share), "`shadow_sample` is {share}: use a share above 0 and up to 1, such as 0.1");
        Self(share)
    }

    pub(crate) fn contains<K: AsRef<[u8]>>(self, key: impl FnOnce() -> K) -> bool {
        self.0 >= 1.0 || (xxh3_64(key().as_ref()) as f64) < self.0 * u64::MAX as f64
    }
}
