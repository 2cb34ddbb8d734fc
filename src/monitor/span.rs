//! Spans: that of a caller, which its work keeps in another task, and one for each caller that waits or leads.

#[cfg(feature = "tracing")]
pub(super) use self::enabled::record;
#[cfg(feature = "tracing")]
pub(crate) use self::enabled::{CallerSpan, WorkTrace, in_current_span};
#[cfg(all(feature = "__monitor", not(feature = "tracing")))]
pub(super) use self::silent::record;
#[cfg(not(feature = "tracing"))]
pub(crate) use self::silent::{CallerSpan, WorkTrace, in_current_span};

#[cfg(feature = "tracing")]
mod enabled {
    use std::{
        fmt,
        sync::{Arc, OnceLock},
    };

    use tokio::time::Instant;
    use tracing::{
        Instrument, Span, debug_span, field::Empty, info_span, instrument::Instrumented, level_filters::LevelFilter,
    };

    use crate::monitor::{RequestOutcome, TraceId};

    /// Records the outcome of a request on its span, if that has the field `singleflight`.
    pub(crate) fn record(outcome: RequestOutcome) {
        if has_subscriber() {
            Span::current().record("singleflight", outcome.text());
        }
    }

    /// Returns whether any span can be enabled. That is much cheaper than to look for the current one.
    fn has_subscriber() -> bool {
        LevelFilter::current() != LevelFilter::OFF
    }

    /// Runs a part of the current task in another one.
    pub(crate) fn in_current_span<F: Future>(part: F) -> Instrumented<F> {
        part.in_current_span()
    }

    /// The span in which a caller runs, and the span for the time that it waits or leads. Clones share both.
    ///
    /// A span calls code of the application. So no lock of this crate may be held while one is started or dropped.
    #[derive(Clone, Debug)]
    pub(crate) struct CallerSpan {
        caller: Span,
        /// `None` if the log has a higher level.
        own: Option<Arc<OnceLock<(Span, Instant)>>>,
    }

    /// The span of work, and the id of its trace. Clones belong to the same work.
    #[derive(Clone, Debug)]
    pub(crate) struct WorkTrace {
        span: Span,
        id: Arc<OnceLock<TraceId>>,
    }

    impl CallerSpan {
        /// Returns the span of the current task.
        pub(crate) fn current() -> Self {
            let is_enabled = LevelFilter::current() >= LevelFilter::DEBUG;
            Self {
                caller: if has_subscriber() { Span::current() } else { Span::none() },
                own: is_enabled.then(Arc::default),
            }
        }

        /// Starts the span of a caller that does not receive a stored result. Later calls do nothing.
        pub(crate) fn start<K: fmt::Display>(&self, layer: &str, key: impl FnOnce() -> K) {
            if let Some(own) = &self.own {
                own.get_or_init(|| {
                    let span = debug_span!(
                        target: "tower_singleflight",
                        parent: &self.caller,
                        "singleflight",
                        layer,
                        key = %key(),
                        outcome = Empty,
                        waited_ms = Empty,
                        leader_trace = Empty,
                    );
                    (span, Instant::now())
                });
            }
        }

        /// Returns a clone if callers that wait have a span.
        pub(crate) fn to_start(&self) -> Option<Self> {
            self.own.is_some().then(|| self.clone())
        }

        /// Returns the trace of the caller's work. If the work `refreshes` a stale result, the caller does not wait for it.
        pub(crate) fn work<K: fmt::Display>(&self, layer: &str, key: impl FnOnce() -> K, refreshes: bool) -> WorkTrace {
            let span = if refreshes {
                // The span of the request ends with its response. There are few of these, so the log of the work has one as well.
                let span = info_span!(target: "tower_singleflight", parent: None, "refresh", layer, key = %key());
                span.follows_from(&self.caller);
                span
            } else {
                self.start(layer, key);
                let own = self.own.as_ref().and_then(|own| own.get()).map(|(span, _)| span);
                own.filter(|span| !span.is_disabled()).unwrap_or(&self.caller).clone()
            };
            WorkTrace { span, id: Arc::default() }
        }

        /// Records the outcome, and the work whose result the caller receives.
        pub(crate) fn end(self, outcome: RequestOutcome, leader: Option<&WorkTrace>, leader_trace: Option<TraceId>) {
            let Some((span, start)) = self.own.as_ref().and_then(|own| own.get()) else { return };
            span.record("outcome", outcome.text());
            span.record("waited_ms", u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX));
            if let Some(id) = leader.and_then(WorkTrace::id).or(leader_trace) {
                span.record("leader_trace", tracing::field::display(id));
            }
            if let Some(leader) = leader {
                span.follows_from(&leader.span);
            }
        }
    }

    impl WorkTrace {
        /// Sets the id from the request's header `traceparent`.
        pub(crate) fn set_header<'h>(&self, header: impl FnOnce() -> Option<&'h [u8]>) {
            if let Some(id) = header().and_then(TraceId::from_header) {
                let _ = self.id.set(id);
            }
        }

        pub(crate) fn id(&self) -> Option<TraceId> {
            self.id.get().copied()
        }

        /// Runs the work in its span.
        pub(crate) fn carry<F: Future>(&self, work: F) -> Instrumented<F> {
            work.instrument(self.span.clone())
        }
    }
}

#[cfg(not(feature = "tracing"))]
mod silent {
    use crate::monitor::{RequestOutcome, TraceId};

    #[cfg(feature = "__monitor")]
    pub(crate) fn record(_: RequestOutcome) {}

    pub(crate) fn in_current_span<F>(part: F) -> F {
        part
    }

    #[derive(Clone, Debug)]
    pub(crate) struct CallerSpan(());

    #[derive(Clone, Debug)]
    pub(crate) struct WorkTrace(());

    impl CallerSpan {
        pub(crate) fn current() -> Self {
            Self(())
        }

        pub(crate) fn start<K>(&self, _: &str, _: impl FnOnce() -> K) {}

        pub(crate) fn to_start(&self) -> Option<Self> {
            None
        }

        pub(crate) fn work<K>(&self, _: &str, _: impl FnOnce() -> K, _: bool) -> WorkTrace {
            WorkTrace(())
        }

        pub(crate) fn end(self, _: RequestOutcome, _: Option<&WorkTrace>, _: Option<TraceId>) {}
    }

    impl WorkTrace {
        pub(crate) fn set_header<'h>(&self, _: impl FnOnce() -> Option<&'h [u8]>) {}

        pub(crate) fn id(&self) -> Option<TraceId> {
            None
        }

        pub(crate) fn carry<F>(&self, work: F) -> F {
            work
        }
    }
}
