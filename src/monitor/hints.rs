//! Log messages about settings that keep a layer from saving work. Each is written once.

use std::{
    collections::HashSet,
    fmt,
    hash::{BuildHasher, Hash, RandomState},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::log::log;
use crate::sync::lock;

/// The number of requests that are all inspected.
const FIRST: u64 = 256;

/// After those, one in so many is inspected. A prime, so that it meets each request of a recurring pattern.
const STRIDE: u64 = 61;

/// The maximum number of messages in a minute. Clients can invent names, and must neither flood the log nor silence it for good.
const MAX_PER_MINUTE: usize = 20;

/// The number of causes at which all are forgotten.
const MAX_CAUSES: usize = 4096;

/// Chooses the requests that are inspected for a cause, so that a cause that lasts costs next to nothing.
#[derive(Debug, Default)]
pub(crate) struct Inspections(AtomicU64);

impl Inspections {
    /// Counts a request, and returns whether to inspect it.
    pub(crate) fn is_due(&self) -> bool {
        if !is_logged() {
            return false;
        }
        let count = self.0.fetch_add(1, Ordering::Relaxed);
        count < FIRST || count.is_multiple_of(STRIDE)
    }
}

/// Returns whether a warning can reach anybody, in the log or on the live page.
#[inline]
pub(crate) fn has_reader() -> bool {
    cfg!(feature = "admin") || is_logged()
}

#[cfg(feature = "tracing")]
#[inline]
fn is_logged() -> bool {
    tracing::level_filters::LevelFilter::current() >= tracing::Level::WARN
}

#[cfg(not(feature = "tracing"))]
fn is_logged() -> bool {
    false
}

/// The causes that a layer has written to the log.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    hasher: RandomState,
    written: Mutex<Written>,
}

#[derive(Debug, Default)]
struct Written {
    causes: HashSet<u64>,
    /// The start of the current minute, and its messages.
    minute: Option<(Instant, usize)>,
}

/// Whether a cause is probably a mistake.
#[derive(Clone, Copy)]
pub(crate) enum Severity {
    Info,
    Warning,
}

impl Hints {
    /// Writes a message, unless there was one for this cause.
    pub(crate) fn write(&self, cause: impl Hash, severity: Severity, message: fmt::Arguments<'_>) {
        if self.is_new(self.hasher.hash_one(cause)) {
            match severity {
                Severity::Info => log!(INFO, "{message}"),
                Severity::Warning => log!(WARN, "{message}"),
            }
        }
    }

    fn is_new(&self, cause: u64) -> bool {
        let mut written = lock(&self.written);
        if written.causes.contains(&cause) {
            return false;
        }

        let now = Instant::now();
        written.minute.take_if(|(start, _)| now.duration_since(*start) >= Duration::from_secs(60));
        let (_, count) = written.minute.get_or_insert((now, 0));
        if *count == MAX_PER_MINUTE {
            return false;
        }
        *count += 1;

        if written.causes.len() == MAX_CAUSES {
            written.causes.clear();
        }
        written.causes.insert(cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if invented names flood the log, use memory without a bound, or hide a real one for good.
    #[tokio::test(start_paused = true)]
    async fn invented_causes_are_bounded() {
        let hints = Hints::default();
        for minute in 0..300 {
            let new = (0..100).filter(|cause| hints.is_new(minute * 100 + cause)).count();
            assert_eq!(new, MAX_PER_MINUTE);
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        assert!(hints.written.lock().unwrap().causes.len() <= MAX_CAUSES);
        assert!(hints.is_new(u64::MAX) && !hints.is_new(u64::MAX));
    }
}
