//! All warnings and advice of a layer: why it has so few hits, which settings cannot work, and which rules its writes need.
//!
//! The rest of the crate reports events to [`Diagnostics`], and knows nothing else of this folder. No event returns a decision about a
//! response or the cache, so the request path can be read without it.

mod advice;
mod bypasses;
mod events;
mod grpc_methods;
mod grpc_names;
mod inspections;
mod keys;
mod layer;
mod obstacles;
mod predictions;
mod rules;
mod savings;
mod settings;
mod tags;
mod writes;

use std::sync::{Arc, OnceLock};

use http::{HeaderMap, StatusCode, request::Parts, response};

pub(crate) use self::events::{CallResult, Obstacle, Purpose, Role, Setup, ShadowResult, Succeeded};
use self::{
    advice::Advisor,
    bypasses::Bypasses,
    grpc_names::MethodNames,
    inspections::Inspections,
    keys::KeyChecks,
    layer::InspectedLayer,
    savings::{Probe, Savings},
    writes::Audited,
};
use super::{
    body::tap::Tap,
    config::{Config, tag_extensions::PurgeTags},
    outcome::{BypassReason, Outcome},
    request::{conditions::RequestConditions, position::Position, route_name::KeptRoute},
    response::semantics::ResponseSemantics,
};
use crate::{backend::AnyBackend, bounded::Throttle, group::Notes, semantics::tags::CACHE_GROUP_INVALIDATION};

/// What the layers with one name over one backend handle have seen.
pub(crate) struct DiagnosticsState {
    warnings: Arc<Throttle>,
    bypasses: Bypasses,
    keys: KeyChecks,
    method_names: MethodNames,
    compressed_calls: Inspections,
    /// Set after the warning, so that later requests take no lock.
    unknown_axum: OnceLock<()>,
    savings: Arc<Savings>,
    advisor: Arc<Advisor>,
}

impl DiagnosticsState {
    pub(crate) fn of(backend: &AnyBackend, layer: &str) -> Arc<Self> {
        backend.process_state().named(layer, || {
            let notes = Notes { backend: backend.clone(), topic: "audit 1", layer: layer.into() };
            let warnings = Arc::default();
            let state = Arc::new(Self {
                savings: Arc::new(Savings::new(notes.clone(), Arc::clone(&warnings))),
                advisor: Arc::new(Advisor::new(notes)),
                warnings,
                bypasses: Bypasses::default(),
                keys: KeyChecks::default(),
                method_names: MethodNames::default(),
                compressed_calls: Inspections::default(),
                unknown_axum: OnceLock::new(),
            });
            #[cfg(feature = "admin")]
            backend.process_state().process.add_findings(&state);
            state
        })
    }
}

#[cfg(feature = "admin")]
impl crate::monitor::HasFindings for DiagnosticsState {
    fn add_to(&self, report: &mut crate::monitor::Report) {
        self.savings.add_to(report);
        self.advisor.add_to(report);
    }
}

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
    config: &'a Config,
    position: &'a Position,
}

impl<'a> Diagnostics<'a> {
    #[inline]
    pub(crate) fn new(state: &'a DiagnosticsState, config: &'a Config, position: &'a Position) -> Self {
        Self { state, config, position }
    }

