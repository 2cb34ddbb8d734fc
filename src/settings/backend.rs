//! The settings of a backend.

use std::fmt;

#[cfg(feature = "redis")]
use super::fields::With;
use super::{
    fields::section,
    read::{Value, ValueKind},
    values::{Application, Capacity, Lag, Limit, MaxSize, Time},
};
use crate::backend::{BackendError, MemoryOrRedis};
#[cfg(feature = "redis")]
use crate::backend::{Redis, is_memory, redis::RedisBuilder};

section! {
    /// The settings of a [`MemoryOrRedis`].
    ///
    /// | fields | |
    /// |---|---|
    /// | `address` | required: `memory://`, or the [address of Redis](crate::backend::Redis::connect) |
    /// | `application` | required: the application's namespace on that Redis |
    /// | `connect_timeout`, `budget`, `command_timeout`, `transfer_timeout`, `state_retention`, `breaker_pause`, `inline_limit`, `accept_eviction`, `near_cache`, `near_cache_lag`, and `outage_cache` with `ttl` and `bytes` | as in [`RedisBuilder`]; `memory://` ignores them, so that only the address differs between environments |
    #[derive(Clone)]
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "the same file is valid for a build without Redis"))]
    pub struct BackendSettings {
        address: BackendAddress,
        application: Application,
        connect_timeout: Option<Limit>,
        budget: Option<Limit>,
        command_timeout: Option<Limit>,
        transfer_timeout: Option<Limit>,
        state_retention: Option<Limit>,
        breaker_pause: Option<Limit>,
        inline_limit: Option<MaxSize>,
        accept_eviction: Option<bool>,
        near_cache: Option<Capacity>,
        near_cache_lag: Option<Lag>,
        outage_cache: Option<OutageSettings>,
    }
}

section! {
    #[derive(Clone)]
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "the same file is valid for a build without Redis"))]
    struct OutageSettings {
        ttl: Time,
        bytes: Capacity,
    }
}

/// Connecting checks it, because an error here would repeat its password.
#[derive(Clone)]
struct BackendAddress(String);

impl Value for BackendAddress {
    const EXPECTED: &str = "an address";
    const KIND: ValueKind = ValueKind::Verbatim;

    fn parse(text: &str) -> Result<Self, String> {
        Ok(Self(text.to_owned()))
    }
}

impl BackendSettings {
    /// Returns the backend, like [`MemoryOrRedis::connect`].
    ///
    /// # Errors
    ///
    /// If a setting is wrong, or Redis is unavailable.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn connect(&self) -> Result<MemoryOrRedis, BackendError> {
        #[cfg(feature = "redis")]
        if !is_memory(&self.address.0) {
            return self.redis_builder().connect(&self.address.0).await.map(MemoryOrRedis::from);
        }
        self.connect_lazy()
    }

    /// Returns the backend without waiting for Redis, like [`MemoryOrRedis::connect_lazy`].
    ///
    /// # Errors
    ///
    /// If a setting is wrong.
    pub fn connect_lazy(&self) -> Result<MemoryOrRedis, BackendError> {
        #[cfg(feature = "redis")]
        if !is_memory(&self.address.0) {
            return self.redis_builder().connect_lazy(&self.address.0).map(MemoryOrRedis::from);
        }
        MemoryOrRedis::connect_lazy(&self.address.0, &self.application.0)
    }

    #[cfg(feature = "redis")]
    fn redis_builder(&self) -> RedisBuilder {
        Redis::builder(&self.application.0)
            .with(&self.connect_timeout, |redis, time| redis.connect_timeout(time.0))
            .with(&self.budget, |redis, time| redis.budget(time.0))
            .with(&self.command_timeout, |redis, time| redis.command_timeout(time.0))
            .with(&self.transfer_timeout, |redis, time| redis.transfer_timeout(time.0))
            .with(&self.state_retention, |redis, time| redis.state_retention(time.0))
            .with(&self.breaker_pause, |redis, time| redis.breaker_pause(time.0))
            .with(&self.inline_limit, |redis, bytes| redis.inline_limit(bytes.0))
            .with(&self.accept_eviction, |redis, accepts| redis.accept_eviction(*accepts))
            .with(&self.near_cache, |redis, bytes| redis.near_cache(bytes.0))
            .with(&self.near_cache_lag, |redis, time| redis.near_cache_lag(time.0))
            .with(&self.outage_cache, |redis, cache| redis.outage_cache(cache.ttl.0, cache.bytes.0))
    }
}

/// Leaves out the address, which may contain a password.
impl fmt::Debug for BackendSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackendSettings").field("application", &self.application.0).finish_non_exhaustive()
    }
}
