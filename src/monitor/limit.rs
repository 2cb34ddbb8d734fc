//! Reports the permits and the queue of a limit of executions.

use std::{sync::Mutex, time::Duration};

use tokio::time::Instant;

use super::{log::log, metrics::Series, outcome::LimitUsage, repeats::Repeats};
use crate::sync::lock;

/// The metrics and the log of one limit in this process.
pub(crate) struct LimitMonitor {
    pub(super) name: Box<str>,
    pub(super) usage: Mutex<LimitUsage>,
    permits: Series,
    in_use: Series,
    queue: Series,
    wait_seconds: Series,
    warnings: Repeats,
}

impl LimitMonitor {
    pub(crate) fn new(name: &str) -> Self {
        let series = |metric| Series::new(metric, &[("limit", name)]);
        Self {
            name: name.into(),
            usage: Mutex::default(),
            permits: series("singleflight_permits"),
            in_use: series("singleflight_permits_in_use"),
            queue: series("singleflight_permit_queue"),
            wait_seconds: series("singleflight_permit_wait_seconds"),
            warnings: Repeats::new(),
        }
    }

    pub(crate) fn set(&self, usage: LimitUsage) {
        let Self { name, permits, in_use, queue, warnings, .. } = self;
        let now = Instant::now();
        for (gauge, value) in [(permits, usage.limit), (in_use, usage.held), (queue, usage.queued)] {
            gauge.frequent_gauge(now).set(value as f64);
        }
        *lock(&self.usage) = usage;

        if let Some(share) = usage.alone
            && usage.held > 0
            && warnings.is_new("alone")
        {
            log!(
                WARN,
                "redis does not hand out the permits of the limit {name:?}, so this replica runs up to {share} of its {} executions: \
                 restore redis",
                usage.limit
            );
        }
    }

    /// Records the time that work has spent in the queue.
    pub(crate) fn waited(&self, time: Duration) {
        self.wait_seconds.frequent_histogram(Instant::now()).record(time.as_secs_f64());
    }

    /// Counts work that starts beyond the limit, because it has left the queue for this reason.
    pub(crate) fn skipped(&self, reason: &'static str) {
        let name = &*self.name;
        let labels = [("limit", name), ("reason", &reason.replace(' ', "_"))];
        Series::new("singleflight_permit_overruns_total", &labels).counter().increment(1);
        if self.warnings.is_new(reason) {
            log!(
                WARN,
                "work runs beyond the limit {name:?} ({reason}): set `Overload::Refuse` to keep the limit, or raise `max_executions`, \
                 `wait_timeout` or the number of requests that may wait"
            );
        }
    }
}
