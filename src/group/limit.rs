//! [`ExecutionLimit`], the setting of `max_executions`.

use std::sync::Arc;

/// A concurrency limit across all replicas (a distributed semaphore), for the `max_executions` setting of a layer or a
/// [`Group`](crate::Group).
///
/// Layers and groups whose limits have the same name share the same permits, typically because they share a database. A plain
/// number converts to a limit named after its layer or group. [Protecting the database](crate::docs::database#everything-is-cold)
/// describes the queue and its bounds.
///
/// If a clone sets another plain number, it gets separate permits and leaves the first limit as it is. The log then asks you to
/// [name](Self::named) it, so that replicas keep sharing those permits when a deploy changes the number.
///
/// ```
/// # #[cfg(feature = "json")] {
/// use tower_singleflight::{ExecutionLimit, Group, SingleflightLayer, backend::Memory};
///
/// let backend = Memory::new();
/// let postgres = ExecutionLimit::named("postgres", 20);
/// let pages = SingleflightLayer::new(backend.clone(), "pages").max_executions(postgres.clone());
/// let users = Group::<String>::new(backend.clone(), "users").max_executions(postgres);
/// let exports = SingleflightLayer::new(backend, "exports").max_executions(2);
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(alias = "semaphore")]
#[doc(alias = "bulkhead")]
#[doc(alias = "PoolCounter")]
pub struct ExecutionLimit {
    pub(super) name: Option<Arc<str>>,
    pub(super) executions: usize,
}

impl ExecutionLimit {
    /// Returns a limit that several layers and groups can share.
    ///
    /// Use the same number wherever you use a name. If the numbers differ, each process applies the last one that it was given,
    /// and the fleet runs up to the largest.
    ///
    /// # Panics
    ///
    /// If `executions` is zero.
    pub fn named(name: impl Into<Arc<str>>, executions: usize) -> Self {
        Self { name: Some(name.into()), ..executions.into() }
    }
}

impl From<usize> for ExecutionLimit {
    /// Returns a limit named after its layer or group.
    ///
    /// # Panics
    ///
    /// If `executions` is zero.
    fn from(executions: usize) -> Self {
        assert!(executions > 0, "`max_executions` is zero, so no work would run: set at least 1, or set no limit");
        Self { name: None, executions }
    }
}
