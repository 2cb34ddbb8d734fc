//! What a layer finds out about itself: whether its hits are right, and why it has so few.

pub(super) mod sampler;
pub(super) mod verifier;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, Weak},
};

use self::verifier::Verifier;
use crate::{backend::AnyBackend, monitor::AuditMonitor, sync::lock};

/// Shared by the layers with one name over one backend handle.
pub(crate) struct Audit {
    pub(crate) monitor: Arc<AuditMonitor>,
    pub(crate) verifier: Arc<Verifier>,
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
        let audit = Arc::new(Self { verifier: Arc::default(), monitor });
        audits.insert(layer.into(), Arc::downgrade(&audit));
        audit
    }
}
