//! Counters, gauges and histograms of the facade `metrics`, for each of its versions that a feature enables.

use tokio::time::Instant;

#[cfg(not(feature = "metrics"))]
use self::silent as v0_25;
#[cfg(not(feature = "metrics-0_24"))]
use self::silent as v0_24;

/// The names and descriptions of all counters. `docs/observability.md` explains all metrics.
#[cfg(feature = "__metrics")]
const ALL_COUNTERS: &[(&str, &str)] = &[
    ("singleflight_requests_total", "Requests by outcome"),
    ("singleflight_executions_total", "Calls of the inner service, and of the work of groups, by result"),
    ("singleflight_not_cached_total", "Responses that other requests could not receive, by reason"),
    ("singleflight_early_refreshes_total", "Refreshes of stored results before they expire"),
    ("singleflight_codec_failures_total", "Failures to encode or decode the value of a group"),
    ("singleflight_invalidations_total", "Invalidated keys, by source"),
    ("singleflight_purges_total", "Purges by tag, and of everything"),
    ("singleflight_retry_overflows_total", "Failed writes that became a purge of everything"),
    ("singleflight_leases_total", "Leases that did not end normally"),
    ("singleflight_streams_total", "Problems of bodies that are shared while they are produced"),
    ("singleflight_backend_failures_total", "Failed exchanges with the backend, by kind"),
    ("singleflight_backend_reconnects_total", "Connections that replaced a lost one"),
    ("singleflight_near_hits_total", "Results from the near cache"),
    ("singleflight_lock_lost_total", "Locks that ended before their holder released them"),
    ("singleflight_shadow_requests_total", "Requests that shadow mode has observed"),
    ("singleflight_shadow_executions_total", "Executions that the mode \"on\" would need for them, by reason"),
    ("singleflight_shadow_comparisons_total", "Results that were compared with the one that would be shared"),
    ("singleflight_shadow_mismatches_total", "Results that differ from the one that would be shared"),
    ("singleflight_shadow_skipped_total", "Requests that shadow mode had no room to observe"),
    ("singleflight_verify_checks_total", "Cache hits that were compared with the handler's response"),
    ("singleflight_verify_differences_total", "Checked hits that differed, although no invalidation explains it"),
    ("singleflight_permit_abandoned_total", "Executions that left the queue of their limit without a permit"),
    ("singleflight_permit_overruns_total", "Executions that started beyond their limit, by reason"),
];

#[cfg(feature = "__metrics")]
const ALL_GAUGES: &[(&str, &str)] = &[
    ("singleflight_permits", "Executions that a limit allows on all replicas together"),
    ("singleflight_permits_in_use", "Permits of a limit that this replica holds"),
    ("singleflight_permit_queue", "Executions that wait for a permit on this replica"),
    ("singleflight_in_flight", "Executions that run now"),
    ("singleflight_waiters", "Requests that wait for the execution of another one"),
    ("singleflight_detached", "Executions that run without a waiting client"),
    ("singleflight_buffered_bytes", "Bytes of response bodies that are being recorded"),
    ("singleflight_spooled_bytes", "Bytes of response bodies in the temporary file"),
    ("singleflight_pending_invalidations", "Keys and tags whose invalidation has failed, and is being retried"),
    ("singleflight_backend_connected", "1 if the connection is established"),
    ("singleflight_backend_breaker_open", "1 while requests bypass this server"),
];

#[cfg(feature = "__metrics")]
const ALL_HISTOGRAMS: &[(&str, &str)] = &[
    ("singleflight_execution_seconds", "Duration of executions"),
    ("singleflight_wait_seconds", "Time that requests waited for the execution of another one"),
    ("singleflight_permit_wait_seconds", "Time that executions waited for a permit"),
    ("singleflight_response_bytes", "Size of recorded response bodies"),
    ("singleflight_backend_seconds", "Duration of exchanges with the backend"),
    ("singleflight_lock_wait_seconds", "Time until a lock was taken"),
    ("singleflight_lock_held_seconds", "Time for which a lock was held"),
];

/// Counters of rare events, with the values of their label. They start at zero, because Prometheus sees no increase when a counter
/// appears with its first event.
#[cfg(feature = "__metrics")]
const EVENTS: [(&str, &str, &[&str]); 4] = [
    (
        "singleflight_streams_total",
        "event",
        &["no_room", "disk_failed", "detached", "slow_leader", "slow_path", "stalled", "resumed", "cut"],
    ),
    ("singleflight_purges_total", "kind", &["tag", "all"]),
    ("singleflight_leases_total", "event", &["lost", "taken_over", "superseded", "poisoned", "hedged"]),
    ("singleflight_backend_failures_total", "kind", &["config", "unavailable", "timeout", "refused", "protocol"]),
];

/// Gauges that start at zero.
#[cfg(feature = "__metrics")]
const IDLE_GAUGES: [&str; 4] = [
    "singleflight_waiters",
    "singleflight_detached",
    "singleflight_buffered_bytes",
    "singleflight_pending_invalidations",
];

/// The labels of a metric.
type Labels<'a> = &'a [(&'static str, &'a str)];

/// A metric with its labels.
pub(super) struct Series(v0_25::Series, v0_24::Series);

pub(super) struct Counter(v0_25::Counter, v0_24::Counter);

pub(super) struct Gauge(v0_25::Gauge, v0_24::Gauge);

pub(super) struct Histogram(v0_25::Histogram, v0_24::Histogram);