    fn layer(self) -> InspectedLayer<'a> {
        InspectedLayer { config: self.config, position: self.position, warnings: &self.state.warnings }
    }

    fn is_http(self) -> bool {
        matches!(self.config.semantics, ResponseSemantics::Http)
    }

    /// A request has arrived. If it is a read, it may be sampled.
    #[inline]
    pub(crate) fn on_request(self, head: &mut Parts, is_read: bool) -> Observation {
        let probe = if is_read { Probe::draw(&self.state.savings, self.config, head) } else { None };
        Observation { probe, ..Observation::default() }
    }

    /// A request receives the response of another one.
    #[inline]
    pub(crate) fn on_hit(self, head: &Parts, conditions: &RequestConditions, status: StatusCode, response: &HeaderMap) {
        if conditions.names_media_types {
            self.state.keys.inspect_accept(self.layer(), head, status, response);
        }
    }

    /// The inner service is about to receive a request. Most checks happen here, so that hits are spared them.
    pub(crate) fn on_call(self, seen: &mut Observation, head: &mut Parts, purpose: Purpose) {
        let Self { state, config, .. } = self;
        let layer = self.layer();
        if let Purpose::Lead | Purpose::Bypass(_) = purpose {
            settings::inspect_inner_layer(layer, head);
            if self.is_http() {
                rules::inspect_read(layer, head);
            }
        }

        match purpose {
            Purpose::Lead => {
                seen.probe = head.extensions.remove();
                seen.route = Some(KeptRoute::of(head, config.semantics));
                self.inspect_coalesced(head);
            }
            Purpose::Bypass(reason) => {
                seen.bypass = Some(reason);
                seen.route = tags::route_of_bypass(layer, head);
                if self.is_http() {
                    state.bypasses.inspect_request(layer, head, reason);
                }
            }
            Purpose::Write if self.is_http() => {
                Audited::attach(head);
                rules::inspect_grpc_call(layer, head);
            }
            Purpose::Write => {
                Audited::attach(head);
                seen.route = Some(KeptRoute::of(head, config.semantics));
                state.method_names.inspect(layer, head);
            }
            Purpose::Shadow { is_sampled } => {
                if config.takes_advice() {
                    predictions::note_request(&state.advisor, config, head, is_sampled);
                }
                if is_sampled {
                    self.inspect_coalesced(head);
                    *seen = self.on_request(head, true);
                }
            }
        }
    }

    fn inspect_coalesced(self, head: &Parts) {
        match self.is_http() {
            true => self.state.keys.inspect_key(self.layer(), head),
            false => self.state.method_names.inspect(self.layer(), head),
        }
    }

    /// The call of the inner service has come to a result.
    pub(crate) fn on_execution(self, seen: &Observation, execution: CallResult<'_>) {
        let Self { state: DiagnosticsState { advisor, .. }, config, .. } = self;
        match (execution, &seen.route) {
            (CallResult::Answered(response), Some(route)) => tags::inspect_ignored_purge(self.layer(), route, response),
            (CallResult::Stored { key, lifetime, tags }, Some(route)) => {
                tags.inspect(|(own, used)| tags::inspect_used_tags(self.layer(), route, used, own));
                seen.probe.as_ref().inspect(|probe| probe.stored(key, lifetime));
                if advisor.is_running() && config.takes_advice() {
                    advisor.add_cached_route(&route.name());
                }
            }
            (CallResult::Answered(_) | CallResult::Stored { .. }, None) => {}
            (CallResult::Predicted(prediction), _) => {
                seen.probe.as_ref().inspect(|probe| predictions::complete_probe(probe, config, &prediction));
                if config.takes_advice() {
                    predictions::add_evidence(advisor, config, prediction);
                }
            }
        }
    }

    /// A write has succeeded, and is about to invalidate.
    pub(crate) fn on_write(self, head: &Parts, Succeeded { response, tags, shadow }: Succeeded<'_>) {
        let layer = self.layer();
        writes::count_write(&self.state.savings, self.config, head, tags);
        let Some(response) = response else { return };

        shadow.inspect(|shadow| writes::note_write(&self.state.advisor, shadow, self.config, head, response));
        if response.extensions.get::<PurgeTags>().is_none() {
            let has_header = response.headers.contains_key(CACHE_GROUP_INVALIDATION);
            if !has_header {
                rules::inspect_lack_of_rules(layer);
            }
            rules::inspect_write(layer, head, has_header);
        }
        tags::inspect_tags(layer, &response.headers, CACHE_GROUP_INVALIDATION, "PurgeTags");
    }

    /// The client is about to receive a response. A local hit and a plain bypass are too cheap to pay for a check of their tags.
    ///
    /// Returns a tap if it needs a fingerprint of the body.
    #[inline]
    pub(crate) fn on_response(
        self,
        seen: &mut Observation,
        head: &response::Parts,
        is_cheap: bool,
    ) -> Option<Box<Tap>> {
        if !is_cheap {
            tags::inspect_page_tags(self.layer(), &head.headers);
        }
        let probe = seen.probe.take()?;
        let outcome = seen.bypass.map(Outcome::Bypassed).or_else(|| head.extensions.get().copied())?;
        probe.tap(self.config, outcome, head)
    }

    /// At any time: the layer could not do all its work for a request.
    pub(crate) fn on_obstacle(self, head: &Parts, obstacle: Obstacle<'_>) {
        let state = self.state;
        let layer = self.layer();
        match obstacle {
            Obstacle::UnknownAxum if self.config.keys.is_outgoing => {}
            Obstacle::UnknownAxum => *state.unknown_axum.get_or_init(|| obstacles::unknown_axum(layer)),
            Obstacle::OpaqueBody(body_type) => state.bypasses.name_opaque_body(layer, body_type),
            Obstacle::NoPointer(body_key) => obstacles::no_pointer(layer, body_key),
            Obstacle::Call(calls, reason) => {
                state.method_names.inspect(layer, head);
                state.bypasses.inspect_call(layer, calls, head, reason);
            }
            Obstacle::Compressed(method) if state.compressed_calls.is_due() => obstacles::compressed(layer, method),
            Obstacle::Compressed(_) => {}
            Obstacle::KeyClosure => obstacles::key_closure(layer, head),
            Obstacle::Target(correction) => obstacles::target(layer, correction),
            Obstacle::UnreadablePurge => obstacles::unreadable_purge(layer, head),
            Obstacle::CannotPurge => obstacles::cannot_purge(layer),
            Obstacle::MissedWrite => state.advisor.note_missed_write(),
        }
    }

    /// Before any request: the application builds the layer.
    pub(crate) fn on_setup(self, setup: Setup<'_>) {
        match setup {
            Setup::Changed => rules::inspect_patterns(self.layer()),
            Setup::Method(role, method) => self.state.method_names.add(role, method),
            Setup::Done => settings::inspect(self.layer()),
        }
    }
}
