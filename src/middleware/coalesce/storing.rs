//! Turns a shareable response into the result of its flight, once its body is known.

use std::time::Duration;

use crate::{
    engine::WorkResult,
    key::Key,
    middleware::{
        body::recorder::Recorded,
        context::Context,
        diagnostics::{CallResult, Observation},
        response::{body_check::Verdict, caching::Cacheability, stored::StoredResponse},
    },
    monitor::Target,
    semantics::grpc::response::ResponseClass,
};

/// The copy of a response for other clients, before its body is known.
pub(crate) struct Draft {
    pub(crate) stored: StoredResponse,
    pub(crate) cacheability: Cacheability,
    /// The cache has an expired response, which this one replaces.
    pub(crate) replaces_cached: bool,
}

/// Makes the result of a flight from the response of its leader.
pub(crate) struct Storing<'a> {
    pub(crate) context: &'a Context,
    pub(crate) key: &'a Key,
    /// Other clients receive a stale response, which this flight refreshes.
    pub(crate) refreshes: bool,
    pub(crate) target: Target,
    pub(crate) seen: Observation,
}

impl Storing<'_> {
    /// Decides what others receive of a response, now that its body has ended.
    pub(crate) fn result(&self, draft: Draft, recorded: Recorded, verdict: Verdict) -> WorkResult<StoredResponse> {
        let Draft { mut stored, cacheability, replaces_cached } = draft;
        let (data, trailers) = match recorded {
            Recorded::Complete(whole) => whole,
            Recorded::Broken => {
                self.not_cached("truncated");
                return WorkResult::Failed(None);
            }
            limited @ (Recorded::NoRoom | Recorded::OverLimit) => {
                self.not_recorded(&limited);
                return self.uncacheable(false);
            }
        };
        self.context.monitor.response_bytes(data.len());
        let config = &self.context.config;
        match config.semantics.classify(&stored, &data, trailers.as_ref()) {
            ResponseClass::Shareable => {}
            ResponseClass::Negative => {
                let ttl = config.cache.ttl_jitter.shorten(config.cache.grpc_error_ttl());
                let freshness = stored.freshness().clone().limited_to(ttl);
                stored = stored.with_freshness(freshness);
            }
            class => {
                self.not_cached("grpc_status");
                if self.refreshes && class == ResponseClass::Failed {
                    self.context.engine.pause_refreshes(self.key, Duration::ZERO);
                }
                return self.uncacheable(replaces_cached && class != ResponseClass::Failed);
            }
        }
        let stored = stored.with_body(data, trailers);
        match cacheability {
            _ if verdict == Verdict::Unreadable => {
                self.not_cached("content_encoding");
                self.uncacheable(false)
            }
            _ if verdict == Verdict::Failure => {
                WorkResult::Failed(Some(stored.with_freshness(stored.freshness().clone().limited_to(Duration::ZERO))))
            }
            // Clients must not receive the stale response any longer if its URI no longer exists.
            Cacheability::Failed(_) if self.refreshes && stored.status().is_client_error() => self.uncacheable(true),
            Cacheability::Failed(_) => WorkResult::Failed(Some(stored)),
            Cacheability::WaitingOnly(_) => WorkResult::ForWaiters(stored),
            _ => self.cache(stored, Duration::ZERO),
        }
    }

    /// Returns the result for a response that is cached. `earlier_cost` is that of the work which this flight has only confirmed.
    pub(super) fn cache(&self, value: StoredResponse, earlier_cost: Duration) -> WorkResult<StoredResponse> {
        let freshness = value.freshness();
        let fresh = freshness.fresh_for();
        let stale = freshness.stale_for();
        let keep = self.context.kept_for(freshness).saturating_sub(fresh.saturating_add(stale));
        WorkResult::Value { value, fresh, stale, keep, earlier_cost }
    }

    /// Returns the result for a response that other clients must not receive.
    pub(super) fn uncacheable(&self, evicts: bool) -> WorkResult<StoredResponse> {
        WorkResult::Uncacheable { ttl: self.context.config.limits.uncacheable_ttl, evicts }
    }

    /// Counts a response whose body is the reason why others do not receive it.
    fn not_cached(&self, reason: &'static str) {
        self.context.monitor.not_cached(&self.target, || (reason, None));
    }

    /// Counts a response whose recording has ended at a limit.
    pub(super) fn not_recorded(&self, recorded: &Recorded) {
        if let Recorded::NoRoom = recorded {
            return self.not_cached("no_room");
        }
        self.not_cached("too_large");
        self.context.diagnostics().on_execution(&self.seen, CallResult::TooLarge);
    }
}
