//! [`MemoryOrRedis`]: a backend that is chosen at runtime.

use std::time::Duration;

#[cfg(feature = "redis")]
use super::Redis;
use super::{
    AnyBackend, Backend, BackendError, Begin, Begun, Completed, ErrorKind, Fence, Found, Memory, Owner, ProcessState,
    Purge, Reason, Record, Renewed,
};
use crate::key::Key;

/// A backend that is chosen at runtime, such as [`Memory`] in development and [`Redis`] in production.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use tower_singleflight::{Mutex, SingleflightLayer, backend::MemoryOrRedis};
///
/// let address = "memory://"; // or "redis://127.0.0.1/"
/// let backend = MemoryOrRedis::connect(address, "shop").await?;
/// let layer = SingleflightLayer::new(backend.clone(), "catalog");
/// let lock = Mutex::new(backend, "import");
/// # Ok(()) }
/// ```
///
/// For more settings, use [`BackendSettings`](crate::settings::BackendSettings), or convert a handle with `into`. Cloning is
/// cheap.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum MemoryOrRedis {
    /// An in-process store.
    Memory(Memory),
    /// A store that replicas share.
    #[cfg(feature = "redis")]
    Redis(Redis),
}

/// Evaluates an expression for whichever backend it is.
macro_rules! either {
    ($either:expr, $backend:ident => $expression:expr) => {
        match $either {
            MemoryOrRedis::Memory($backend) => $expression,
            #[cfg(feature = "redis")]
            MemoryOrRedis::Redis($backend) => $expression,
        }
    };
}

impl MemoryOrRedis {
    /// Returns a new [`Memory`] for the address `memory://`, and otherwise connects like [`Redis::connect`].
    ///
    /// # Errors
    ///
    /// If the address is wrong, or Redis is unavailable.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn connect(address: &str, application: impl Into<String>) -> Result<Self, BackendError> {
        #[cfg(feature = "redis")]
        if !is_memory(address) {
            return Redis::connect(address, application).await.map(Self::Redis);
        }
        Self::connect_lazy(address, application)
    }

    /// Like [`connect`](Self::connect), but starts without Redis, like [`Redis::connect_lazy`].
    ///
    /// # Errors
    ///
    /// If the address is wrong.
    pub fn connect_lazy(address: &str, application: impl Into<String>) -> Result<Self, BackendError> {
        #[cfg(feature = "redis")]
        if !is_memory(address) {
            return Redis::connect_lazy(address, application).map(Self::Redis);
        }
        drop(application);
        let refuse = |message| Err(BackendError::new(ErrorKind::Config, message));
        match address {
            "memory://" => Ok(Self::Memory(Memory::new())),
            _ if is_memory(address) => refuse("the address of the backend in this process is exactly \"memory://\""),
            _ => refuse("this build has no Redis: enable the feature `redis`, or use the address \"memory://\""),
        }
    }

    /// Returns an error if requests cannot currently be coalesced across replicas, like [`Redis::check`].
    ///
    /// # Errors
    ///
    /// Never for [`Memory`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn check(&self) -> Result<(), BackendError> {
        match self {
            Self::Memory(_) => Ok(()),
            #[cfg(feature = "redis")]
            Self::Redis(redis) => redis.check().await,
        }
    }

    /// Keeps further requests from joining the streamed bodies of this replica, like [`Redis::begin_shutdown`].
    pub fn begin_shutdown(&self) {
        either!(self, backend => backend.begin_shutdown());
    }

    /// Waits for running work during a graceful shutdown, like [`Redis::drain`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. The work continues.
    pub async fn drain(&self, limit: Duration) {
        either!(self, backend => backend.drain(limit).await);
    }
}

/// Returns whether an address is meant for [`Memory`], even if it is misspelt.
pub(crate) fn is_memory(address: &str) -> bool {
    address.split(':').next().is_some_and(|scheme| scheme.eq_ignore_ascii_case("memory"))
}

impl From<Memory> for MemoryOrRedis {
    fn from(memory: Memory) -> Self {
        Self::Memory(memory)
    }
}

#[cfg(feature = "redis")]
impl From<Redis> for MemoryOrRedis {
    fn from(redis: Redis) -> Self {
        Self::Redis(redis)
    }
}

// The default of a provided method would silently switch off a feature of both backends.
#[deny(clippy::missing_trait_methods)]
impl Backend for MemoryOrRedis {
    fn process_state(&self) -> &ProcessState {
        either!(self, backend => backend.process_state())
    }

    fn budget(&self) -> Duration {
        either!(self, backend => backend.budget())
    }

    fn is_slow(&self, key: &Key) -> bool {
        either!(self, backend => backend.is_slow(key))
    }

    fn get_if_known_fresh(
        &self,
        key: &Key,
    ) -> Option<impl Future<Output = Result<Option<Found>, BackendError>> + Send> {
        // `Memory` has its records at hand instead.
        match self {
            #[cfg(feature = "redis")]
            Self::Redis(redis) => redis.get_if_known_fresh(key),
            #[cfg(feature = "redis")]
            Self::Memory(_) => None,
            #[cfg(not(feature = "redis"))]
            Self::Memory(memory) => memory.get_if_known_fresh(key),
        }
    }

    async fn begin(&self, key: &Key, begin: Begin) -> Result<Begun, BackendError> {
        either!(self, backend => backend.begin(key, begin).await)
    }

    async fn renew(&self, key: &Key, owner: Owner, lease: Duration) -> Result<Renewed, BackendError> {
        either!(self, backend => backend.renew(key, owner, lease).await)
    }

    async fn complete(&self, key: &Key, owner: Owner, fence: Fence, record: Record) -> Result<Completed, BackendError> {
        either!(self, backend => backend.complete(key, owner, fence, record).await)
    }

    async fn abort(&self, key: &Key, owner: Owner, reason: Reason) -> Result<(), BackendError> {
        either!(self, backend => backend.abort(key, owner, reason).await)
    }

    async fn invalidate(&self, key: &Key) -> Result<(), BackendError> {
        either!(self, backend => backend.invalidate(key).await)
    }

    async fn put(&self, key: &Key, record: Record) -> Result<(), BackendError> {
        either!(self, backend => backend.put(key, record).await)
    }

    async fn purge(&self, purge: Purge) -> Result<(), BackendError> {
        either!(self, backend => backend.purge(purge).await)
    }

    async fn get(&self, key: &Key) -> Result<Option<Found>, BackendError> {
        either!(self, backend => backend.get(key).await)
    }

    fn into_any_backend(self) -> AnyBackend {
        either!(self, backend => backend.into_any_backend())
    }
}
