//! The settings that layers and groups pass to the engine.

use std::time::Duration;

use crate::backend::{Write, WriteKind};

/// The shortest lease. A third of it must leave time for a renewal.
pub(crate) const MIN_LEASE_TTL: Duration = Duration::from_millis(10);

/// Far above the bursts that are worth coalescing. It limits the memory if work hangs.
const MAX_WAITERS: usize = 1 << 18;

/// A quarter of the total, so that one key cannot use all of it.
const MAX_WAITERS_PER_KEY: usize = MAX_WAITERS / 4;

/// Enough to refresh stale values, and low enough that clients which disconnect do not pile up work.
const MAX_DETACHED: usize = 256;

/// Abandoned work shares the database with work that clients wait for. More of it would delay the recovery from an overload.
const KEPT_DETACHED: usize = 4;

/// The time limit of work without a waiting caller.
pub(super) const DETACHED: Duration = Duration::from_secs(60);

/// The same for a job. Cancelling one may leave it half done, so this only frees the key of a job that hangs.
const DETACHED_JOB: Duration = Duration::from_secs(3600);

/// The settings of a layer or group, which are the same for all its calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) lease_ttl: Duration,
    /// The time after which a caller no longer waits for the work of another one.
    pub(crate) wait_timeout: Option<Duration>,
    /// A caller that no longer waits is refused, instead of running its own work.
    pub(crate) refuses_late: bool,
    pub(crate) max_work: Duration,
    pub(crate) is_max_work_explicit: bool,
    pub(crate) max_waiters_per_key: usize,
    pub(crate) max_waiters: usize,
    pub(crate) max_detached: usize,
    /// The number of abandoned flights that continue even when other work starts. It equals an explicit `max_detached`.
    pub(crate) kept_detached: usize,
    /// The time after a write in which results are provisional.
    pub(crate) settle: Duration,
    /// The work of a group may have a hedge, as that of a request always may.
    pub(crate) hedges: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            lease_ttl: Duration::from_secs(5),
            wait_timeout: None,
            refuses_late: false,
            max_work: Duration::from_secs(60),
            is_max_work_explicit: false,
            max_waiters_per_key: MAX_WAITERS_PER_KEY,
            max_waiters: MAX_WAITERS,
            max_detached: MAX_DETACHED,
            kept_detached: KEPT_DETACHED,
            settle: Duration::ZERO,
            hedges: false,
        }
    }
}

impl Options {
    /// Returns a write by this layer or group.
    pub(crate) fn write(&self, kind: WriteKind) -> Write {
        Write { kind, settle: self.settle }
    }

    /// Returns for how long a job continues after its callers have left. A short `max_work` is meant for the reads of its group.
    pub(super) fn job_limit(&self) -> Duration {
        if self.is_max_work_explicit && self.max_work >= DETACHED { self.max_work } else { DETACHED_JOB }
    }

    pub(crate) fn set_lease_ttl(&mut self, lease_ttl: Duration) {
        assert!(
            lease_ttl >= MIN_LEASE_TTL,
            "`lease_ttl` is {lease_ttl:?}, which leaves no time to renew the lease: set at least {MIN_LEASE_TTL:?}"
        );
        self.lease_ttl = lease_ttl;
    }

    pub(crate) fn set_wait_timeout(&mut self, wait_timeout: Duration) {
        assert!(
            !wait_timeout.is_zero(),
            "`wait_timeout` is zero, so no caller would wait: remove the layer or the group instead"
        );
        self.wait_timeout = Some(wait_timeout);
    }

    pub(crate) fn set_max_work(&mut self, max_work: Duration) {
        assert!(
            !max_work.is_zero(),
            "`max_work` is zero, so no caller would wait: set the longest time that the work takes"
        );
        self.max_work = max_work;
        self.is_max_work_explicit = true;
    }

    pub(crate) fn set_max_detached(&mut self, flights: usize) {
        self.max_detached = flights;
        self.kept_detached = flights;
    }

    pub(crate) fn set_max_waiters(&mut self, callers: usize) {
        assert!(callers > 0, "`max_waiters` is zero, so no caller would wait: set at least 1");
        self.max_waiters = callers;
    }
}
