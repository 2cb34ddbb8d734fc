//! What all engines over one backend handle share, whatever the type of their values.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, Weak},
};

use super::{limiter::Limiter, retries::RetryQueue};
use crate::{backend::AnyBackend, group::limit::ExecutionLimit, sync::lock};

/// The entry of this module in the [`ProcessState`](crate::backend::ProcessState).
#[derive(Default)]
pub(in crate::group) struct EngineState {
    pub(in crate::group) retries: Arc<RetryQueue>,
    limiters: Mutex<HashMap<Arc<str>, Weak<Limiter>>>,
}

impl EngineState {
    pub(in crate::group) fn of(backend: &AnyBackend) -> Arc<Self> {
        backend.process_state().get()
    }

    /// Returns the limiter of this process for a limit. `owner` is the name of the layer or group.
    pub(super) fn limiter(&self, backend: &AnyBackend, limit: ExecutionLimit, owner: &str) -> Arc<Limiter> {
        let name = limit.name.unwrap_or_else(|| owner.into());
        let executions = limit.executions as u64;

        let mut limiters = lock(&self.limiters);
        limiters.retain(|_, limiter| limiter.strong_count() > 0);
        let known = limiters.get(&name).and_then(Weak::upgrade);
        let limiter = known.unwrap_or_else(|| Limiter::new(backend, &name, executions));
        limiters.insert(name, Arc::downgrade(&limiter));
        drop(limiters);

        limiter.set_limit(executions);
        limiter
    }
}
