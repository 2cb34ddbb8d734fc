//! What the checks remember.

use std::sync::{Arc, atomic::AtomicU64};

use super::{
    causes::Causes,
    grpc::MethodNames,
    inspection::{Inspections, Traffic},
    savings::Savings,
    unknown::Unknown,
};
use crate::{backend::AnyBackend, bounded::Throttle};

/// Shared by a layer and its clones.
pub(crate) struct DiagnosticsState {
    /// The requests of one layer must not use up the inspections of another that only has the same name.
    pub(super) causes: Causes,
    pub(super) unknown: Unknown,
    pub(super) varying_reads: Inspections,
    pub(super) named: Arc<NamedState>,
}

/// Shared by the layers with one name over one backend handle.
#[derive(Default)]
pub(super) struct NamedState {
    pub(super) warnings: Arc<Throttle>,
    pub(super) method_names: MethodNames,
    /// The HTTP requests that were no hits, from the first read on.
    pub(super) traffic: Traffic,
    /// The writes that have invalidated everything by default.
    pub(super) broad_writes: AtomicU64,
    pub(super) savings: Savings,
}

impl DiagnosticsState {
    pub(crate) fn of(backend: &AnyBackend, layer: &str) -> Arc<Self> {
        let named = backend.process_state().named(layer, Arc::default);
        Arc::new(Self {
            causes: Causes::default(),
            unknown: Unknown::default(),
            varying_reads: Inspections::default(),
            named,
        })
    }
}
