//! Jobs: work that must not run twice.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use super::{Group, StrictError, erased::CallError};
use crate::{engine::CallKind, group::key_type::KeyOf};

impl<T: Clone + Send + Sync + 'static, K: Send + Sync + 'static> Group<T, K> {
    /// Like [`run`](Self::run), but fails closed: it returns an error rather than risk running the work twice, and waits until
    /// the result is stored.
    ///
    /// The result survives [`purge_all`](Self::purge_all) and a full backend, so that a
    /// job does not run again. It is removed by [`invalidate`](Self::invalidate), [`put`](Self::put) or a purge of one of its
    /// [tags](Self::tags).
    ///
    /// # When a job runs twice
    ///
    /// Apart from [rare failures](crate::docs::locks#when-a-job-runs-twice), these calls and settings can cause a second run:
    ///
    /// - You call `invalidate` while the job runs. That ends its lease but not its work, so the next caller starts another run. Use a
    ///   new key instead: to replace a rejected token, for example, derive the key from that token.
    /// - You also call `run` or `write` with the job's key. Use a separate group for jobs, and read their results with
    ///   [`get`](Self::get).
    /// - You change the group's name or [`version`](Self::version), which hides all stored results. Keep both while a job could be
    ///   retried.
    /// - The job is cancelled after its callers have left. Set [`max_work`](Self::max_work) above the longest run.
    /// - The job blocks the async runtime for longer than `max_work`. Use `spawn_blocking` for such code.
    /// - You set [`accept_eviction`](crate::backend::redis::RedisBuilder::accept_eviction), and Redis evicts the result or the lease.
    /// - You tag the result, and it outlives the [list of purges](crate::backend::redis).
    ///
    /// # Errors
    ///
    /// [`StrictError::Work`] contains the error of this caller's own `work`. The other variants mean that a single execution
    /// cannot be guaranteed: [`StrictError::Refused`] if `work` was not started, and [`StrictError::NotStored`] if it was. Both
    /// contain the reason. A value that cannot be encoded is reported as
    /// [`Uncoordinated::Superseded`](crate::group::Uncoordinated::Superseded).
    ///
    /// Calls are refused while Redis is down, and for a minute after three replicas in a row have died running the job.
    ///
    /// If Redis may evict any key, a new job is refused with [`Uncoordinated::Evictable`](crate::group::Uncoordinated::Evictable).
    ///
    /// A stored result that cannot be decoded is kept, and the call is refused with
    /// [`Uncoordinated::Undecodable`](crate::group::Uncoordinated::Undecodable). The job has run, so a scheduler can stop retrying.
    /// [`run`](Self::run) does not replace such a result either, but runs its work without coordination.
    ///
    /// # Panics
    ///
    /// The same as for [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. A job that has started keeps running and keeps its key when its callers leave, so a retry waits for its result.
    /// **A timeout around this call does not stop the job**, so put one inside `work`. The job is cancelled an hour after its
    /// callers have left, or after [`max_work`](Self::max_work) if you have set that to at least 60 s. Retries do not extend this time.
    /// The log warns a minute after the callers have left.
    ///
    /// While 256 jobs run without a caller, new ones are refused with
    /// [`Uncoordinated::Overloaded`](crate::group::Uncoordinated::Overloaded). Groups with the same `T` on clones of the same backend
    /// handle are counted together. An explicit [`max_detached`](Self::max_detached) instead cancels the jobs above its limit.
    pub async fn run_strict<F, Fut, E>(&self, key: impl KeyOf<K>, work: F) -> Result<T, StrictError<E>>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + 'static,
    {
        let started = Arc::new(AtomicBool::new(false));
        let has_started = Arc::clone(&started);
        let work = || async move {
            has_started.store(true, Ordering::Relaxed);
            work().await
        };
        match self.call(key, work, CallError::own, CallKind::Job.into()).await {
            Ok(shared) => Ok(shared.value),
            Err(CallError::Refused(reason)) if started.load(Ordering::Relaxed) => Err(StrictError::NotStored(reason)),
            Err(CallError::Refused(reason)) => Err(StrictError::Refused(reason)),
            Err(error) => Err(StrictError::Work(error.into_own())),
        }
    }
}
