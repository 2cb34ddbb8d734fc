//! The same functions as in the other files, for a crate without `metrics`, `tracing` and `admin`. They do nothing.

use std::{fmt, future::Future, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::outcome::{ExecutionResult, LeaseEvent, LimitUsage, Mismatch, RequestOutcome, StreamEvent};
use crate::key::Key;

#[derive(Clone, Debug)]
pub(crate) struct Monitor(());

#[derive(Clone, Debug)]
pub(crate) struct Target;

#[derive(Debug)]
pub(crate) struct Request;

#[derive(Debug)]
pub(crate) struct Execution;

#[derive(Clone, Debug)]
pub(crate) struct Claim(());

impl Claim {
    pub(crate) fn take(&self) {}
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

    pub(crate) fn request<'a>(&self, _: impl FnOnce() -> &'a str) -> Request {
        Request
    }

    pub(crate) fn execution<'a>(&self, _: impl FnOnce() -> &'a str, _: Option<&Key>) -> Execution {
        Execution
    }

    pub(crate) fn local_hit(&self, _: impl FnOnce() -> Instant) {}
    pub(crate) fn early_refresh(&self) {}
    pub(crate) fn released(&self) {}
    pub(crate) fn cycle(&self) {}
    #[cfg(feature = "idempotency")]
    pub(crate) fn warn(&self, _: &'static str) {}
    #[cfg(feature = "idempotency")]
    pub(crate) fn warn_of(&self, _: &'static str, _: &dyn fmt::Display) {}
    pub(crate) fn overdue(&self, _: Duration) {}
    pub(crate) fn no_pointer_matches(&self, _: &impl fmt::Debug) {}
    pub(crate) fn response_bytes(&self, _: usize) {}
    pub(crate) fn not_cached(&self, _: &Target, _: impl FnOnce() -> (&'static str, Option<String>)) {}
}

impl Request {
    pub(crate) fn set(&mut self, _: impl FnOnce() -> RequestOutcome) {}
    pub(crate) fn set_header(&mut self, _: impl FnOnce() -> Option<String>) {}
    pub(crate) fn record(&self) {}

    pub(crate) fn started(&self) -> Instant {
        Instant::now()
    }

    pub(crate) fn call_alone(&mut self, _: &'static str) -> Execution {
        Execution
    }

    pub(crate) fn delegate(&mut self) {}
}

impl Execution {
    pub(crate) fn set(&mut self, _: ExecutionResult) {}

    pub(crate) fn claim(&self) -> Claim {
        Claim(())
    }

    pub(crate) fn target(&self) -> Target {
        Target
    }

    pub(crate) fn delegate(&mut self) {}
}

pub(crate) struct LimitMonitor;

impl LimitMonitor {
    pub(crate) fn new(_: &str) -> Self {
        Self
    }

    pub(crate) fn set(&self, _: LimitUsage) {}
    pub(crate) fn waited(&self, _: Duration) {}
    pub(crate) fn skipped(&self, _: &'static str) {}
}

pub(crate) struct ShadowMonitor;

pub(crate) struct ShadowRoute;

impl ShadowMonitor {
    pub(crate) fn new(_: &str) -> Self {
        Self
    }

    pub(crate) fn route(&self, _: &str, _: bool) -> ShadowRoute {
        ShadowRoute
    }

    pub(crate) fn skipped(&self, _: usize) {}
}

impl ShadowRoute {
    pub(crate) fn request(&self, _: Instant) {}
    pub(crate) fn execution(&self, _: &'static str, _: Instant) {}
    pub(crate) fn bypass(&self, _: &'static str) {}
    pub(crate) fn comparison(&self, _: Instant) {}
    pub(crate) fn mismatch(&self, _: &Mismatch<'_>) {}
}

#[derive(Default)]
pub(crate) struct CodecMonitor;

impl CodecMonitor {
    pub(crate) fn encode_failed(&self, _: &str, _: &dyn fmt::Display) {}
    pub(crate) fn decode_failed(&self, _: &str, _: &dyn fmt::Display) {}
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BackendMonitor(());

#[derive(Debug)]
pub(crate) struct ConnectionMonitor;

impl BackendMonitor {
    pub(crate) fn count_failure(&self, _: &'static str) {}
    pub(crate) fn failed<D: fmt::Debug>(&self, _: &str, _: impl FnOnce() -> D) {}

    pub(crate) async fn report_recoveries<F: Future<Output = bool>>(&self, _: impl Fn() -> F) {}

    pub(crate) fn new_primary(&self, _: &str, _: &impl fmt::Display) {}
    pub(crate) fn restarted(&self, _: &str) {}
    pub(crate) fn evicts(&self, _: &str, _: &str) {}
    #[cfg(feature = "idempotency")]
    pub(crate) fn holds_idempotency_keys(&self) {}
    pub(crate) fn breaker(&self, _: &str, _: bool) {}

    pub(crate) fn connection(&self, _: &Arc<str>, _: &'static str) -> ConnectionMonitor {
        ConnectionMonitor
    }
}

impl ConnectionMonitor {
    pub(crate) fn made(&self) {}
    pub(crate) fn lost(&self, _: &str) {}
}

#[derive(Default)]
pub(crate) struct NearMonitor(());

impl NearMonitor {
    pub(crate) fn hit(&self, _: Instant) {}
}

pub(crate) fn exchange<T, F: Future<Output = T>>(_: &'static str, answer: F, _: impl Fn(&T) -> &'static str) -> F {
    answer
}

pub(crate) fn lease(_: LeaseEvent) {}
pub(crate) fn stream(_: StreamEvent<'_>) {}
pub(crate) fn invalidation(_: &'static str) {}
pub(crate) fn count_purge(_: &'static str) {}
pub(crate) fn retry_overflow(_: usize) {}
pub(crate) fn change(_: &'static str, _: isize) {}

#[derive(Clone, Debug, Default)]
pub(crate) struct LockMonitor(());

#[derive(Debug)]
pub(crate) struct LockWait;

#[derive(Debug)]
pub(crate) struct LockHold;

impl LockMonitor {
    pub(crate) fn new(_: &str) -> Self {
        Self(())
    }

    pub(crate) fn wait(&self) -> LockWait {
        LockWait
    }

    pub(crate) fn hold(&self) -> LockHold {
        LockHold
    }
}

impl LockHold {
    pub(crate) fn end(&mut self, _: bool) {}
}
