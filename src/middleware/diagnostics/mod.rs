//! What a layer finds out about itself: whether its hits are right, why it has so few, and which rules its writes need.

pub(super) mod advice;
pub(super) mod causes;
pub(super) mod grpc_methods;
pub(super) mod grpc_names;
pub(super) mod inspections;
pub(super) mod rules;
pub(super) mod savings;
pub(super) mod settings;
pub(super) mod tags;
pub(super) mod writes;

use std::sync::Arc;

use self::{advice::Advisor, savings::Savings};
use crate::{backend::AnyBackend, group::Notes, monitor::AuditMonitor};

/// Shared by the layers with one name over one backend handle.
pub(crate) struct Audit {
    pub(crate) savings: Arc<Savings>,
    pub(crate) advisor: Arc<Advisor>,
}

impl Audit {
    pub(super) fn of(backend: &AnyBackend, layer: &str) -> Arc<Self> {
        backend.process_state().named(layer, || Self::new(backend, layer))
    }

    fn new(backend: &AnyBackend, layer: &str) -> Arc<Self> {
        let monitor = Arc::new(AuditMonitor::new(layer));
        #[cfg(feature = "admin")]
        backend.process_state().process.add_findings(&monitor);
        let notes = Notes { backend: backend.clone(), topic: "audit 1", layer: layer.into() };
        let savings = Arc::new(Savings::new(notes.clone(), Arc::clone(&monitor)));
        let advisor = Arc::new(Advisor::new(notes, monitor));

        Arc::new(Self { savings, advisor })
    }
}
