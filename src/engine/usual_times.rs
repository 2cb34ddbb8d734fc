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

/// The longest time for which a query is assumed to run on in a slowdown.
const LONGEST_REST: Duration = Duration::from_secs(2);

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
    /// The start of the newest execution that has taken no longer than expected.
    last_usual: Option<Instant>,
    slowdown: Option<Slowdown>,
}

/// A guess for a database that has become slower than all clients' patience, so that no execution finishes to correct the estimate.
#[derive(Clone, Copy)]
struct Slowdown {
    time: Duration,
    /// The start of the first execution since then that has taken no longer than expected. The guess still holds for older ones.
    ended: Option<Instant>,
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
            let mut estimate = estimates.get(&name).copied().unwrap_or(Estimate::new(time, started));
            if time <= estimate.expected() && Some(started) > estimate.last_usual {
                estimate.last_usual = Some(started);
                if let Some(slowdown) = &mut estimate.slowdown {
                    slowdown.ended.get_or_insert(started);
                }
            }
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
        let mut estimate = known.unwrap_or(Estimate::new(UNKNOWN, started));
        let age = now - started;
        let expected = estimate.expected();

        // If a later execution has finished as usual, this one is an outlier, such as a query that hangs.
        if age >= expected && estimate.last_usual <= Some(started) {
            let earlier = estimate.slowdown.filter(|it| it.ended.is_none()).map_or(Duration::ZERO, |it| it.time);
            estimate.slowdown = Some(Slowdown { time: earlier.max(age + age.min(LONGEST_REST / 2)), ended: None });
            estimates.insert(name, estimate);
        }

        let slowdown = estimate.slowdown.filter(|it| it.ended.is_none_or(|ended| started < ended));
        let guess = slowdown.map_or(Duration::ZERO, |it| it.time.saturating_sub(age).min(LONGEST_REST));
        guess.max(if age < expected { expected - age } else { expected })
    }
}

impl Estimate {
    fn new(time: Duration, started: Instant) -> Self {
        Self { time, raised: started, last_usual: None, slowdown: None }
    }

    /// Equal queries differ a little.
    fn expected(&self) -> Duration {
        self.time + self.time / 8
    }

    /// Rises towards `time`, but at most doubles. Executions that were running at the last rise cannot cause another large one. Otherwise
    /// ten queries that a pause of the database has delayed together would multiply the estimate by a thousand.
    fn raise(&mut self, time: Duration, started: Instant, now: Instant) {
        let doubled = (2 * self.time).max(LEAST_RISE);
        if time <= self.time + self.time / 2 {
            self.time = time;
        } else if started >= self.raised {
            self.time = time.min(doubled);
            self.raised = now;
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
            times.finished(name, start, start + 7000 * MS);
        }
        assert_eq!(times.dropped(name, start, start), 180 * MS);
    }

    /// Fails if a slowdown returns permits early, or if its guess outlasts it or follows from a single query that hangs.
    #[tokio::test(start_paused = true)]
    async fn slowdown_holds_for_the_executions_that_began_in_it() {
        let times = UsualTimes::default();
        let name = WorkName::new("/products");
        let start = Instant::now();
        let finish = |at: u32| times.finished(name, start + at * MS, start + (at + 80) * MS);
        let rest = |at: u32, age: u32| times.dropped(name, start + at * MS, start + (at + age) * MS).as_millis();

        finish(500);
        assert_eq!(rest(0, 1000), 90, "a later execution has finished");
        assert_eq!([rest(2000, 1000), rest(3000, 50)], [1000, 1950]);
        finish(4000);
        assert_eq!([rest(3900, 500), rest(4500, 50)], [1500, 40]);
    }
}
