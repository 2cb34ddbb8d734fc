use std::{
    future::{Ready, ready},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use super::{
    BackendError, Begin, Completed, ErrorKind, Fence, Found, Owner, ProcessState, Purge, Reason, Record, Renewed,
    Watch,
    erased::{AnyBackend, DynBackend, KnownRead},
    extras::{NoExtras, Reply},
};
use crate::{key::Key, protocol::lease};

/// The default of [`Backend::budget`]: longer than a healthy store needs, and short for a user.
pub(crate) const BUDGET: Duration = Duration::from_millis(250);

/// A backend's reply to a [`Begin`].
pub type Begun = lease::Begun<Found, Watch>;

/// A store that several replicas share. [Custom backends](crate::backend#custom-backends) explains how to implement it.
///
/// An implementation is a handle that is cheap to clone. All clones share one [`ProcessState`] and one connection for notices.
/// Every operation must be atomic, and safe to retry with the same arguments.
///
/// Dropping a returned future must leave the handle usable, whether or not the operation was executed. Every future must
/// eventually complete, with an error if the store does not answer, because callers apply [`budget`](Self::budget) only to the
/// operations that precede their work.
///
/// These rules are the easiest to get wrong:
///
/// - Keep one [`Watches`](super::Watches) per replica. Call its `arm` at the top of [`begin`](Self::begin), and its
///   `notify` for each notice that arrives.
/// - A retried `begin` must lead again with the same fence, and a retried `complete` must return `Stored`.
/// - A key's [`Fence`] must never decrease, even after the key's state has expired or been lost. The Redis backend uses
///   the server's time in microseconds, or the last fence plus one if that is greater.
/// - Return [`ErrorKind::Unavailable`] if an operation was never sent, and [`ErrorKind::Unknown`] if it may have run.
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

    /// Reads the record for `key`, if this handle knows that a fresh one exists.
    ///
    /// The future must not change the store, so that it can be dropped at any time. It returns `None` if the record has
    /// been deleted, and may do so if it has been replaced. The caller then continues with [`begin`](Self::begin).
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

    /// Returns the stored record, regardless of its age.
    fn get(&self, key: &Key) -> impl Future<Output = Result<Option<Found>, BackendError>> + Send;

    /// Returns the form in which layers and groups keep this backend. Those of this crate add their [`Extras`](super::Extras) here.
    #[doc(hidden)]
    fn into_any_backend(self) -> AnyBackend
    where
        Self: Sized,
    {
        AnyBackend::new(self, NoExtras)
    }
}

/// The object-safe form of any backend.
impl<B: Backend> DynBackend for B {
    fn process_state(&self) -> &ProcessState {
        Backend::process_state(self)
    }

    fn budget(&self) -> Duration {
        Backend::budget(self)
    }

    fn is_slow(&self, key: &Key) -> bool {
        Backend::is_slow(self, key)
    }

    fn would_read(&self, key: &Key) -> bool {
        Backend::get_if_known_fresh(self, key).is_some()
    }

    fn get_if_known_fresh(self: Arc<Self>, key: Key) -> KnownRead {
        Box::pin(async move {
            // Pinned as an `Option`, because unwrapping it would give this future room for the large read twice.
            let read = pin!(Backend::get_if_known_fresh(&*self, &key));
            Some(read.as_pin_mut()?.await)
        })
    }

    fn begin<'a>(&'a self, key: &'a Key, begin: Begin) -> Reply<'a, Begun> {
        Box::pin(Backend::begin(self, key, begin))
    }

    fn renew<'a>(&'a self, key: &'a Key, owner: Owner, lease: Duration) -> Reply<'a, Renewed> {
        Box::pin(Backend::renew(self, key, owner, lease))
    }

    fn complete<'a>(&'a self, key: &'a Key, owner: Owner, fence: Fence, record: Record) -> Reply<'a, Completed> {
        Box::pin(Backend::complete(self, key, owner, fence, record))
    }

    fn abort<'a>(&'a self, key: &'a Key, owner: Owner, reason: Reason) -> Reply<'a, ()> {
        Box::pin(Backend::abort(self, key, owner, reason))
    }

    fn invalidate<'a>(&'a self, key: &'a Key) -> Reply<'a, ()> {
        Box::pin(Backend::invalidate(self, key))
    }

    fn put<'a>(&'a self, key: &'a Key, record: Record) -> Reply<'a, ()> {
        Box::pin(Backend::put(self, key, record))
    }

    fn purge(&self, purge: Purge) -> Reply<'_, ()> {
        Box::pin(Backend::purge(self, purge))
    }

    fn get<'a>(&'a self, key: &'a Key) -> Reply<'a, Option<Found>> {
        Box::pin(Backend::get(self, key))
    }
}
