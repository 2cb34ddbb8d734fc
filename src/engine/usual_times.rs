//! How long the executions of each route or group usually take, and so for how long the query of a dropped one runs on.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use xxhash_rust::xxh3::xxh3_64;

use super::recent::Recent;

/// Stands for the usual time until any execution under the limit has finished in this process.
const UNKNOWN: Duration = Duration::from_secs(1);

/// The time between two checks whether one has.
const RECHECK: Duration = Duration::from_millis(50);

/// Lets the estimate of work that used to answer immediately grow too.
const LEAST_RISE: Duration = Duration::from_millis(50);

/// The hash of the name of a route or group. The default stands for all work under the limit.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct WorkName(u64);

/// The estimates for one limit.
#[derive(Default)]
pub(super) struct UsualTimes(Recent<WorkName, Estimate, 1024>);

/// An upper estimate: it rises quickly, and falls slowly.
#[derive(Clone, Copy)]
struct Estimate {
    time: Duration,
    raised: Instant,
}

impl WorkName {
    pub(super) fn new(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }
}

impl UsualTimes {
    pub(super) fn finished(&self, name: WorkName, started: Instant, now: Instant) {
        let time = now - started;
        let mut estimates = self.0.lock();
        for name in [name, WorkName::default()] {
            let mut estimate = estimates.get(&name).copied().unwrap_or(Estimate { time, raised: started });
            match estimate.time.checked_sub(time) {
                Some(excess) => estimate.time -= excess / 16,
                None => estimate.raise(time, started, now),
            }
            estimates.insert(name, estimate);
        }
    }

    /// Waits until the query of an execution that was dropped `now` has probably ended.
    pub(super) async fn until_query_ends(&self, name: WorkName, started: Instant, now: Instant) {
        // A replica that starts in an overload loses clients before it knows any time. It must not block their permits for long.
        while !self.0.lock().contains_key(&WorkName::default()) && started.elapsed() < UNKNOWN {
            sleep(RECHECK).await;
        }
        sleep_until(now + self.dropped(name, started, now)).await;
    }

    /// Notes that an execution is dropped. Returns for how much longer its query probably runs.
    fn dropped(&self, name: WorkName, started: Instant, now: Instant) -> Duration {
        let mut estimates = self.0.lock();
        let known = estimates.get(&name).or_else(|| estimates.get(&WorkName::default())).copied();
        let mut estimate = known.unwrap_or(Estimate { time: UNKNOWN, raised: started });

        // Equal queries differ a little.
        let expected = estimate.time + estimate.time / 8;
        if now < started + expected {
            return started + expected - now;
        }

        // If the database has become slower than all clients' patience, no execution finishes, and only this can raise the estimate.
        estimate.raise(Duration::MAX, started, now);
        estimates.insert(name, estimate);
        expected
    }
}

impl Estimate {
    /// Rises towards `time`, but at most doubles. Executions that were running at the last rise cannot cause another large one. Otherwise
    /// ten queries that a pause of the database has delayed together would multiply the estimate by a thousand.
    fn raise(&mut self, time: Duration, started: Instant, now: Instant) {
        let doubled = (2 * self.time).max(LEAST_RISE);
        if time <= self.time + self.time / 2 {
            self.time = time;
        } else if started >= self.raised {
            *self = Self { time: time.min(doubled), raised: now };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn work_has_its_own_time_or_else_that_of_the_limit() {
        let times = UsualTimes::default();
        let [slow, fast, new] = ["/reports", "/products", "/search"].map(WorkName::new);
        let start = Instant::now();
        assert_eq!(times.dropped(slow, start, start + 250 * MS), 875 * MS);

        times.finished(slow, start, start + 800 * MS);
        times.finished(fast, start, start + 160 * MS);
        let rests = [slow, fast, new].map(|name| times.dropped(name, start, start + 50 * MS));
        assert_eq!(rests, [850 * MS, 130 * MS, 805 * MS]);
    }

    /// Fails if one pause of the database makes each later departure block a permit for long.
    #[tokio::test(start_paused = true)]
    async fn concurrent_outliers_only_double_the_estimate() {
        let times = UsualTimes::default();
        let name = WorkName::new("/products");
        let start = Instant::now();
        times.finished(name, start, start + 80 * MS);

        for _ in 0..5 {
            times.dropped(name, start, start + 7000 * MS);
            times.finished(name, start, start + 7000 * MS);
        }
        assert_eq!(times.dropped(name, start, start), 180 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn estimate_outgrows_the_patience_of_clients_if_nothing_finishes() {
        let times = UsualTimes::default();
        let name = WorkName::new("/products");
        let start = Instant::now();
        times.finished(name, start, start + 80 * MS);

        let rest = |second: u32| times.dropped(name, start + second * 1000 * MS, start + (second * 1000 + 300) * MS);
        assert_eq!([1, 2, 3, 4].map(rest), [90 * MS, 180 * MS, 60 * MS, 60 * MS]);
    }
}
