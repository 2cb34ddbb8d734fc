//! [`ExecutionLimit`], the setting of `max_executions`.

use std::sync::Arc;

/// A concurrency limit across all replicas (a distributed semaphore), for the `max_executions` setting of a layer or a
/// [`Group`](crate::Group).
///
/// Layers and groups whose limits have the same name share the same permits, typically because they share a database. A plain
/// number converts to a limit named after its layer or group. [Protecting the database](crate::docs::database#everything-is-cold)
/// explains how to choose the number.
///
/// If a clone sets another plain number, it gets separate permits and leaves the first limit as it is. The log then asks you to
/// [name](Self::named) it, so that replicas keep sharing those permits when a deploy changes the number.
///
/// Keep the layer or group for the life of the process. If you build one for each call, a replica leaves the fleet after 15 s without
/// a call, and would then use the whole limit during a Redis outage.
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
///
/// # How long a permit is held
///
/// Each miss, hedge, background refresh or `verify` check keeps its permit until its result is complete, plus a round
/// trip to Redis, even if its clients leave. An event stream or an unshareable response returns the permit with its
/// head, and any other body when it exceeds `max_body` or `body_timeout`. The permits of a killed or frozen replica are
/// free again after 750 ms.
///
/// A replica with frequent misses keeps a few idle permits for the next ones, which spares Redis two reports for each. A burst on
/// another replica has at least half of the limit immediately, and the rest after about 150 ms.
///
/// [Nested work](crate::docs::database#nested-work) with the same limit releases the outer permit. The inner work and
/// the resumed outer work both jump the queue. The permit is not released while the work waits for another caller's
/// execution under a different limit.
///
/// # The queue
///
/// - Misses normally run in arrival order. Once clients start timing out, the queue skips requests that are about to
///   time out, and a queue that has grown for three seconds is served mostly newest first. Goodput can dip before that
///   switch, and such a long burst can lose requests that FIFO would have served.
/// - Time in the queue does not count towards `max_work`, and work leaves the queue when all its callers have gone.
/// - A background refresh waits behind all misses. It ranks as a miss if its key is still requested after a second.
/// - Once the queue has persisted for a second, `stale_if_error` serves the stale response after a wait of 200 ms.
/// - Under overload, replicas with waiting misses hold equal parts of the limit.
/// - Beyond 1024 queued keys per replica, a key gives up its lease until it has a permit, which spares Redis the
///   renewals. Without a TTL, such a key can run once on each replica.
///
/// # During faults
///
/// The [guarantees](crate::docs::guarantees#extra-executions) list when the fleet can exceed the limit. Running work is
/// no longer counted once its replica has been frozen for 600 ms, or Redis has lost its data. A replica without Redis
/// uses [its share](crate::docs::database#while-redis-is-down) in addition to the whole limit of any replicas that
/// still reach Redis.
///
/// An idle replica needs up to 5 s to notice new load elsewhere, so an outage within that time can allow about twice
/// the limit. A replica that has stopped keeps its share for 15 s.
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