impl Series {
    pub(super) fn new(name: &'static str, labels: Labels<'_>) -> Self {
        Self(v0_25::Series::new(name, labels), v0_24::Series::new(name, labels))
    }

    pub(super) fn counter(&self) -> Counter {
        Counter(self.0.counter(), self.1.counter())
    }

    pub(super) fn gauge(&self) -> Gauge {
        Gauge(self.0.gauge(), self.1.gauge())
    }

    pub(super) fn histogram(&self) -> Histogram {
        Histogram(self.0.histogram(), self.1.histogram())
    }

    /// Returns the counter faster, if this series lives long and changes often.
    pub(super) fn frequent_counter(&self, now: Instant) -> Counter {
        Counter(self.0.frequent_counter(now), self.1.frequent_counter(now))
    }

    /// Like [`frequent_counter`](Self::frequent_counter).
    pub(super) fn frequent_gauge(&self, now: Instant) -> Gauge {
        Gauge(self.0.frequent_gauge(now), self.1.frequent_gauge(now))
    }

    /// Like [`frequent_counter`](Self::frequent_counter).
    pub(super) fn frequent_histogram(&self, now: Instant) -> Histogram {
        Histogram(self.0.frequent_histogram(now), self.1.frequent_histogram(now))
    }
}

impl Counter {
    pub(super) fn increment(&self, by: u64) {
        self.0.increment(by);
        self.1.increment(by);
    }
}

impl Gauge {
    pub(super) fn increment(&self, by: f64) {
        self.0.increment(by);
        self.1.increment(by);
    }

    pub(super) fn decrement(&self, by: f64) {
        self.0.decrement(by);
        self.1.decrement(by);
    }

    pub(super) fn set(&self, value: f64) {
        self.0.set(value);
        self.1.set(value);
    }
}

impl Histogram {
    pub(super) fn record(&self, value: f64) {
        self.0.record(value);
        self.1.record(value);
    }
}

/// Passes the descriptions of all metrics to the current recorders, and registers the metrics that start at zero.
pub(super) fn describe() {
    v0_25::describe();
    v0_24::describe();
}

/// Makes the module for one version of the facade. The versions have the same interface, but each has its own recorder.
#[cfg(feature = "__metrics")]
macro_rules! facade {
    ($module:ident, $facade:ident) => {
        mod $module {
            use tokio::time::Instant;
            pub(super) use $facade::{Counter, Gauge, Histogram};
            use $facade::{Key, Label, Level, Metadata, with_recorder};

            use crate::monitor::{
                handles::{Handles, find, next_id},
                metrics::{ALL_COUNTERS, ALL_GAUGES, ALL_HISTOGRAMS, EVENTS, IDLE_GAUGES, Labels},
            };

            static METADATA: Metadata<'_> = Metadata::new("tower_singleflight", Level::INFO, None);

            pub(super) struct Series {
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
                pub(super) fn new(name: &'static str, labels: Labels<'_>) -> Self {
                    let labels: Vec<_> =
                        labels.iter().map(|(name, value)| Label::new(*name, (*value).to_owned())).collect();
                    Self { key: Key::from_parts(name, labels), id: next_id() }
                }

                pub(super) fn counter(&self) -> Counter {
                    with_recorder(|recorder| recorder.register_counter(&self.key, &METADATA))
                }

                pub(super) fn gauge(&self) -> Gauge {
                    with_recorder(|recorder| recorder.register_gauge(&self.key, &METADATA))
                }

                pub(super) fn histogram(&self) -> Histogram {
                    with_recorder(|recorder| recorder.register_histogram(&self.key, &METADATA))
                }

                pub(super) fn frequent_counter(&self, now: Instant) -> Counter {
                    find(&COUNTERS, self.id, recorder(), now, || self.counter())
                }

                pub(super) fn frequent_gauge(&self, now: Instant) -> Gauge {
                    find(&GAUGES, self.id, recorder(), now, || self.gauge())
                }

                pub(super) fn frequent_histogram(&self, now: Instant) -> Histogram {
                    find(&HISTOGRAMS, self.id, recorder(), now, || self.histogram())
                }
            }

            pub(super) fn describe() {
                with_recorder(|recorder| {
                    for &(name, description) in ALL_COUNTERS {
                        recorder.describe_counter(name.into(), None, description.into());
                    }
                    for &(name, description) in ALL_GAUGES {
                        recorder.describe_gauge(name.into(), None, description.into());
                    }
                    for &(name, description) in ALL_HISTOGRAMS {
                        recorder.describe_histogram(name.into(), None, description.into());
                    }
                });
                for (name, label, values) in EVENTS {
                    for value in values {
                        drop(Series::new(name, &[(label, value)]).counter());
                    }
                }
                for name in IDLE_GAUGES {
                    drop(Series::new(name, &[]).gauge());
                }
            }
        }
    };
}

#[cfg(feature = "metrics")]
facade!(v0_25, metrics);
#[cfg(feature = "metrics-0_24")]
facade!(v0_24, metrics_0_24);

#[cfg(not(all(feature = "metrics", feature = "metrics-0_24")))]
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only connections set a gauge"))]
mod silent {
    use tokio::time::Instant;

    use super::Labels;

    /// A metric without a recorder.
    #[derive(Clone, Copy)]
    pub(crate) struct Silent;

    pub(crate) use Silent as Counter;
    pub(crate) use Silent as Gauge;
    pub(crate) use Silent as Histogram;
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
