//! What all engines over one backend handle share, whatever the type of their values.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, Weak},
};

use tokio_util::task::AbortOnDropHandle;

use super::{
    limit::ExecutionLimit,
    limiter::{Limiter, Member},
    recent::Recent,
};
use crate::{backend::AnyBackend, bounded::Throttle, monitor::log_due, sync::lock};

/// The entry of this module in the [`ProcessState`](crate::backend::ProcessState).
#[derive(Default)]
pub(super) struct EngineState {
    limits: Mutex<HashMap<Arc<str>, NamedLimit>>,
    warnings: Throttle,
    /// Only for a custom backend: the tasks that repeat the removals of failed writes.
    pub(super) repeats: Recent<u64, AbortOnDropHandle<()>>,
    /// The ids of open writes that can be used again.
    pub(super) closed_ids: Mutex<Vec<u32>>,
}

struct NamedLimit {
    member: Arc<Member>,
    limiter: Weak<Limiter>,
}

/// The limiter that a layer or group, or one of its clones, has made from a plain number.
#[derive(Default)]
pub(super) struct OwnLimit(Mutex<Weak<Limiter>>);

impl EngineState {
    pub(super) fn of(backend: &AnyBackend) -> Arc<Self> {
        backend.process_state().get()
    }

    /// Returns the limiter of this process for a limit. `owner` is the name of the layer or group.
    pub(super) fn limiter(
        &self,
        backend: &AnyBackend,
        limit: ExecutionLimit,
        owner: &str,
        own: &OwnLimit,
    ) -> Arc<Limiter> {
        let executions = limit.executions as u64;
        if let Some(name) = limit.name {
            return self.named(backend, name, executions);
        }

        let mut own = lock(&own.0);
        let Some(first) = own.upgrade().map(|first| first.limit()).filter(|first| *first != executions) else {
            let limiter = self.named(backend, owner.into(), executions);
            *own = Arc::downgrade(&limiter);
            return limiter;
        };

        // One pool cannot have two sizes. Replicas agree on this name only while they have the same numbers in the same order.
        log_due!(
            WARN ONCE, self.warnings, "two numbers", (owner, executions);
            "clones of {owner:?} have a `max_executions` of {first} and of {executions}, so the second has separate permits, which \
             replicas with another version or number do not share: give it a name with `ExecutionLimit::named`"
        );
        self.named(backend, format!("{owner}/{executions}").into(), executions)
    }

    fn named(&self, backend: &AnyBackend, name: Arc<str>, executions: u64) -> Arc<Limiter> {
        let mut limits = lock(&self.limits);
        if limits.get(&name).is_none_or(|limit| limit.member.has_left()) {
            limits.retain(|_, limit| !limit.member.has_left());
        }
        let new = || NamedLimit { member: Member::new(backend, &name, executions), limiter: Weak::new() };
        let limit = limits.entry(Arc::clone(&name)).or_insert_with(new);
        let known = limit.limiter.upgrade();
        let former = known.as_ref().map_or(executions, |known| known.limit());
        let limiter = known.unwrap_or_else(|| Limiter::new(backend, &limit.member));
        limit.limiter = Arc::downgrade(&limiter);
        drop(limits);

        if former != executions {
            log_due!(
                WARN ONCE, self.warnings, "changed", &name;
                "the limit {name:?} changes from {former} to {executions} for all layers and groups that use it: for separate \
                 limits, pass different names to `ExecutionLimit::named`"
            );
        }
        limiter.set_limit(executions);
        limiter
    }
}
