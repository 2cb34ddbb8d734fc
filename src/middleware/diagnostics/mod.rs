//! What a layer finds out about itself: whether its hits are right, why it has so few, and which rules its writes need.

pub(super) mod advice;
pub(super) mod causes;
pub(super) mod grpc_methods;
pub(super) mod grpc_names;
mod notes;
pub(super) mod rules;
pub(super) mod savings;
pub(super) mod settings;
pub(super) mod tags;
pub(super) mod writes;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, Weak},
};

use self::{advice::Advisor, notes::Notes, savings::Savings};
use crate::{backend::AnyBackend, middleware::coalesce::verify::verifier::Verifier, monitor::AuditMonitor, sync::lock};

/// Shared by the layers with one name over one backend handle.
pub(crate) struct Audit {
    pub(crate) monitor: Arc<AuditMonitor>,
    pub(crate) verifier: Arc<Verifier>,
    pub(crate) savings: Arc<Savings>,
    pub(crate) advisor: Arc<Advisor>,
}

#[derive(Default)]
struct Audits(Mutex<HashMap<String, Weak<Audit>>>);

impl Audit {
    pub(super) fn of(backend: &AnyBackend, layer: &str) -> Arc<Self> {
        let audits = backend.process_state().get::<Audits>();
        let mut audits = lock(&audits.0);
        audits.retain(|_, audit| audit.strong_count() > 0);
        if let Some(audit) = audits.get(layer).and_then(Weak::upgrade) {
            return audit;
        }

        let monitor = Arc::new(AuditMonitor::new(layer));
        #[cfg(feature = "admin")]
        backend.process_state().process.add_audit(&monitor);
        let notes = Notes { backend: backend.clone(), layer: layer.into() };
        let savings = Arc::new(Savings::new(notes.clone(), Arc::clone(&monitor)));
        let advisor = Arc::new(Advisor::new(notes, Arc::clone(&monitor)));

        let audit = Arc::new(Self { verifier: Arc::default(), savings, advisor, monitor });
        audits.insert(layer.into(), Arc::downgrade(&audit));
        audit
    }
}
