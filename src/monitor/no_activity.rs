//! The same types as in `activity`, for a crate without the live page. They do nothing.

use tokio::time::Instant;

use super::outcome::RequestOutcome;
use crate::key::Key;

#[derive(Debug)]
pub(super) struct LayerActivity;

#[derive(Clone, Debug, Default)]
pub(crate) struct Target;

#[derive(Clone, Copy, Debug)]
pub(super) struct RunningExecution;

impl LayerActivity {
    pub(super) fn new(_: &str) -> Self {
        Self
    }

    pub(super) fn target<'a>(&self, _: impl FnOnce() -> &'a str, _: Instant) -> Target {
        Target
    }

    pub(super) fn count(&self, _: RequestOutcome, _: Option<String>, _: &Target, _: Instant) {}
    pub(super) fn early_refresh(&self) {}
    pub(super) fn not_cached(&self, _: &'static str, _: Option<String>, _: &Target) {}

    pub(super) fn start(&self, _: Instant, _: Target, _: Option<&Key>) -> RunningExecution {
        RunningExecution
    }

    pub(super) fn end(&self, _: RunningExecution, _: bool) {}
}
