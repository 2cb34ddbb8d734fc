//! All warnings of a layer: why it has so few hits, and which settings cannot work.
//!
//! The rest of the crate reports events to [`Diagnostics`], and knows nothing else of this folder. No event returns a decision about a
//! response or the cache, so the request path can be read without it.

mod advice;
mod broad_writes;
mod causes;
mod events;
mod grpc;
mod inspection;
mod obstacles;
mod public;
mod responses;
mod rules;
mod savings;
mod settings;
mod state;
mod tags;

use std::sync::Arc;

use http::{request::Parts, response};

use self::{
    causes::Suspect,
    inspection::{InspectedLayer, write_name},
    savings::SampledRead,
};
pub(crate) use self::{
    events::{CallResult, NotPublic, Obstacle, Purpose, Role, Setup},
    state::DiagnosticsState,
};
use super::{
    config::{Config, tag_extensions::PurgeTags},
    journal::Journal,
    outcome::{BypassReason, Outcome},
    request::{position::Position, route_name::KeptRoute},
    response::semantics::ResponseSemantics,
};
use crate::semantics::tags::CACHE_GROUP_INVALIDATION;

/// What is kept of one request between its events. Unless the request is inspected, it allocates nothing.
#[derive(Default)]
pub(crate) struct Observation {
    sample: Option<Box<SampledRead>>,
    /// `None` if the layer has nothing to say about the `PurgeTags` of the inner service's response.
    route: Option<KeptRoute>,
    /// Set for a request that bypasses, or would in the mode "on".
    bypass: Option<BypassReason>,
    suspect: Option<Box<Suspect>>,
}

impl Observation {
    pub(crate) fn is_sampled(&self) -> bool {
        self.sample.is_some()
    }

    /// Adds the observation of the request's call of the inner service.
    pub(crate) fn with_call(self, call: Self) -> Self {
        Self { sample: self.sample, ..call }
    }
}

/// The observer of a layer. A request has its events in the order of these methods, as far as they apply to it.
#[derive(Clone, Copy)]
pub(crate) struct Diagnostics<'a> {
    state: &'a DiagnosticsState,
    layer: InspectedLayer<'a>,
}

impl<'a> Diagnostics<'a> {
    #[inline]
    pub(crate) fn new(state: &'a DiagnosticsState, config: &'a Config, position: &'a Position) -> Self {
        Self { state, layer: InspectedLayer { config, position, warnings: &state.named.warnings } }
    }

    fn is_http(self) -> bool {
        matches!(self.layer.config.semantics, ResponseSemantics::Http)
    }

    /// A request has arrived. If it is a read, it may be sampled.
    #[inline]
    pub(crate) fn on_request(self, head: &mut Parts, is_read: bool) -> Observation {
        let sample = if is_read { self.state.named.savings.sample(self.layer.config, head) } else { None };
        Observation { sample, ..Observation::default() }
    }

    /// The inner service is about to receive a request. Most checks happen here, so that hits are spared them.
    pub(crate) fn on_call(self, head: &mut Parts, purpose: Purpose) -> Observation {
        let Self { state, layer } = self;
        if let Purpose::Lead | Purpose::Bypass(_) = purpose {
            settings::inspect_inner_layer(layer, head);
            if self.is_http() {
                state.named.traffic.count();
                rules::inspect_read(layer, head);
            }
        }

        let route = |head: &_| Some(KeptRoute::of(head, layer.config.semantics));
        match purpose {
            Purpose::Lead => {
                let suspect = self.inspect_coalesced(head);
                Observation { sample: None, route: route(head), bypass: None, suspect }
            }
            Purpose::Bypass(reason) => {
                // For gRPC, these were an obstacle, which comes with the metadata of the key.
                let is_named = !self.is_http() && matches!(reason, BypassReason::Identity | BypassReason::Override);
                let suspect = if is_named { None } else { state.causes.inspect(layer, head, Some(reason)) };
                Observation { sample: None, route: tags::route_of_bypass(layer, head), bypass: Some(reason), suspect }
            }
            Purpose::Write => {
                match self.is_http() {
                    true => rules::inspect_grpc_call(layer, head),
                    false => state.named.method_names.inspect(layer, head),
                }
                Observation::default()
            }
            Purpose::Shadow => {
                let suspect = self.inspect_coalesced(head);
                Observation { suspect, route: route(head), ..self.on_request(head, true) }
            }
        }
    }

    fn inspect_coalesced(self, head: &mut Parts) -> Option<Box<Suspect>> {
        if !self.is_http() {
            self.state.named.method_names.inspect(self.layer, head);
        }
        self.state.causes.inspect(self.layer, head, None)
    }

