//! Backoff for the refreshes of stale values. Without it, work that fails quickly would run once per request.

use std::{
    collections::HashMap,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use crate::{backend::Backoff, key::Digest, sync::lock};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

/// The longest pause that a failure may ask for. A key is forgotten when this time has passed after its pause.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The number of keys at which all are forgotten. A forgotten key costs one more refresh.
const CAPACITY: usize = 16_384;

/// The keys whose last refresh in this process has failed.
#[derive(Debug, Default)]
pub(super) struct RefreshPauses {
    /// Spares hits the lock.
    has_any: AtomicBool,
    pauses: Mutex<Pauses>,
}

#[derive(Debug, Default)]
struct Pauses {
    by_key: HashMap<Digest, Pause>,
    /// The end of the pause that ends last.
    until: Option<Instant>,
}

#[derive(Debug)]
struct Pause {
    since: Instant,
    until: Instant,
    backoff: Backoff,
}

impl RefreshPauses {
    /// Returns whether callers receive the stale value of `key` without refreshing it.
    pub(super) fn contains(&self, key: Digest) -> bool {
        if !self.has_any.load(Ordering::Relaxed) {
            return false;
        }
        let now = Instant::now();
        let mut pauses = self.pauses();
        if pauses.until.is_none_or(|until| now > until + MAX_PAUSE) {
            *pauses = Pauses::default();
            self.has_any.store(false, Ordering::Relaxed);
        }
        pauses.by_key.get(&key).is_some_and(|pause| now < pause.until)
    }

    /// Pauses the refreshes of `key`, unless they are paused already. `asked` is the pause that the failure names.
    pub(super) fn failed(&self, key: Digest, asked: Duration) {
        let now = Instant::now();
        let mut pauses = self.pauses();
        if pauses.by_key.len() >= CAPACITY && !pauses.by_key.contains_key(&key) {
            pauses.by_key.clear();
        }

        let pause = pauses.by_key.entry(key).or_insert(Pause { since: now, until: now, backoff: BACKOFF });
        if now > pause.until + MAX_PAUSE {
            pause.backoff = BACKOFF;
        }
        if now >= pause.until {
            pause.until = now + pause.backoff.jittered().max(asked.min(MAX_PAUSE));
        }
        pause.since = now;

        let until = Some(pause.until);
        pauses.until = pauses.until.max(until);
        self.has_any.store(true, Ordering::Relaxed);
    }

    /// Forgets the failures before `started`, when work began that has returned a value. That value may stand in for a later one.
    pub(super) fn succeeded(&self, key: Digest, started: Instant) {
        if self.has_any.load(Ordering::Relaxed) {
            let mut pauses = self.pauses();
            if pauses.by_key.get(&key).is_some_and(|pause| pause.since < started) {
                pauses.by_key.remove(&key);
            }
        }
    }

    fn pauses(&self) -> MutexGuard<'_, Pauses> {
        lock(&self.pauses)
    }
}
