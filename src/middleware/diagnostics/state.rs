//! What the checks remember.

use std::sync::Arc;

use super::{causes::Causes, grpc::MethodNames, inspection::Traffic, savings::Savings};
#[cfg(feature = "admin")]
use crate::monitor::{Report, ReportPart};
use crate::{backend::AnyBackend, bounded::Throttle, engine::Notes};

/// Shared by a layer and its clones.
pub(crate) struct DiagnosticsState {
    /// The requests of one layer must not use up the inspections of another that only has the same name.
    pub(super) causes: Causes,
    pub(super) named: Arc<NamedState>,
}

/// Shared by the layers with one name over one backend handle.
pub(super) struct NamedState {
    pub(super) warnings: Arc<Throttle>,
    pub(super) method_names: MethodNames,
    /// The HTTP reads that were no hits.
    pub(super) reads: Traffic,
    pub(super) savings: Arc<Savings>,
}

impl DiagnosticsState {
    pub(crate) fn of(backend: &AnyBackend, layer: &str) -> Arc<Self> {
        let named = backend.process_state().named(layer, || {
            let notes = Notes { backend: backend.clone(), topic: "audit 1", layer: layer.into() };
            let state = Arc::new(NamedState {
                warnings: Arc::default(),
                method_names: MethodNames::default(),
                reads: Traffic::default(),
                savings: Arc::new(Savings::new(notes)),
            });
            #[cfg(feature = "admin")]
            backend.process_state().process.add_part(&state);
            state
        });
        Arc::new(Self { causes: Causes::default(), named })
    }
}

#[cfg(feature = "admin")]
impl ReportPart for NamedState {
    fn add_to(&self, report: &mut Report) {
        report.waste.extend(self.savings.waste());
    }
}