    /// No other client receives this response, or would in the mode "on".
    pub(crate) fn on_unshared(self, head: &response::Parts, has_unknown_tags: bool) {
        if has_unknown_tags {
            tags::warn_of_unknown_tags(self.layer);
        }
        responses::inspect_extensions(self.layer, head, &self.state.unshared_responses);
    }

    /// The call of the inner service has come to a result.
    pub(crate) fn on_execution(self, seen: &Observation, execution: CallResult<'_>) {
        if let Some(suspect) = &seen.suspect {
            self.state.causes.report(self.layer, suspect);
        }
        match (execution, &seen.route) {
            (CallResult::Answered(response), Some(route)) => tags::inspect_ignored_purge(self.layer, route, response),
            (CallResult::Stored { tags, used }, Some(route)) => tags::inspect_used_tags(self.layer, route, used, tags),
            (CallResult::TooLarge, Some(route)) if self.layer.config.cache.is_caching() => {
                self.state.named.savings.note_large_body();
                responses::name_large_body(self.layer, &route.name());
            }
            (CallResult::KeepsFailing, Some(route)) => responses::name_failures(self.layer, route),
            (
                CallResult::Answered(_) | CallResult::Stored { .. } | CallResult::TooLarge | CallResult::KeepsFailing,
                _,
            ) => {}
            (CallResult::Predicted(outcome, response), _) => {
                if let Some(sample) = &seen.sample {
                    self.state.named.savings.count(self.layer, sample, outcome, response);
                }
            }
        }
    }

    /// An HTTP write has succeeded. `journal` is set if a shadow mode needs to know of it.
    pub(crate) fn on_write(self, head: &Parts, response: &response::Parts, journal: Option<&Arc<Journal>>) {
        let layer = self.layer;
        if let Some(journal) = journal {
            journal.note_write(write_name(layer.config, head));
        }
        if response.extensions.get::<PurgeTags>().is_none() {
            let has_header = response.headers.contains_key(CACHE_GROUP_INVALIDATION);
            if !has_header {
                rules::inspect_lack_of_rules(layer);
            }
            rules::inspect_write(layer, head, has_header, &self.state.named);
        }
        rules::inspect_targets(layer, head, &self.state.named.traffic);
        tags::inspect_tags(layer, &response.headers, CACHE_GROUP_INVALIDATION, "PurgeTags");
    }

    /// A write of unknown outcome has expired all responses. Its route may be one that `returns_tags` when it succeeds.
    pub(crate) fn on_broad_failure(self, head: &Parts, returns_tags: bool) {
        broad_writes::name_failure(self.layer, &write_name(self.layer.config, head), returns_tags);
    }

    /// A write has been open for `max_work`.
    pub(crate) fn on_long_write(self, route: &KeptRoute) {
        broad_writes::name_long_write(self.layer, &route.name());
    }

    /// The client is about to receive a response. A local hit and a plain bypass are too cheap to pay for a check of their tags.
    #[inline]
    pub(crate) fn on_response(self, seen: &Observation, head: &response::Parts, is_cheap: bool) {
        if !is_cheap {
            tags::inspect_page_tags(self.layer, &head.headers);
        }
        if let Some(sample) = &seen.sample
            && let Some(outcome) = seen.bypass.map(Outcome::Bypassed).or_else(|| head.extensions.get().copied())
        {
            self.state.named.savings.count(self.layer, sample, outcome, head);
        }
    }

    /// The response to a public read shows that its route needs more than the layer has left it.
    pub(crate) fn on_not_public(self, route: &dyn Fn() -> KeptRoute, sign: NotPublic<'_>) {
        // Hits can vary too, and must not all wait for the lock of the log.
        if !matches!(sign, NotPublic::Varies(_)) || self.state.varying_reads.is_due() {
            public::name(self.layer, &route().name(), sign);
        }
    }

    /// At any time: the layer could not do all its work for a request.
    pub(crate) fn on_obstacle(self, head: &Parts, obstacle: Obstacle<'_>) {
        obstacles::name(self.state, self.layer, head, obstacle);
    }

    /// After a write: the backend has refused to purge, because it cannot.
    pub(crate) fn on_unpurged(self) {
        obstacles::cannot_purge(self.layer);
    }

    /// Before any request: the application builds the layer.
    pub(crate) fn on_setup(self, setup: Setup<'_>) {
        match setup {
            Setup::Method(role, method) => self.state.named.method_names.add(role, method),
            Setup::Done => {
                settings::inspect(self.layer);
                responses::inspect_names(self.layer);
            }
        }
    }
}
