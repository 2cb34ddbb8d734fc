//! All warnings of a layer: why it has so few hits, and which settings cannot work.
//!
//! The rest of the crate reports events to [`Diagnostics`], and knows nothing else of this folder. No event returns a decision about a
//! response or the cache, so the request path can be read without it.

mod causes;
mod events;
mod grpc;
mod inspection;
mod obstacles;
mod rules;
mod savings;
mod settings;
mod state;
mod tags;
mod writes;

use std::sync::Arc;

use http::{HeaderMap, StatusCode, request::Parts, response};

pub(crate) use self::{
    events::{CallResult, Obstacle, Purpose, Role, Setup, ShadowResult},
    state::DiagnosticsState,
};
use self::{inspection::InspectedLayer, savings::Probe, writes::Audited};
use super::{
    body::tap::Tap,
    config::{Config, tag_extensions::PurgeTags},
    outcome::{BypassReason, Outcome},
    request::{conditions::RequestConditions, position::Position, route_name::KeptRoute},
    response::semantics::ResponseSemantics,
};
use crate::{backend::Tag, engine::Shadow, semantics::tags::CACHE_GROUP_INVALIDATION};

type HttpWrite<'a> = (&'a response::Parts, Option<&'a Arc<Shadow>>);

/// What is kept of one request between its events. Unless the request is sampled, it allocates nothing.
#[derive(Default)]
pub(crate) struct Observation {
    probe: Option<Probe>,
    /// `None` if the layer has nothing to say about the `PurgeTags` of the inner service's response.
    route: Option<KeptRoute>,
    /// Set for a request that bypasses, or would in the mode "on".
    bypass: Option<BypassReason>,
}

impl Observation {
    pub(crate) fn is_sampled(&self) -> bool {
        self.probe.is_some()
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

    /// A request has arrived. If it is a read, it may be sampled, and then carries its probe to [`on_call`](Self::on_call).
    #[inline]
    pub(crate) fn on_request(self, head: &mut Parts, is_read: bool) -> Observation {
        let probe = if is_read { Probe::draw(&self.state.named.savings, self.layer.config, head) } else { None };
        Observation { probe, ..Observation::default() }
    }

    /// A request receives the response of another one.
    #[inline]
    pub(crate) fn on_hit(self, head: &Parts, conditions: &RequestConditions, status: StatusCode, response: &HeaderMap) {
        if conditions.names_media_types {
            self.state.causes.inspect_accept(self.layer, head, status, response);
        }
    }

    /// The inner service is about to receive a request. Most checks happen here, so that hits are spared them.
    pub(crate) fn on_call(self, head: &mut Parts, purpose: Purpose) -> Observation {
        let Self { state, layer } = self;
        if let Purpose::Lead | Purpose::Bypass(_) = purpose {
            settings::inspect_inner_layer(layer, head);
            if self.is_http() {
                state.named.reads.count();
                rules::inspect_read(layer, head);
            }
        }

        let route = |head: &_| Some(KeptRoute::of(head, layer.config.semantics));
        match purpose {
            Purpose::Lead => {
                self.inspect_coalesced(head);
                Observation { probe: Probe::take(layer.config, head), route: route(head), bypass: None }
            }
            Purpose::Bypass(reason) => {
                let probe = Probe::take(layer.config, head);
                if self.is_http() {
                    state.causes.inspect_bypass(layer, head, reason);
                }
                Observation { probe, route: tags::route_of_bypass(layer, head), bypass: Some(reason) }
            }
            Purpose::Write => {
                Audited::attach(head);
                match self.is_http() {
                    true => rules::inspect_grpc_call(layer, head),
                    false => state.named.method_names.inspect(layer, head),
                }
                Observation::default()
            }
            Purpose::Shadow => {
                self.inspect_coalesced(head);
                self.on_request(head, true)
            }
        }
    }

    fn inspect_coalesced(self, head: &Parts) {
        match self.is_http() {
            true => self.state.causes.inspect_key(self.layer, head),
            false => self.state.named.method_names.inspect(self.layer, head),
        }
    }

    /// The call of the inner service has come to a result.
    pub(crate) fn on_execution(self, seen: &Observation, execution: CallResult<'_>) {
        let config = self.layer.config;
        match (execution, &seen.route) {
            (CallResult::Answered(response), Some(route)) => tags::inspect_ignored_purge(self.layer, route, response),
            (CallResult::Stored { key, lifetime, tags }, Some(route)) => {
                tags.inspect(|(own, used)| tags::inspect_used_tags(self.layer, route, used, own));
                seen.probe.as_ref().inspect(|probe| probe.stored(key, lifetime));
            }
            (CallResult::Answered(_) | CallResult::Stored { .. }, None) => {}
            (CallResult::Predicted(result), _) => {
                seen.probe.as_ref().inspect(|probe| probe.predicted(config, &result));
            }
        }
    }

    /// A write has succeeded, and is about to purge `tags`, or everything. An HTTP write has its response, and perhaps a shadow mode
    /// that needs to know of it.
    pub(crate) fn on_write(self, head: &Parts, tags: Option<&[Tag]>, http: Option<HttpWrite<'_>>) {
        let Self { state: DiagnosticsState { named, .. }, layer } = self;
        writes::count_write(&named.savings, layer.config, head, tags);
        let Some((response, shadow)) = http else { return };

        if let Some(shadow) = shadow {
            shadow.note_write(writes::name_of(layer.config, head));
        }
        if response.extensions.get::<PurgeTags>().is_none() {
            let has_header = response.headers.contains_key(CACHE_GROUP_INVALIDATION);
            if !has_header {
                rules::inspect_lack_of_rules(layer);
            }
            rules::inspect_write(layer, head, has_header);
        }
        rules::inspect_targets(layer, head, &named.reads);
        tags::inspect_tags(layer, &response.headers, CACHE_GROUP_INVALIDATION, "PurgeTags");
    }

    /// The client is about to receive a response. A local hit and a plain bypass are too cheap to pay for a check of their tags.
    ///
    /// Returns a tap if it needs a fingerprint of the body.
    #[inline]
    pub(crate) fn on_response(self, seen: Observation, head: &response::Parts, is_cheap: bool) -> Option<Box<Tap>> {
        if !is_cheap {
            tags::inspect_page_tags(self.layer, &head.headers);
        }
        let probe = seen.probe?;
        let outcome = seen.bypass.map(Outcome::Bypassed).or_else(|| head.extensions.get().copied())?;
        probe.tap(self.layer.config, outcome, head)
    }

    /// At any time: the layer could not do all its work for a request.
    pub(crate) fn on_obstacle(self, head: &Parts, obstacle: Obstacle<'_>) {
        obstacles::name(self.state, self.layer, head, obstacle);
    }

    /// Before any request: the application builds the layer.
    pub(crate) fn on_setup(self, setup: Setup<'_>) {
        match setup {
            Setup::Method(role, method) => self.state.named.method_names.add(role, method),
            Setup::Done => settings::inspect(self.layer),
        }
    }
}
