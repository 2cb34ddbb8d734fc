//! Counters, gauges and histograms of the facade `metrics`. Without that feature, they do nothing.

#[cfg(feature = "metrics")]
pub(super) use self::enabled::{Gauge, Series, describe};
#[cfg(not(feature = "metrics"))]
pub(super) use self::silent::{Gauge, Series, describe};

/// The names and descriptions of all metrics. `docs/operations.md` explains them.
#[cfg(feature = "metrics")]
const METRICS: [(Kind, &str, &str); 32] = [
    (Kind::Counter, "singleflight_requests_total", "Requests by outcome"),
    (
        Kind::Counter,
        "singleflight_executions_total",
        "Calls of the inner service, and of the work of groups, by result",
    ),
    (Kind::Counter, "singleflight_not_cached_total", "Responses that other requests could not receive, by reason"),
    (Kind::Counter, "singleflight_early_refreshes_total", "Refreshes of stored results before they expire"),
    (Kind::Counter, "singleflight_codec_failures_total", "Failures to encode or decode the value of a group"),
    (Kind::Counter, "singleflight_invalidations_total", "Invalidated keys, by source"),
    (Kind::Counter, "singleflight_purges_total", "Purges by tag, and of everything"),
    (Kind::Counter, "singleflight_retry_overflows_total", "Failed writes that became a purge of everything"),
    (Kind::Counter, "singleflight_leases_total", "Leases that did not end normally"),
    (Kind::Counter, "singleflight_streams_total", "Problems of bodies that are shared while they are produced"),
    (Kind::Counter, "singleflight_backend_failures_total", "Failed exchanges with the backend, by kind"),
    (Kind::Counter, "singleflight_backend_reconnects_total", "Connections that replaced a lost one"),
    (Kind::Counter, "singleflight_near_hits_total", "Results from the near cache"),
    (Kind::Counter, "singleflight_lock_lost_total", "Locks that ended before their holder released them"),
    (Kind::Counter, "singleflight_permit_overruns_total", "Executions that started beyond their limit, by reason"),
    (Kind::Gauge, "singleflight_permits", "Executions that a limit allows on all replicas together"),
    (Kind::Gauge, "singleflight_permits_in_use", "Permits of a limit that this replica holds"),
    (Kind::Gauge, "singleflight_permit_queue", "Executions that wait for a permit on this replica"),
    (Kind::Gauge, "singleflight_in_flight", "Executions that run now"),
    (Kind::Gauge, "singleflight_waiters", "Requests that wait for the execution of another one"),
    (Kind::Gauge, "singleflight_detached", "Executions that run without a waiting client"),
    (Kind::Gauge, "singleflight_buffered_bytes", "Bytes of response bodies that are being recorded"),
    (Kind::Gauge, "singleflight_spooled_bytes", "Bytes of response bodies in the temporary file"),
    (Kind::Gauge, "singleflight_backend_connected", "1 if the connection is established"),
    (Kind::Gauge, "singleflight_backend_breaker_open", "1 while requests bypass this server"),
    (Kind::Histogram, "singleflight_execution_seconds", "Duration of executions"),
    (Kind::Histogram, "singleflight_wait_seconds", "Time that requests waited for the execution of another one"),
    (Kind::Histogram, "singleflight_permit_wait_seconds", "Time that executions waited for a permit"),
    (Kind::Histogram, "singleflight_response_bytes", "Size of recorded response bodies"),
    (Kind::Histogram, "singleflight_backend_seconds", "Duration of exchanges with the backend"),
    (Kind::Histogram, "singleflight_lock_wait_seconds", "Time until a lock was taken"),
    (Kind::Histogram, "singleflight_lock_held_seconds", "Time for which a lock was held"),
];

/// Counters of rare events, with the values of their label. They start at zero, because Prometheus sees no increase when a counter
/// appears with its first event.
#[cfg(feature = "metrics")]
const EVENTS: [(&str, &str, &[&str]); 4] = [
    ("singleflight_streams_total", "event", &["no_room", "disk_failed", "detached", "resumed", "cut"]),
    ("singleflight_purges_total", "kind", &["tag", "all"]),
    ("singleflight_leases_total", "event", &["lost", "taken_over", "superseded", "poisoned"]),
    ("singleflight_backend_failures_total", "kind", &["config", "unavailable", "timeout", "refused", "protocol"]),
];

#[cfg(feature = "metrics")]
#[derive(Clone, Copy)]
enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The labels of a metric.
type Labels<'a> = &'a [(&'static str, &'a str)];

