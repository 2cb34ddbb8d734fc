//! The combinations of headers that a layer has seen in keys, and the headers whose values never repeat.

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use http::HeaderName;
use quick_cache::{Weighter, sync::Cache};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::header_kind::may_contain_query;
use crate::engine::Recent;

/// After this many values in a row that were all new, a header counts as unique to each request.
pub(crate) const MAX_NEW_VALUES: u32 = 100;

/// It stops counting as unique once its repeats outnumber its new values by this many. One is too few, because a client's retry repeats
/// even an id.
const REPEATS: u32 = 10;

/// It also stops after this time without a new value.
const QUIET: Duration = Duration::from_secs(60);

/// The number and the greatest length of the sets whose hashes are remembered. A long set counts as one for each KiB.
const MAX_SETS: usize = 2048;
const MAX_LENGTH: usize = 16 << 10;

/// The hash of the headers of a request. It is a part of stored keys, so it must not change.
pub(super) type SetHash = [u8; 32];

/// The headers in the key of a request, in the order of their arrival. Each is a line `name:value`.
pub(super) struct HeaderSet(Vec<u8>);

/// A request has a new value in a header whose values never repeat.
pub(super) struct UniqueValue;

/// What one layer has seen. A request that passes two layers must not look like a repeat to the second one.
#[derive(Default)]
pub(crate) struct HeaderSets {
    /// A browser's headers take longer to hash than the rest of a hit.
    sets: OnceLock<Cache<Box<[u8]>, Arc<KnownSet>, ByKibibytes>>,
    /// The hashes of lines.
    values: Recent<u64, (), 8192>,
    /// By the hash of a name, each with the time of its last new value.
    streaks: Recent<u64, (Arc<Streak>, Instant), 256>,
}

struct KnownSet {
    hash: SetHash,
    streaks: Vec<Arc<Streak>>,
}

#[derive(Clone)]
struct ByKibibytes;

impl Weighter<Box<[u8]>, Arc<KnownSet>> for ByKibibytes {
    fn weight(&self, set: &Box<[u8]>, _: &Arc<KnownSet>) -> u64 {
        set.len().div_ceil(1024).max(1) as u64
    }
}

/// The number of new values of a header since its last repeat. Beyond [`MAX_NEW_VALUES`], the excess is the number of
/// repeats that must still arrive before the header is trusted again.
#[derive(Default)]
struct Streak(AtomicU32);

impl HeaderSet {
    pub(super) fn new() -> Self {
        Self(Vec::with_capacity(512))
    }

    /// Adds a line, whose value `write` appends.
    pub(super) fn add(&mut self, name: &HeaderName, write: impl FnOnce(&mut Vec<u8>)) {
        self.0.extend_from_slice(name.as_ref());
        self.0.push(b':');
        write(&mut self.0);
        self.0.push(b'\n');
    }

    /// Returns each name with its whole line, sorted by name. The lines of one header keep their order.
    fn lines(&self) -> Vec<(&str, &[u8])> {
        let named = |line| Some((str::from_utf8(<[u8]>::split(line, |byte| *byte == b':').next()?).ok()?, line));
        let mut lines: Vec<_> = self.0.split_inclusive(|byte| *byte == b'\n').filter_map(named).collect();
        lines.sort_by_key(|(name, _)| *name);
        lines
    }

    /// Returns each name with a hash of all its lines.
    pub(super) fn values(&self) -> impl Iterator<Item = (&str, u64)> {
        let mut values: Vec<_> = self.lines().into_iter().map(|(name, line)| (name, xxh3_64(line))).collect();
        values.dedup_by(|(next, line), (name, hash)| {
            let is_same = next == name;
            *hash = if is_same { hash.rotate_left(1) ^ *line } else { *hash };
            is_same
        });
        values.into_iter()
    }
}

impl HeaderSets {
    /// Counts the values of a request, and returns their hash.
    pub(super) fn hash(&self, set: &HeaderSet) -> Result<SetHash, UniqueValue> {
        let sets = self.sets.get_or_init(|| Cache::with_weighter(MAX_SETS, MAX_SETS as u64, ByKibibytes));
        if let Some(known) = sets.get(set.0.as_slice()) {
            known.streaks.iter().for_each(|streak| streak.repeat());
            return Ok(known.hash);
        }

        let streaks = self.count(set)?;
        let start = Sha256::new_with_prefix("headers\n");
        let hash = set.lines().iter().fold(start, |hash, (_, line)| hash.chain_update(line));
        let hash = hash.finalize().into();
        if set.0.len() <= MAX_LENGTH {
            sets.insert(set.0.as_slice().into(), Arc::new(KnownSet { hash, streaks }));
        }
        Ok(hash)
    }

    fn count(&self, set: &HeaderSet) -> Result<Vec<Arc<Streak>>, UniqueValue> {
        // A proxy's copy of the URI has as many values as the URI has.
        let headers = set.values().filter(|(name, _)| !may_contain_query(name));
        let mut values = self.values.lock();
        let mut streaks = self.streaks.lock();
        let mut counted = Vec::new();
        let mut has_unique_value = false;
        let now = Instant::now();

        for (name, value) in headers {
            let name = xxh3_64(name.as_bytes());
            let is_new = values.get(&value).is_none();
            let (streak, last_new) = streaks.get(&name).cloned().unwrap_or_else(|| (Arc::default(), now));
            if now - last_new >= QUIET {
                streak.0.store(0, Ordering::Relaxed);
            }

            if is_new {
                values.insert(value, ());
                has_unique_value |= streak.extend();
            } else {
                streak.repeat();
            }
            streaks.insert(name, (Arc::clone(&streak), if is_new { now } else { last_new }));
            counted.push(streak);
        }
        if has_unique_value { Err(UniqueValue) } else { Ok(counted) }
    }

    /// Returns whether requests with a new value of this header bypass.
    pub(crate) fn is_unique(&self, name: &str) -> bool {
        self.streaks.lock().peek(&xxh3_64(name.as_bytes())).is_some_and(|(streak, _)| streak.is_unique())
    }
}

impl Streak {
    /// Counts a new value, and returns whether the header was unique before it.
    fn extend(&self) -> bool {
        let extend = |length| if length + 1 == MAX_NEW_VALUES { MAX_NEW_VALUES + REPEATS } else { length + 1 };
        let before =
            self.0.update(Ordering::Relaxed, Ordering::Relaxed, |length| extend(length).min(MAX_NEW_VALUES + REPEATS));
        before > MAX_NEW_VALUES
    }

    /// Counts a value that was seen before. Most requests find the streak at zero, and write nothing.
    fn repeat(&self) {
        let shorten = |length| if length > MAX_NEW_VALUES + 1 { length - 1 } else { 0 };
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |length| (length > 0).then(|| shorten(length)));
    }

    fn is_unique(&self) -> bool {
        self.0.load(Ordering::Relaxed) > MAX_NEW_VALUES
    }
}

impl fmt::Debug for HeaderSets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeaderSets").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a request with many headers is hashed on each hit, or if long sets take more memory than short ones.
    #[test]
    fn long_sets_are_remembered_within_the_same_memory() {
        let seen = HeaderSets::default();
        for number in 0..MAX_SETS / 2 {
            let mut set = HeaderSet::new();
            set.add(&HeaderName::from_static("x-url"), |value| value.extend(format!("{number:4000}").bytes()));
            assert!(seen.hash(&set).is_ok());
        }
        assert!((1..=MAX_SETS / 4).contains(&seen.sets.get().unwrap().len()));
    }
}
