//! Polling for a state that no event announces.

use std::{fmt::Debug, time::Duration};

use tokio::time::{Instant, sleep};

pub const MS: Duration = Duration::from_millis(1);

/// Longer than any test runs.
pub const LONG: Duration = Duration::from_secs(3600);

/// The time after which a test fails if it still waits.
pub const PATIENCE: Duration = Duration::from_secs(60);

const MIN_INTERVAL: Duration = Duration::from_millis(2);

/// Repeats `look` until it returns `expected`, and fails after [`PATIENCE`].
pub async fn until<T: PartialEq + Debug>(expected: T, look: impl AsyncFnMut() -> T) {
    Polling { timeout: PATIENCE, max_interval: 25 * MS }.until(expected, look).await;
}

/// How long and how often a test polls.
#[derive(Clone, Copy)]
pub struct Polling {
    pub timeout: Duration,
    /// The interval is a quarter of the time waited so far, between 2 ms and this limit.
    pub max_interval: Duration,
}

impl Polling {
    /// Repeats `look` until it returns `expected`, and fails after the timeout.
    pub async fn until<T: PartialEq + Debug>(self, expected: T, mut look: impl AsyncFnMut() -> T) {
        let start = Instant::now();
        loop {
            let seen = look().await;
            if seen == expected {
                return;
            }

            assert!(start.elapsed() < self.timeout, "expected {expected:?}, got {seen:?}");
            sleep((start.elapsed() / 4).clamp(MIN_INTERVAL, self.max_interval)).await;
        }
    }
}
