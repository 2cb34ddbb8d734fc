//! What the checks remember.

use std::sync::{Arc, OnceLock};

use http::request::Parts;

use super::{
    broad_writes::BroadWrites,
    causes::Causes,
    grpc::{MethodNames, UnlistedCalls},
    inspection::{InspectedLayer, Inspections, Traffic, write_name},
    savings::Savings,
};
use crate::{backend::AnyBackend, bounded::Throttle, monitor::is_logged};

/// Shared by a layer and its clones. The requests of one layer must not use up the inspections of another that only has the same name.
#[derive(Default)]
pub(crate) struct DiagnosticsState {
    pub(super) causes: Causes,
    pub(super) unlisted_calls: UnlistedCalls,
    pub(super) compressed_calls: Inspections,
    pub(super) odd_bodies: Inspections,
    pub(super) unshared_responses: Inspections,
    pub(super) varying_reads: Inspections,
    /// Set after the warning, so that later requests take no lock.
    pub(super) unknown_axum: OnceLock<()>,
    pub(super) named: Arc<NamedState>,
}

/// Shared by the layers with one name over one backend handle.
#[derive(Default)]
pub(super) struct NamedState {
    pub(super) warnings: Arc<Throttle>,
    pub(super) method_names: MethodNames,
    /// The HTTP requests that were no hits, from the first read on.
    pub(super) traffic: Traffic,
    broad_writes: BroadWrites,
    pub(super) savings: Savings,
}

impl DiagnosticsState {
    pub(crate) fn of(backend: &AnyBackend, layer: &str) -> Arc<Self> {
        Arc::new(Self { named: backend.process_state().named(layer, Arc::default), ..Self::default() })
    }
}

impl NamedState {
    /// Counts a write that has invalidated all responses.
    pub(super) fn note_broad_write(&self, layer: InspectedLayer<'_>, head: &Parts) {
        if layer.config.cache.is_caching() && is_logged() {
            let write = write_name(layer.config, head);
            self.savings.count_broad_write(&write);
            self.broad_writes.count(layer, write);
        }
    }
}
