//! Backoff for the refreshes of stale values. Without it, work that fails quickly would run once per request.

use std::time::Duration;

use tokio::time::Instant;

use super::recent::Recent;
use crate::{backend::Backoff, key::Digest};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

/// The longest pause that a failure may ask for. The backoff of a key starts again when this time has passed after its pause.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The greatest number of keys. A forgotten key costs one more refresh.
const CAPACITY: usize = 16_384;

/// The keys whose last refresh in this process has failed.
#[derive(Debug, Default)]
pub(super) struct RefreshPauses(Recent<Digest, Pause, CAPACITY>);

#[derive(Clone, Copy, Debug)]
struct Pause {
    since: Instant,
    until: Instant,
    backoff: Backoff,
}

impl RefreshPauses {
    /// Returns whether callers receive the stale value of `key` without refreshing it.
    pub(super) fn contains(&self, key: Digest) -> bool {
        let until = self.0.lock_if_used().and_then(|pauses| Some(pauses.get(&key)?.until));
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Pauses the refreshes of `key`, unless they are paused already. `asked` is the pause that the failure names.
    pub(super) fn failed(&self, key: Digest, asked: Duration) {
        let now = Instant::now();
        let mut pauses = self.0.lock();
        let last = pauses.get(&key).copied().filter(|last| now <= last.until + MAX_PAUSE);

        let mut pause = last.unwrap_or(Pause { since: now, until: now, backoff: BACKOFF });
        if now >= pause.until {
            pause.until = now + pause.backoff.jittered().max(asked.min(MAX_PAUSE));
        }
        pause.since = now;
        pauses.insert(key, pause);
    }

    /// Forgets the failures before `started`, when work began that has returned a value. That value may stand in for a later one.
    pub(super) fn succeeded(&self, key: Digest, started: Instant) {
        if let Some(mut pauses) = self.0.lock_if_used() {
            pauses.remove_if(&key, |pause| pause.since < started);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;

    /// Fails if failing keys use memory without a limit, or if fewer of them back off than documented.
    #[tokio::test(start_paused = true)]
    async fn flood_of_failed_refreshes_pauses_16_384_keys() {
        let pauses = RefreshPauses::default();
        let key = |number: u32| Key::builder("test").part(number.to_be_bytes()).finish().digest();
        let keys: Vec<_> = (0..20_000).map(key).collect();

        for key in &keys {
            pauses.failed(*key, Duration::ZERO);
        }

        assert_eq!(keys.into_iter().filter(|key| pauses.contains(*key)).count(), 16_384);
    }
}
