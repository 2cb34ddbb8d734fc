//! The lock operations of a backend, for tests that compare them with the [model](crate::protocol::lock).

use std::{fmt, sync::Arc, time::Duration};

use super::super::{
    BackendError, Fence, Memory, Watch,
    lock::{AcquireReply, AcquireRequest, LockBackend, LockKey, LockMessage, StoredLock},
};
use crate::{
    key::{Digest, Key},
    protocol::lock::{Acquire, Acquired, CurrentHolder, Extended, Grant, Release},
};

/// One replica of a backend that keeps locks.
#[derive(Clone)]
pub struct LockReplica(Arc<dyn LockBackend>);

/// The name of a lock in a backend.
#[derive(Clone, Debug)]
pub struct LockName(LockKey);

/// The grants that one replica receives for a lock.
#[derive(Debug)]
pub struct Grants(Watch<LockMessage>);

impl Grants {
    /// Returns the next grant, or `None` if messages may have been lost.
    pub async fn next(&mut self) -> Option<Grant> {
        match self.0.next().await {
            LockMessage::Granted(grant) => Some(grant),
            LockMessage::Retry => None,
        }
    }
}

impl From<Memory> for LockReplica {
    fn from(memory: Memory) -> Self {
        Self(Arc::new(memory))
    }
}

#[cfg(feature = "redis")]
#[cfg_attr(docsrs, doc(cfg(feature = "redis")))]
impl From<super::super::Redis> for LockReplica {
    fn from(redis: super::super::Redis) -> Self {
        Self(Arc::new(redis))
    }
}

impl fmt::Debug for LockReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockReplica").finish_non_exhaustive()
    }
}

impl LockName {
    /// Creates the name `lock:{name}`.
    pub fn new(name: &str) -> Self {
        let key = Key::builder("contract of locks").part(name).finish();
        Self(LockKey { name: format!("lock:{{{name}}}").into(), key, min_replicas: 0, timeout: Duration::ZERO })
    }

    /// Requires that this number of Redis replicas acknowledges each lease within the time limit.
    #[must_use]
    pub fn acknowledged_by(mut self, min_replicas: u32, timeout: Duration) -> Self {
        (self.0.min_replicas, self.0.timeout) = (min_replicas, timeout);
        self
    }

    /// Returns the digest that messages about the lock contain.
    pub fn digest(&self) -> Digest {
        self.0.key.digest()
    }
}

/// The operations of the model. The errors are those of the backend.
impl LockReplica {
    /// Subscribes to the grants for contenders that wait at this replica.
    pub fn grants(&self, lock: &LockName) -> Grants {
        Grants(self.0.messages(&lock.0))
    }

    /// Acquires the lock. Returns the metadata of the other holder with [`Acquired::Taken`].
    ///
    /// The backend replaces the inbox and the retention time of `request` with its own.
    pub async fn acquire(
        &self,
        lock: &LockName,
        request: Acquire<&str>,
        metadata: Option<&str>,
    ) -> Result<(Acquired, Option<String>), BackendError> {
        let request = AcquireRequest {
            token: request.token.into(),
            seq: request.seq,
            ttl: request.ttl,
            ticket: request.waiter.map(|waiter| waiter.ticket),
            single_node: request.single_node,
            metadata: metadata.map(Into::into),
        };
        Ok(match self.0.acquire(&lock.0, request).await? {
            AcquireReply::Granted(fence) => (Acquired::Granted(fence), None),
            AcquireReply::Taken { left, metadata } => (Acquired::Taken(left), metadata.as_deref().map(Into::into)),
        })
    }

    /// Extends the lock.
    pub async fn extend(
        &self,
        lock: &LockName,
        token: &str,
        seq: Option<u64>,
        ttl: Duration,
    ) -> Result<Extended, BackendError> {
        self.0.extend(&lock.0, token.into(), seq, ttl).await
    }

    /// Releases the lock, and returns whether it was held.
    pub async fn release(&self, lock: &LockName, release: Release<&str>) -> Result<bool, BackendError> {
        let Release { token, seq, undo, ticket } = release;
        self.0.release(&lock.0, Release { token: token.into(), seq, undo, ticket }).await
    }

    /// Raises the fence floor, and returns whether the token holds the lock.
    pub async fn raise(&self, lock: &LockName, token: &str, fence: Fence) -> Result<bool, BackendError> {
        self.0.raise(&lock.0, token.into(), fence).await
    }

    /// Returns the holder and its metadata.
    pub async fn inspect(
        &self,
        lock: &LockName,
    ) -> Result<Option<(CurrentHolder<String>, Option<String>)>, BackendError> {
        let stored = self.0.inspect(&lock.0).await?;
        Ok(stored.map(|StoredLock { token, fence, left, metadata }| {
            (CurrentHolder { token: (*token).into(), fence, left }, metadata.as_deref().map(Into::into))
        }))
    }
}
