use std::{
    future::{Future, Ready, ready},
    sync::Arc,
    time::Duration,
};

use super::{
    AtHand, BackendError, Begin, Completed, ErrorKind, Fence, Found, KeptLease, LeaderSign, Owner, ProcessState, Purge,
    Reason, Record, Renewed, Watch, outage::OutageCache, permits::PermitStore, transport::Transport,
};
use crate::{key::Key, protocol::lease};

/// The default of [`Backend::budget`]: longer than a healthy store needs, and short for a user.
pub(crate) const BUDGET: Duration = Duration::from_millis(250);

/// A backend's reply to a [`Begin`].
pub type Begun = lease::Begun<Found, Watch>;

/// A superseded flight that other replicas were following.
#[doc(hidden)]
pub type Superseded = lease::Superseded<Found, Watch>;

/// What the leader of a superseded flight tells the replicas that followed it.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub enum Handover {
    /// The work is still running. The leader will report again within this time.
    Running(Duration),
    /// The work of the flight with this fence has returned this result.
    Landed(Fence, Record),
}

/// A store that several replicas share. The guide to [custom backends](crate::docs::custom_backends) explains how to implement
/// it.
///
/// An implementation is a handle that is cheap to clone. All clones share one [`ProcessState`] and one connection for notices.
/// Every operation must be atomic, and safe to retry with the same arguments.
///
/// Dropping a returned future must leave the handle usable, whether or not the operation was executed. Every future must
/// eventually complete, with an error if the store does not answer, because callers apply [`budget`](Self::budget) only to the
/// operations that precede their work.
///
/// # Variants
///
/// A key may be a [variant](Key::variant) of another one, its primary. All operations treat it as a separate key with its
/// own record and flights, with one exception: [`invalidate`](Self::invalidate) and [`put`](Self::put) of the primary
/// invalidate all its variants in the same step. This includes variants that this handle has never used:
///
/// - Their records are deleted, also for [`get_if_known_fresh`](Self::get_if_known_fresh).
/// - Their flights can no longer renew, complete or abort.
/// - Their leaders and followers receive [`Notice::Invalidated`](super::Notice).
///
/// An operation on a variant does not affect its primary, nor the other variants.
///
/// A backend may invalidate each variant, as [`Memory`](super::Memory) does. It may also compare the fences of each
/// variant with a number that all of them share, as the Redis backend does. `docs/internals/protocol.md` in the repository explains
/// why both are equivalent. A backend that loses the list of variants must also lose their records.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a backend of tower-singleflight",
    note = "pass a `Memory`, a `Redis` or a `MemoryOrRedis` by value: they are cheap to clone, and need no `Arc`",
    note = "`Redis::connect(..)` needs `.await?`, and `Redis::connect_lazy(..)` needs `?`"
)]
pub trait Backend: Send + Sync + 'static {
    /// Returns the state that the callers of this process share. It is the same for every clone of the handle.
    fn process_state(&self) -> &ProcessState;

    /// Returns how long a caller waits for this backend, in total, before starting its work. After that, the caller fails open,
    /// and calls are coalesced within the process only. Default: 250 ms.
    ///
    /// The Redis backend extends the wait while its server keeps answering in time.
    fn budget(&self) -> Duration {
        BUDGET
    }

    /// Returns whether the store that holds `key` has recently answered too late several times. Requests then proceed without its
    /// records. Default: `false`.
    fn is_slow(&self, key: &Key) -> bool {
        let _ = key;
        false
    }

    /// Returns whether a caller that is `overtime` past its budget should keep waiting because no single command is late: it
    /// needs several round trips, or a large transfer is making progress. Default: `false`.
    #[doc(hidden)]
    fn is_answering(&self, key: &Key, overtime: Duration) -> bool {
        let _ = (key, overtime);
        false
    }

    /// Asks the other replicas for a report, which they send to the process state of this handle.
    ///
    /// Default: does nothing. The [live page](crate::admin) then shows this replica only.
    #[cfg(feature = "admin")]
    #[doc(hidden)]
    fn ask_replicas(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Returns the record of `key`, if it is fresh and in the memory of this process.
    ///
    /// Default: `None`. Only the backends of this crate keep records there.
    #[doc(hidden)]
    fn at_hand(&self, key: &Key) -> Option<AtHand> {
        let _ = key;
        None
    }

    /// Returns whether [`get_if_known_fresh`](Self::get_if_known_fresh) would read, without preparing that read.
    #[doc(hidden)]
    fn is_known_fresh(&self, key: &Key) -> bool {
        self.get_if_known_fresh(key).is_some()
    }

    /// Reads the record for `key`, if this handle knows that a fresh one exists.
    ///
    /// The future must not change the store, so that it can be dropped at any time. It returns `None` if the record has
    /// been deleted or replaced. The caller then continues with [`begin`](Self::begin).
    ///
    /// Default: `None`, because the handle knows no records.
    fn get_if_known_fresh(
        &self,
        key: &Key,
    ) -> Option<impl Future<Output = Result<Option<Found>, BackendError>> + Send> {
        let _ = key;
        None::<Ready<_>>
    }

    /// Returns a usable record, or lets the caller lead or follow a flight.
    ///
    /// The watch in `Begun::Lead` and `Begun::Follow` must be armed before the store is queried, or a notice could be lost.
    fn begin(&self, key: &Key, begin: Begin) -> impl Future<Output = Result<Begun, BackendError>> + Send;

    /// Renews the lease of `owner`.
    fn renew(
        &self,
        key: &Key,
        owner: Owner,
        lease: Duration,
    ) -> impl Future<Output = Result<Renewed, BackendError>> + Send;

    /// Like [`renew`](Self::renew), for when no caller is waiting for the reply. It may be delayed and batched with other
    /// renewals.
    #[doc(hidden)]
    fn renew_soon(
        &self,
        key: &Key,
        owner: Owner,
        lease: Duration,
    ) -> impl Future<Output = Result<Renewed, BackendError>> + Send {
        self.renew(key, owner, lease)
    }

    /// Keeps renewing the lease that `owner` is about to request, even while its runtime is blocked, for at most `limit`.
    /// Default: does nothing.
    #[doc(hidden)]
    fn keep_lease(&self, key: &Key, owner: Owner, lease: Duration, limit: Duration) -> Option<KeptLease> {
        let _ = (key, owner, lease, limit);
        None
    }

    /// Checks that the followed flight still has its leader, more cheaply than [`begin`](Self::begin). Followers do this
    /// periodically. It confirms no caller.
    ///
    /// If no new watch is returned, the old one stays valid. The default returns `None`, which leaves the check to `begin`.
    #[doc(hidden)]
    fn check_leader(
        &self,
        key: &Key,
        followed: Fence,
        last: Option<LeaderSign>,
    ) -> impl Future<Output = Option<(LeaderSign, Option<Watch>)>> + Send {
        let _ = (key, followed, last);
        ready(None)
    }

    /// Stores the result of a flight, ends it, and notifies all waiting replicas.
    fn complete(
        &self,
        key: &Key,
        owner: Owner,
        fence: Fence,
        record: Record,
    ) -> impl Future<Output = Result<Completed, BackendError>> + Send;

    /// Ends a flight without a result. Does nothing unless `owner` is the leader.
    fn abort(&self, key: &Key, owner: Owner, reason: Reason) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Notifies the replicas that were following `owner` before its flight was superseded, and ends its lease if it still holds
    /// one. Returns whether any of them is waiting.
    ///
    /// Default: only ends the lease, so the followers start over.
    #[doc(hidden)]
    fn hand_over(
        &self,
        key: &Key,
        owner: Owner,
        handover: Handover,
    ) -> impl Future<Output = Result<bool, BackendError>> + Send {
        drop(handover);
        async move { self.abort(key, owner, Reason::Abandon).await.map(|()| false) }
    }

    /// Waits for the result of the superseded flight with this fence. Returns `None` if none will come, which is the default.
    #[doc(hidden)]
    fn follow_superseded(
        &self,
        key: &Key,
        fence: Fence,
    ) -> impl Future<Output = Result<Option<Superseded>, BackendError>> + Send {
        let _ = (key, fence);
        ready(Ok(None))
    }

    /// Returns the transport that carries streamed bodies to other replicas. Default: none, so each replica runs such work
    /// itself.
    #[doc(hidden)]
    fn transport(&self) -> Option<Arc<dyn Transport>> {
        None
    }

    /// Returns the copies that are served while the store is unavailable. Default: none.
    #[doc(hidden)]
    fn outage_cache(&self) -> Option<&dyn OutageCache> {
        None
    }

    /// Returns the store for execution permits. Default: none, so a limit applies per process.
    #[doc(hidden)]
    fn permit_store(&self) -> Option<Arc<dyn PermitStore>> {
        None
    }

    /// Returns the store of idempotency keys. Default: none, so that `IdempotencyLayer` refuses this backend.
    #[cfg(feature = "idempotency")]
    #[doc(hidden)]
    fn attempt_store(&self) -> Option<Arc<dyn super::attempts::AttemptStore>> {
        None
    }

    /// Deletes the record for `key` and those of all its variants. The result of a running flight is neither stored nor returned
    /// to later callers.
    fn invalidate(&self, key: &Key) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Atomically invalidates `key` and all its variants, and stores a record.
    fn put(&self, key: &Key, record: Record) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Deletes the records that a purge matches: either those with one of its [tags](Record::tags), or all of them. The results
    /// of running flights are not returned to later callers. Locks are not affected, and strict jobs are affected only through
    /// their tags.
    ///
    /// Default: returns an error. Only the backends in this crate support purges.
    fn purge(&self, purge: Purge) -> impl Future<Output = Result<(), BackendError>> + Send {
        drop(purge);
        let message = "this backend cannot purge by tag; use `Redis` or `Memory`";
        ready(Err(BackendError::new(ErrorKind::Config, message)))
    }

    /// Returns whether [`purge`](Self::purge) can succeed, given a correct configuration. Default: `false`.
    #[doc(hidden)]
    fn can_purge(&self) -> bool {
        false
    }

    /// Brings this process up to date with all purges that were acknowledged before this call. Default: does nothing.
    #[doc(hidden)]
    fn sync_purges(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Returns the stored record, regardless of its age.
    fn get(&self, key: &Key) -> impl Future<Output = Result<Option<Found>, BackendError>> + Send;
}
