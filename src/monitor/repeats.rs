use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use tokio::time::Instant;

use crate::sync::lock;

/// A message is written again if its cause has been absent for this time.
const QUIET: Duration = Duration::from_secs(10);

/// The same for a cause that lasts.
const INTERVAL: Duration = Duration::from_secs(60);

/// The last times of each message, so that a cause that lasts is written to the log once a minute.
#[derive(Debug, Default)]
pub(super) struct Repeats(Mutex<BTreeMap<String, Last>>);

#[derive(Debug)]
struct Last {
    seen: Instant,
    written: Instant,
}

impl Repeats {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Records a cause. Returns whether its message should be written.
    pub(super) fn is_new(&self, message: &str) -> bool {
        self.record(message, QUIET)
    }

    /// Like [`is_new`](Self::is_new), for a lasting cause that shows only now and then, for example because of a backoff.
    #[cfg(feature = "__monitor")]
    pub(super) fn is_due(&self, message: &str) -> bool {
        self.record(message, INTERVAL)
    }

    fn record(&self, message: &str, quiet: Duration) -> bool {
        let now = Instant::now();
        let mut messages = lock(&self.0);
        if let Some(last) = messages.get_mut(message) {
            let is_new = now.duration_since(last.seen) >= quiet || now.duration_since(last.written) >= INTERVAL;
            *last = Last { seen: now, written: if is_new { now } else { last.written } };
            return is_new;
        }
        messages.retain(|_, last| now.duration_since(last.seen) < INTERVAL);
        messages.insert(message.to_owned(), Last { seen: now, written: now });
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Fails if a lasting cause is not written once a minute, or if a new one is not written.
    #[tokio::test(start_paused = true)]
    async fn message_is_new_after_its_cause_was_absent() {
        let repeats = Repeats::new();
        assert!(repeats.is_new("a"));
        for step in 1..100 {
            advance(QUIET / 2).await;
            assert_eq!(repeats.is_new("a"), step % 12 == 0);
        }
        assert!(repeats.is_new("b"));
        advance(QUIET).await;
        assert!(repeats.is_new("a"));
    }
}