#[cfg(feature = "metrics")]
mod enabled {
    pub(crate) use metrics::Gauge;
    use metrics::{Counter, Histogram, Key, Label, Level, Metadata, with_recorder};
    use tokio::time::Instant;

    use super::{EVENTS, Kind, Labels, METRICS};
    use crate::monitor::handles::{Handles, find, next_id};

    static METADATA: Metadata<'_> = Metadata::new("tower_singleflight", Level::INFO, None);

    /// A metric with its labels.
    pub(crate) struct Series {
        key: Key,
        id: u64,
    }

    thread_local! {
        static COUNTERS: Handles<Counter> = const { Handles::new(Vec::new()) };
        static GAUGES: Handles<Gauge> = const { Handles::new(Vec::new()) };
        static HISTOGRAMS: Handles<Histogram> = const { Handles::new(Vec::new()) };
    }

    /// Returns the address of the current recorder.
    fn recorder() -> usize {
        with_recorder(|recorder| std::ptr::from_ref(recorder).cast::<()>().addr())
    }

    impl Series {
        pub(crate) fn new(name: &'static str, labels: Labels<'_>) -> Self {
            let labels: Vec<_> = labels.iter().map(|(name, value)| Label::new(*name, (*value).to_owned())).collect();
            Self { key: Key::from_parts(name, labels), id: next_id() }
        }

        pub(crate) fn counter(&self) -> Counter {
            with_recorder(|recorder| recorder.register_counter(&self.key, &METADATA))
        }

        pub(crate) fn gauge(&self) -> Gauge {
            with_recorder(|recorder| recorder.register_gauge(&self.key, &METADATA))
        }

        pub(crate) fn histogram(&self) -> Histogram {
            with_recorder(|recorder| recorder.register_histogram(&self.key, &METADATA))
        }

        /// Returns the counter faster, if this series lives long and changes often.
        pub(crate) fn frequent_counter(&self, now: Instant) -> Counter {
            find(&COUNTERS, self.id, recorder(), now, || self.counter())
        }

        /// Like [`frequent_counter`](Self::frequent_counter).
        pub(crate) fn frequent_gauge(&self, now: Instant) -> Gauge {
            find(&GAUGES, self.id, recorder(), now, || self.gauge())
        }

        /// Like [`frequent_counter`](Self::frequent_counter).
        pub(crate) fn frequent_histogram(&self, now: Instant) -> Histogram {
            find(&HISTOGRAMS, self.id, recorder(), now, || self.histogram())
        }
    }

    /// Passes the descriptions of all metrics to the current recorder, and registers the metrics that start at zero.
    pub(crate) fn describe() {
        with_recorder(|recorder| {
            for (kind, name, description) in METRICS {
                let describe = match kind {
                    Kind::Counter => metrics::Recorder::describe_counter,
                    Kind::Gauge => metrics::Recorder::describe_gauge,
                    Kind::Histogram => metrics::Recorder::describe_histogram,
                };
                describe(recorder, name.into(), None, description.into());
            }
        });
        for (name, label, values) in EVENTS {
            for value in values {
                drop(Series::new(name, &[(label, value)]).counter());
            }
        }
        for name in ["singleflight_waiters", "singleflight_detached", "singleflight_buffered_bytes"] {
            drop(Series::new(name, &[]).gauge());
        }
    }
}

#[cfg(not(feature = "metrics"))]
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only connections set a gauge"))]
mod silent {
    use tokio::time::Instant;

    use super::Labels;

    /// A metric without a recorder.
    #[derive(Clone, Copy)]
    pub(crate) struct Silent;

    pub(crate) use Silent as Gauge;
    pub(crate) use Silent as Series;

    impl Silent {
        pub(crate) fn new(_: &'static str, _: Labels<'_>) -> Self {
            Self
        }

        pub(crate) fn counter(self) -> Self {
            self
        }

        pub(crate) fn gauge(self) -> Self {
            self
        }

        pub(crate) fn histogram(self) -> Self {
            self
        }

        pub(crate) fn frequent_counter(self, _: Instant) -> Self {
            self
        }

        pub(crate) fn frequent_gauge(self, _: Instant) -> Self {
            self
        }

        pub(crate) fn frequent_histogram(self, _: Instant) -> Self {
            self
        }

        pub(crate) fn increment<T>(self, _: T) {}
        pub(crate) fn decrement<T>(self, _: T) {}
        pub(crate) fn set<T>(self, _: T) {}
        pub(crate) fn record<T>(self, _: T) {}
    }

    pub(crate) fn describe() {}
}
