//! The lock operations of a backend, which [`Mutex`](crate::Mutex) is built on. [`protocol::lock`](crate::protocol::lock)
//! defines their effects.

use std::{pin::Pin, sync::Arc, time::Duration};

use super::{BackendError, Fence, ProcessState, Watch};
use crate::{
    key::Key,
    protocol::lock::{Extended, Grant, Release},
};

/// The text of a token.
pub(crate) type TokenText = Arc<str>;

/// The future of a lock operation.
pub(crate) type LockFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, BackendError>> + Send + 'a>>;

/// The name of a lock, and the settings that apply to each of its nodes.
#[derive(Clone, Debug)]
pub(crate) struct LockKey {
    /// The prefix, and the name in braces.
    pub(crate) name: Arc<str>,
    /// The key of the messages to waiting callers.
    pub(crate) key: Key,
    /// The number of Redis replicas that must acknowledge a lease.
    pub(crate) min_replicas: u32,
    /// The time limit of an operation.
    pub(crate) timeout: Duration,
}

/// A request for a lock. See [`protocol::lock::Acquire`](crate::protocol::lock::Acquire).
#[derive(Clone, Debug)]
pub(crate) struct AcquireRequest {
    pub(crate) token: TokenText,
    pub(crate) seq: u64,
    pub(crate) ttl: Duration,
    /// The ticket of a caller that waits.
    pub(crate) ticket: Option<u64>,
    pub(crate) single_node: bool,
    /// A description of the holder for other callers.
    pub(crate) metadata: Option<Arc<str>>,
}

/// The reply to an [`AcquireRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AcquireReply {
    Granted(Fence),
    Taken { left: Duration, metadata: Option<Arc<str>> },
}

/// A message to the waiting callers of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockMessage {
    /// One of them holds the lock.
    Granted(Grant),
    /// Messages may have been lost: every caller must try again.
    #[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "a store in this process loses no message"))]
    Retry,
}

/// A lock that a node holds for a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredLock {
    pub(crate) token: TokenText,
    pub(crate) fence: Fence,
    pub(crate) left: Duration,
    pub(crate) metadata: Option<Arc<str>>,
}

/// A node that keeps locks. Every operation is atomic and can be repeated with the same arguments.
///
/// If fewer than [`LockKey::min_replicas`] acknowledge a lease, the operation returns an error of the kind
/// [`Unknown`](super::ErrorKind::Unknown). The lease was granted and must be released.
pub(crate) trait LockBackend: Send + Sync {
    /// Returns the state that all callers of this process share.
    fn process_state(&self) -> &ProcessState;

    /// Subscribes to the messages for waiting callers of this process.
    fn messages(&self, key: &LockKey) -> Watch<LockMessage>;

    /// Takes the lock, or queues the caller.
    fn acquire<'a>(&'a self, key: &'a LockKey, request: AcquireRequest) -> LockFuture<'a, AcquireReply>;

    /// See [`Lock::extend`](crate::protocol::lock::Lock::extend).
    fn extend<'a>(
        &'a self,
        key: &'a LockKey,
        token: TokenText,
        seq: Option<u64>,
        ttl: Duration,
    ) -> LockFuture<'a, Extended>;

    /// Returns whether the lock was held. See [`Lock::release`](crate::protocol::lock::Lock::release).
    fn release<'a>(&'a self, key: &'a LockKey, release: Release<TokenText>) -> LockFuture<'a, bool>;

    /// See [`Lock::raise`](crate::protocol::lock::Lock::raise).
    fn raise<'a>(&'a self, key: &'a LockKey, token: TokenText, fence: Fence) -> LockFuture<'a, bool>;

    /// Returns the lock if it is held.
    fn inspect<'a>(&'a self, key: &'a LockKey) -> LockFuture<'a, Option<StoredLock>>;
}
