//! The operations that only the backends of this crate have. They are not part of the stable API.

use std::{future::ready, pin::Pin, sync::Arc, time::Duration};

use super::{
    AtHand, BackendError, Begin, Fence, Found, KeptLease, LeaderSign, Owner, Record, Renewed, Tag, Watch,
    outage::OutageCache, permits::PermitStore, transport::Transport,
};
use crate::{
    key::Key,
    protocol::{
        lease,
        writes::{Write, WriteKind},
    },
};

/// The reply of a backend, boxed so that the traits that return it are object safe.
pub(super) type Reply<'a, T> = Pending<'a, Result<T, BackendError>>;

/// A boxed future.
pub(super) type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A superseded flight that other replicas were following.
pub type Superseded = lease::Superseded<Found, Watch>;

/// What the leader of a superseded flight tells the replicas that followed it.
#[derive(Clone, Debug)]
pub enum Handover {
    /// The work is still running. The leader will report again within this time.
    Running(Duration),
    /// The work of the flight with this fence has returned this result.
    Landed(Fence, Record),
}

/// Optimizations and features beyond [`Backend`](super::Backend). Each default is the behaviour of a custom backend.
#[expect(unused_variables, reason = "the defaults ignore their arguments")]
pub trait Extras: Send + Sync + 'static {
    /// Returns whether a caller that is `overtime` past its budget should keep waiting because no single command is late: it
    /// needs several round trips, or a large transfer is making progress.
    fn is_answering(&self, key: &Key, overtime: Duration) -> bool {
        false
    }

    /// Asks the other replicas for a report for the live page, which they send to the process state of this handle.
    #[cfg(feature = "admin")]
    fn ask_replicas(&self) -> Pending<'_, ()> {
        Box::pin(ready(()))
    }

    /// Returns the record of `key`, if it is fresh and in the memory of this process.
    fn at_hand(&self, key: &Key) -> Option<AtHand> {
        None
    }

    /// Returns whether `get_if_known_fresh` is likely to find a record, if the backend can tell without preparing that read.
    fn is_known_fresh(&self, key: &Key) -> Option<bool> {
        None
    }

    /// Begins the flight of a job, whose lease and result the store must not evict. Returns `None` if a plain begin does that.
    fn begin_job<'a>(&'a self, key: &'a Key, begin: Begin) -> Option<Reply<'a, lease::Begun<Found, Watch>>> {
        None
    }

    /// Returns the shortest time between two renewals or checks of one flight, at which this process can keep up all its flights.
    fn upkeep_interval(&self) -> Duration {
        Duration::ZERO
    }

    /// Renews a lease in a batch with others, for which no caller waits. Returns `None` if it should be renewed alone.
    fn renew_in_batch<'a>(&'a self, key: &'a Key, owner: Owner, lease: Duration) -> Option<Reply<'a, Renewed>> {
        None
    }

    /// Keeps renewing the lease that `owner` is about to request, even while its runtime is blocked, for at most `limit`.
    fn keep_lease(&self, key: &Key, owner: Owner, lease: Duration, limit: Duration) -> Option<KeptLease> {
        None
    }

    /// Checks that the followed flight still has its leader, more cheaply than a begin. It confirms no caller.
    ///
    /// If no new watch is returned, the old one stays valid. `None` leaves the check to a begin.
    fn check_leader<'a>(
        &'a self,
        key: &'a Key,
        followed: Fence,
        last: Option<LeaderSign>,
    ) -> Pending<'a, Option<(LeaderSign, Option<Watch>)>> {
        Box::pin(ready(None))
    }

    /// Notifies the replicas that were following `owner` before its flight was superseded, and ends its lease if it still holds
    /// one. The reply is whether any of them is waiting. Returns `None` if the backend cannot reach them.
    fn hand_over<'a>(&'a self, key: &'a Key, owner: Owner, handover: Handover) -> Option<Reply<'a, bool>> {
        None
    }

    /// Waits for the result of the superseded flight with this fence. Returns `None` if none will come.
    fn follow_superseded<'a>(&'a self, key: &'a Key, fence: Fence) -> Reply<'a, Option<Superseded>> {
        Box::pin(ready(Ok(None)))
    }

    /// Returns whether another replica has followed the current flight of `key`.
    fn is_followed<'a>(&'a self, key: &'a Key) -> Reply<'a, bool> {
        Box::pin(ready(Ok(false)))
    }

    /// Notes that a client has given up on the flight with this fence, so that a retry on another replica can start its hedge.
    fn give_up<'a>(&'a self, key: &'a Key, fence: Fence) -> Reply<'a, ()> {
        Box::pin(ready(Ok(())))
    }

    /// Asks for the only hedge of the flight with this fence. If the reply has a watch, `owner` shares its lease. Returns `None` if only
    /// the leader can start one.
    fn hedge<'a>(&'a self, key: &'a Key, owner: Owner, fence: Fence) -> Option<Reply<'a, Option<Watch>>> {
        None
    }

    /// Returns the transport that carries streamed bodies to other replicas. Without one, each replica runs such work itself.
    fn transport(&self) -> Option<Arc<dyn Transport>> {
        None
    }

    /// Returns the copies that are served while the store is unavailable.
    fn outage_cache(&self) -> Option<&dyn OutageCache> {
        None
    }

    /// Returns the store for execution permits. Without one, a limit applies per process.
    fn permit_store(&self) -> Option<Arc<dyn PermitStore>> {
        None
    }

    /// Returns the store of idempotency keys. Without one, `IdempotencyLayer` refuses the backend.
    #[cfg(feature = "idempotency")]
    fn attempt_store(&self) -> Option<Arc<dyn super::attempts::AttemptStore>> {
        None
    }

    /// Returns whether a purge can succeed, given a correct configuration. Such a backend also keeps the windows of writes.
    fn can_purge(&self) -> bool {
        false
    }

    /// Returns whether the data ends with this process, and no other one can read it.
    fn is_in_process(&self) -> bool {
        false
    }

    /// Notes the start of a database write. If this process disappears, or its runtime is blocked for `max_work`, other replicas purge `tag`.
    fn note_write(&self, tag: Tag, max_work: Duration) {}

    /// Returns whether one command can write any keys and tags.
    fn writes_at_once(&self) -> bool {
        false
    }

    /// Applies a write to at least one primary key and its variants, and to any tags, with one command, and opens its window. Returns `None`
    /// if the backend can only invalidate, or needs several commands.
    fn write_keys<'a>(
        &'a self,
        keys: &'a [Key],
        tags: &'a [Tag],
        write: Write,
    ) -> Pending<'a, Option<Result<(), BackendError>>> {
        Box::pin(ready(None))
    }

    /// Applies a write to the results with one of these tags. Returns `None` if the backend can at most purge.
    fn write_tags<'a>(&'a self, tags: &'a [Tag], kind: WriteKind) -> Option<Reply<'a, ()>> {
        None
    }

    /// Adds the `entries` for an open write to the purges, and removes its `obsolete` ones. Neither is replayed after a failover.
    fn write_marks<'a>(&'a self, entries: &'a [Tag], obsolete: &'a [Tag]) -> Reply<'a, ()> {
        Box::pin(ready(Ok(())))
    }

    /// Keeps purges up to this age, because the result of running work must be compared with them.
    fn keep_purges(&self, age: Duration) {}

    /// Brings this process up to date with all purges that were acknowledged before this call.
    fn sync_purges(&self) -> Pending<'_, ()> {
        Box::pin(ready(()))
    }
}

/// The extras of a custom backend.
pub(super) struct NoExtras;

impl Extras for NoExtras {}
