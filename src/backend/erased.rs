//! An object-safe form of [`Backend`], so that groups and layers need no type parameter for it.

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use super::{
    AtHand, Backend, BackendError, Begin, Begun, Completed, Fence, Found, Handover, KeptLease, LeaderSign, Owner,
    ProcessState, Purge, Reason, Record, Renewed, Superseded, Watch, outage::OutageCache, permits::PermitStore,
    transport::Transport,
};
use crate::key::Key;

/// A backend of any type.
pub(crate) type AnyBackend = Arc<dyn DynBackend>;

type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<T, BackendError>> + Send + 'a>>;

/// `None` if the record is not known, and nothing was sent.
type KnownRead = Pin<Box<dyn Future<Output = Option<Result<Option<Found>, BackendError>>> + Send>>;

type Checked<'a> = Pin<Box<dyn Future<Output = Option<(LeaderSign, Option<Watch>)>> + Send + 'a>>;

pub(crate) trait DynBackend: Send + Sync {
    fn process_state(&self) -> &ProcessState;
    fn budget(&self) -> Duration;
    fn is_slow(&self, key: &Key) -> bool;
    fn is_answering(&self, key: &Key, overtime: Duration) -> bool;
    #[cfg(feature = "admin")]
    fn ask_replicas(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;
    fn at_hand(&self, key: &Key) -> Option<AtHand>;
    fn is_known_fresh(&self, key: &Key) -> bool;
    /// The future owns its arguments, so that it can move into a task when its caller stops waiting.
    fn get_if_known_fresh(self: Arc<Self>, key: Key) -> KnownRead;
    fn begin<'a>(&'a self, key: &'a Key, begin: Begin) -> Reply<'a, Begun>;
    fn renew<'a>(&'a self, key: &'a Key, owner: Owner, lease: Duration) -> Reply<'a, Renewed>;
    fn renew_soon<'a>(&'a self, key: &'a Key, owner: Owner, lease: Duration) -> Reply<'a, Renewed>;
    fn keep_lease(&self, key: &Key, owner: Owner, lease: Duration, limit: Duration) -> Option<KeptLease>;
    fn check_leader<'a>(&'a self, key: &'a Key, followed: Fence, last: Option<LeaderSign>) -> Checked<'a>;
    fn complete<'a>(&'a self, key: &'a Key, owner: Owner, fence: Fence, record: Record) -> Reply<'a, Completed>;
    fn abort<'a>(&'a self, key: &'a Key, owner: Owner, reason: Reason) -> Reply<'a, ()>;
    fn invalidate<'a>(&'a self, key: &'a Key) -> Reply<'a, ()>;
    fn put<'a>(&'a self, key: &'a Key, record: Record) -> Reply<'a, ()>;
    fn hand_over<'a>(&'a self, key: &'a Key, owner: Owner, handover: Handover) -> Reply<'a, bool>;
    fn follow_superseded<'a>(&'a self, key: &'a Key, fence: Fence) -> Reply<'a, Option<Superseded>>;
    fn purge(&self, purge: Purge) -> Reply<'_, ()>;
    fn can_purge(&self) -> bool;
    fn transport(&self) -> Option<Arc<dyn Transport>>;
    fn outage_cache(&self) -> Option<&dyn OutageCache>;
    fn permit_store(&self) -> Option<Arc<dyn PermitStore>>;
    fn sync_purges(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;
    fn get<'a>(&'a self, key: &'a Key) -> Reply<'a, Option<Found>>;
}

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

    fn is_answering(&self, key: &Key, overtime: Duration) -> bool {
        Backend::is_answering(self, key, overtime)
    }

    #[cfg(feature = "admin")]
    fn ask_replicas(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(Backend::ask_replicas(self))
    }

    fn at_hand(&self, key: &Key) -> Option<AtHand> {
        Backend::at_hand(self, key)
    }

    fn is_known_fresh(&self, key: &Key) -> bool {
        Backend::is_known_fresh(self, key)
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

    fn renew_soon<'a>(&'a self, key: &'a Key, owner: Owner, lease: Duration) -> Reply<'a, Renewed> {
        Box::pin(Backend::renew_soon(self, key, owner, lease))
    }

    fn keep_lease(&self, key: &Key, owner: Owner, lease: Duration, limit: Duration) -> Option<KeptLease> {
        Backend::keep_lease(self, key, owner, lease, limit)
    }

    fn check_leader<'a>(&'a self, key: &'a Key, followed: Fence, last: Option<LeaderSign>) -> Checked<'a> {
        Box::pin(Backend::check_leader(self, key, followed, last))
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

    fn hand_over<'a>(&'a self, key: &'a Key, owner: Owner, handover: Handover) -> Reply<'a, bool> {
        Box::pin(Backend::hand_over(self, key, owner, handover))
    }

    fn follow_superseded<'a>(&'a self, key: &'a Key, fence: Fence) -> Reply<'a, Option<Superseded>> {
        Box::pin(Backend::follow_superseded(self, key, fence))
    }

    fn purge(&self, purge: Purge) -> Reply<'_, ()> {
        Box::pin(Backend::purge(self, purge))
    }

    fn can_purge(&self) -> bool {
        Backend::can_purge(self)
    }

    fn transport(&self) -> Option<Arc<dyn Transport>> {
        Backend::transport(self)
    }

    fn outage_cache(&self) -> Option<&dyn OutageCache> {
        Backend::outage_cache(self)
    }

    fn permit_store(&self) -> Option<Arc<dyn PermitStore>> {
        Backend::permit_store(self)
    }

    fn sync_purges(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(Backend::sync_purges(self))
    }

    fn get<'a>(&'a self, key: &'a Key) -> Reply<'a, Option<Found>> {
        Box::pin(Backend::get(self, key))
    }
}
