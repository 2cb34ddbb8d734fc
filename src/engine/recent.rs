//! Bounded memory about keys that were used recently. Clients choose the keys, so every such map needs a limit.

use std::{
    fmt,
    hash::Hash,
    sync::{Mutex, MutexGuard, OnceLock},
};

use quick_cache::{DefaultHashBuilder, OptionsBuilder, UnitWeighter, unsync::Cache};

use crate::sync::lock;

/// A map of at most `CAPACITY` keys. It allocates nothing and takes no lock before its first write, and most services never make one.
pub(crate) struct Recent<K, V, const CAPACITY: usize = 4096>(OnceLock<Mutex<Cache<K, V>>>);

impl<K: Eq + Hash, V, const CAPACITY: usize> Recent<K, V, CAPACITY> {
    /// Locks the map, and creates it if necessary.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Cache<K, V>> {
        lock(self.0.get_or_init(|| {
            let options = OptionsBuilder::new()
                .estimated_items_capacity(CAPACITY)
                .weight_capacity(CAPACITY as u64)
                // By default, a full cache gives new keys only 3 % of its capacity. Many keys here are read first after a whole TTL.
                .hot_allocation(0.5)
                .build()
                .expect("both capacities are set");
            Mutex::new(Cache::with_options(options, UnitWeighter, DefaultHashBuilder::default(), Default::default()))
        }))
    }

    /// Locks the map, unless it has never been written.
    pub(crate) fn lock_if_used(&self) -> Option<MutexGuard<'_, Cache<K, V>>> {
        self.0.get().map(lock)
    }
}

impl<K, V, const CAPACITY: usize> Default for Recent<K, V, CAPACITY> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<K, V, const CAPACITY: usize> fmt::Debug for Recent<K, V, CAPACITY> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recent").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a flood of keys uses memory without a limit, or pushes out a new key before it can be read.
    #[test]
    fn flood_leaves_the_latest_keys_within_the_capacity() {
        let recent = Recent::<u32, ()>::default();
        assert!(recent.lock_if_used().is_none());

        (0..100_000).for_each(|key| recent.lock().insert(key, ()));

        let keys = recent.lock_if_used().expect("it has been written");
        assert_eq!(keys.len(), 4096);
        assert!((98_000..100_000).all(|key| keys.contains_key(&key)));
    }
}
