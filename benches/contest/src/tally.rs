//! What became of the requests of a load.

use std::{ops::Range, time::Duration};

#[derive(Clone, Copy, PartialEq)]
pub enum Outcome {
    /// An error, or no response before the client left.
    Failed,
    Written,
    Current,
    /// The page lacks an acknowledged write, but the standby may have lacked it too.
    OldWithinLag,
    /// The page lacks a write that each database showed when the read began. That is impossible without a cache.
    OlderThanDatabase,
}

#[derive(Clone, Copy)]
pub struct Sample {
    /// The time of its arrival, since the start of the load.
    pub after: Duration,
    /// The time from its planned arrival to the end of its response.
    pub latency: Duration,
    pub outcome: Outcome,
}

pub struct Tally(pub Vec<Sample>);

impl Tally {
    /// Returns the requests that arrived in these seconds.
    pub fn during(&self, seconds: Range<u64>) -> Self {
        Self(self.0.iter().filter(|sample| seconds.contains(&sample.after.as_secs())).copied().collect())
    }

    pub fn count(&self, outcome: Outcome) -> usize {
        self.0.iter().filter(|sample| sample.outcome == outcome).count()
    }

    pub fn successes(&self) -> usize {
        self.0.len() - self.count(Outcome::Failed)
    }

    pub fn success_percent(&self) -> f64 {
        percent(self.successes(), self.0.len())
    }

    /// Returns whether 99 % have succeeded in time.
    pub fn is_normal(&self) -> bool {
        self.count(Outcome::Failed) <= self.0.len() / 100
    }

    /// Returns the time within which this share of all requests has succeeded, or `None` if too many have failed.
    pub fn latency(&self, percent: usize) -> Option<Duration> {
        let successes = self.0.iter().filter(|sample| sample.outcome != Outcome::Failed);
        let mut latencies: Vec<_> = successes.map(|sample| sample.latency).collect();
        latencies.sort_unstable();
        latencies.get((self.0.len() * percent).div_ceil(100).checked_sub(1)?).copied()
    }

    /// Returns the successful writes.
    pub fn writes(&self) -> Self {
        Self(self.0.iter().filter(|sample| sample.outcome == Outcome::Written).copied().collect())
    }

    pub fn old_pages(&self) -> usize {
        self.count(Outcome::OldWithinLag) + self.count(Outcome::OlderThanDatabase)
    }

    /// Returns the share of old pages among those that were read.
    pub fn old_percent(&self) -> f64 {
        percent(self.old_pages(), self.old_pages() + self.count(Outcome::Current))
    }
}

fn percent(part: usize, whole: usize) -> f64 {
    100.0 * part as f64 / whole.max(1) as f64
}
