//! The monitors of each request and round trip, for a crate without `metrics`, `tracing` and `admin`. They are empty and do nothing,
//! so that hits and misses pay nothing for them.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    no_activity::Target,
    outcome::{ExecutionResult, RequestOutcome},
};
use crate::key::Key;

#[derive(Clone, Debug)]
pub(crate) struct Monitor(());

#[derive(Debug)]
pub(crate) struct MonitoredRequest;

#[derive(Debug)]
pub(crate) struct MonitoredExecution;

#[derive(Clone, Debug)]
pub(crate) struct Claim(());

impl Claim {
    pub(crate) fn take(&self) {}

    pub(crate) fn is_taken(&self) -> bool {
        false
    }
}

impl Monitor {
    pub(crate) fn new(_: &str) -> Self {
        Self(())
    }

    pub(crate) fn muted(_: &str) -> Self {
        Self(())
    }

    pub(crate) fn name(&self) -> &'static str {
        ""
    }

    pub(crate) fn request<'a>(&self, _: impl FnOnce() -> &'a str) -> MonitoredRequest {
        MonitoredRequest
    }

    pub(crate) fn execution<'a>(&self, _: impl FnOnce() -> &'a str, _: Option<&Key>) -> MonitoredExecution {
        MonitoredExecution
    }

    pub(crate) fn local_hit(&self, _: impl FnOnce() -> Instant) {}
    pub(crate) fn advise_for_grpc(&self) {}
    pub(crate) fn early_refresh(&self) {}
    pub(crate) fn released(&self) {}
    pub(crate) fn refresh_failed(&self) {}
    pub(crate) fn leaders_leave(&self) {}
    pub(crate) fn leader_is_parked(&self) {}
    pub(crate) fn cycle(&self) {}
    #[cfg(feature = "idempotency")]
    pub(crate) fn start_at_zero(&self, _: RequestOutcome) {}
    #[cfg(feature = "idempotency")]
    pub(crate) fn warn(&self, _: &str) {}
    #[cfg(feature = "idempotency")]
    pub(crate) fn warn_once(&self, _: &str) {}
    #[cfg(feature = "idempotency")]
    pub(crate) fn warn_of(&self, _: &'static str, _: &dyn std::fmt::Display) {}
    pub(crate) fn overdue(&self, _: Duration) {}
    pub(crate) fn job_abandoned(&self, _: Duration) {}
    pub(crate) fn job_cancelled(&self, _: Duration) {}
    pub(crate) fn job_refused(&self, _: usize) {}
    pub(crate) fn response_bytes(&self, _: usize) {}
    pub(crate) fn not_cached(&self, _: &Target, _: impl FnOnce() -> (&'static str, Option<String>)) {}
}

impl MonitoredRequest {
    pub(crate) fn set(&mut self, _: impl FnOnce() -> RequestOutcome) {}
    pub(crate) fn set_header(&mut self, _: impl FnOnce() -> Option<String>) {}
    pub(crate) fn record(&self) {}

    pub(crate) fn started(&self) -> Instant {
        Instant::now()
    }

    pub(crate) fn call_alone(&mut self, _: &'static str) -> MonitoredExecution {
        MonitoredExecution
    }

    pub(crate) fn delegate(&mut self) {}
}

impl MonitoredExecution {
    pub(crate) fn set(&mut self, _: ExecutionResult) {}

    pub(crate) fn claim(&self) -> Claim {
        Claim(())
    }

    pub(crate) fn target(&self) -> Target {
        Target
    }

    pub(crate) fn delegate(&mut self) {}
}

#[cfg(feature = "redis")]
pub(crate) fn time_round_trip<T, F: Future<Output = T>>(
    _: &'static str,
    answer: F,
    _: impl Fn(&T) -> &'static str,
) -> F {
    answer
}
