//! Decides when a message is repeated.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, Hash, RandomState},
    sync::Mutex,
    time::Duration,
};

use tokio::time::Instant;

use super::table::Table;
use crate::sync::lock;

const MINUTE: Duration = Duration::from_secs(60);

/// The number of subjects of one kind at which all are forgotten.
const MAX_SUBJECTS: usize = 4096;

/// How often the messages of one kind are due.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// The time between two messages about one subject.
    pub(crate) interval: Duration,
    /// A subject that has been absent for this time is due earlier.
    pub(crate) quiet: Duration,
    /// The most messages about all subjects, and the period for which that holds.
    pub(crate) burst: (usize, Duration),
}

impl Pace {
    /// For a mistake in the settings. Clients can invent subjects, and must neither flood the log nor silence it for good.
    pub(crate) const ONCE: Self = Self { interval: Duration::MAX, quiet: Duration::MAX, burst: (20, MINUTE) };

    pub(crate) const EACH_MINUTE: Self = Self { interval: MINUTE, quiet: MINUTE, burst: (usize::MAX, MINUTE) };

    /// Once a minute while an incident lasts, and immediately when the next one begins.
    pub(crate) const EACH_INCIDENT: Self = Self { quiet: Duration::from_secs(10), ..Self::EACH_MINUTE };
}

/// The recent messages by kind and subject, which is usually a route. Each kind has its own limits, so it cannot suppress another.
#[derive(Debug, Default)]
pub(crate) struct Throttle(Mutex<BTreeMap<&'static str, Kind>>);

#[derive(Debug, Default)]
struct Kind {
    hasher: RandomState,
    subjects: Table<u64, Last, MAX_SUBJECTS>,
    /// The start of the current period, and its messages.
    burst: Option<(Instant, usize)>,
}

#[derive(Clone, Copy, Debug)]
struct Last {
    seen: Instant,
    written: Instant,
}

impl Throttle {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Records an occurrence, and returns whether its message should be written.
    pub(crate) fn is_due(&self, pace: Pace, kind: &'static str, subject: impl Hash) -> bool {
        let mut kinds = lock(&self.0);
        let kind = kinds.entry(kind).or_default();
        kind.record(pace, kind.hasher.hash_one(subject))
    }

    /// The same for an [incident](Pace::EACH_INCIDENT) that has no subject.
    pub(crate) fn is_new(&self, kind: &'static str) -> bool {
        self.is_due(Pace::EACH_INCIDENT, kind, ())
    }
}

impl Kind {
    fn record(&mut self, pace: Pace, subject: u64) -> bool {
        let now = Instant::now();
        let is_recent = |last: &&Last| now - last.seen < pace.quiet && now - last.written < pace.interval;
        if let Some(&last) = self.subjects.get(&subject).filter(is_recent) {
            self.subjects.replace(subject, Last { seen: now, ..last });
            return false;
        }

        let (max, period) = pace.burst;
        self.burst.take_if(|(start, _)| now - *start >= period);
        let (_, count) = self.burst.get_or_insert((now, 0));
        if *count == max {
            return false;
        }
        *count += 1;
        self.subjects.replace(subject, Last { seen: now, written: now });
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Fails if a lasting incident is not written once a minute, or if a new one is not written.
    #[tokio::test(start_paused = true)]
    async fn incident_is_new_after_its_cause_was_absent() {
        let throttle = Throttle::new();
        assert!(throttle.is_new("a"));
        for step in 1..100 {
            advance(Pace::EACH_INCIDENT.quiet / 2).await;
            assert_eq!(throttle.is_new("a"), step % 12 == 0);
        }
        assert!(throttle.is_new("b"));
        advance(Pace::EACH_INCIDENT.quiet).await;
        assert!(throttle.is_new("a"));
    }

    /// Fails if invented names flood the log, use memory without a bound, or hide a real one for good.
    #[tokio::test(start_paused = true)]
    async fn invented_subjects_are_bounded() {
        let throttle = Throttle::new();
        let is_due = |subject: u64| throttle.is_due(Pace::ONCE, "cookie", subject);
        for minute in 0..300 {
            assert_eq!((0..100).filter(|name| is_due(minute * 100 + name)).count(), 20);
            advance(MINUTE).await;
        }
        assert!(lock(&throttle.0)["cookie"].subjects.len() <= MAX_SUBJECTS);
        assert!(is_due(u64::MAX) && !is_due(u64::MAX));
    }
}
