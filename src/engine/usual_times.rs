//! How long the executions of each route or group usually take, and so for how long the query of a dropped one runs on.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::recent::Recent;

/// Stands for the time of a route that has not finished an execution in this process yet.
const UNKNOWN: Duration = Duration::from_secs(2);

/// The hash of the name of a route or group.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct WorkName(u64);

/// An upper estimate for each name: it rises quickly and falls slowly. One outlier, such as a query that hangs, only doubles it.
#[derive(Default)]
pub(super) struct UsualTimes(Recent<WorkName, Duration, 1024>);

impl WorkName {
    pub(super) fn new(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }
}

impl UsualTimes {
    pub(super) fn finished(&self, name: WorkName, time: Duration) {
        let mut times = self.0.lock();
        let Some(mut usual) = times.get_mut(&name) else { return times.insert(name, time) };
        *usual = if time > *usual { time.min(doubled(*usual)) } else { *usual - (*usual - time) / 16 };
    }

    /// Notes that an execution was dropped at this `age`. Returns for how much longer its query probably runs.
    pub(super) fn dropped(&self, name: WorkName, age: Duration) -> Duration {
        let mut times = self.0.lock();
        let usual = times.get(&name).copied().unwrap_or(UNKNOWN);
        // Equal queries differ a little.
        let expected = usual + usual / 8;
        if age < expected {
            return expected - age;
        }

        // If the database has become slower than all clients' patience, no execution finishes, and only this can raise the estimate.
        times.insert(name, doubled(usual));
        expected
    }
}

/// The estimate of a route that used to answer immediately must be able to grow too.
fn doubled(usual: Duration) -> Duration {
    (2 * usual).max(Duration::from_millis(50))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Fails if a fast route shortens the time of a slow one, or if one hung query makes each later departure block a permit for long.
    #[test]
    fn estimate_is_kept_for_each_name_and_resists_an_outlier() {
        let times = UsualTimes::default();
        let [slow, fast] = ["/reports", "/products"].map(WorkName::new);
        assert_eq!(times.dropped(slow, 250 * MS), 2000 * MS);

        times.finished(slow, 800 * MS);
        times.finished(fast, 80 * MS);
        assert_eq!([slow, fast].map(|name| times.dropped(name, 50 * MS)), [850 * MS, 40 * MS]);

        times.finished(fast, 30_000 * MS);
        assert_eq!(times.dropped(fast, Duration::ZERO), 180 * MS);
    }

    #[test]
    fn estimate_outgrows_the_patience_of_clients_if_nothing_finishes() {
        let times = UsualTimes::default();
        let name = WorkName::new("/products");
        times.finished(name, 80 * MS);

        let rests: Vec<_> = (0..4).map(|_| times.dropped(name, 300 * MS)).collect();
        assert_eq!(rests, [90 * MS, 180 * MS, 60 * MS, 60 * MS]);
    }
}
