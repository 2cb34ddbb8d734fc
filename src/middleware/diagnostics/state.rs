//! What the checks remember.

use std::sync::{Arc, OnceLock};

use super::{advice::Advisor, causes::Causes, grpc::MethodNames, inspection::Inspections, savings::Savings};
#[cfg(feature = "admin")]
use crate::monitor::{Report, ReportPart};
use crate::{backend::AnyBackend, bounded::Throttle, group::Notes};

/// Shared by the layers with one name over one backend handle.
pub(crate) struct DiagnosticsState {
    pub(super) warnings: Arc<Throttle>,
    pub(super) causes: Causes,
    pub(super) method_names: MethodNames,
    pub(super) compressed_calls: Inspections,
    /// Set after the warning, so that later requests take no lock.
    pub(super) unknown_axum: OnceLock<()>,
    pub(super) savings: Arc<Savings>,
    pub(super) advisor: Arc<Advisor>,
}

impl DiagnosticsState {
    pub(crate) fn of(backend: &AnyBackend, layer: &str) -> Arc<Self> {
        backend.process_state().named(layer, || {
            let notes = Notes { backend: backend.clone(), topic: "audit 1", layer: layer.into() };
            let state = Arc::new(Self {
                warnings: Arc::default(),
                causes: Causes::default(),
                method_names: MethodNames::default(),
                compressed_calls: Inspections::default(),
                unknown_axum: OnceLock::new(),
                savings: Arc::new(Savings::new(notes.clone())),
                advisor: Arc::new(Advisor::new(notes)),
            });
            #[cfg(feature = "admin")]
            backend.process_state().process.add_part(&state);
            state
        })
    }
}

#[cfg(feature = "admin")]
impl ReportPart for DiagnosticsState {
    fn add_to(&self, report: &mut Report) {
        report.waste.extend(self.savings.waste());
        self.advisor.add_to(report);
    }
}
