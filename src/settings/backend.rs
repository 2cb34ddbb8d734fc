//! The settings of a backend.

use std::fmt;

use serde::Deserialize;

#[cfg(feature = "redis")]
use super::read::With;
use super::{
    read::{Section, Setting, required},
    values::{Capacity, Lag, Limit, MaxSize, Time},
};
#[cfg(feature = "redis")]
use crate::backend::{Redis, is_memory, redis::RedisBuilder};
use crate::{
    backend::{BackendError, MemoryOrRedis},
    monitor::warn_of_setting,
};

/// The settings of a [`MemoryOrRedis`].
///
/// | fields | |
/// |---|---|
/// | `address` | required: `memory://`, or the [address of Redis](crate::docs::redis) |
/// | `application` | required: the application's namespace on that Redis |
/// | `connect_timeout`, `budget`, `command_timeout`, `transfer_timeout`, `state_retention`, `breaker_pause`, `inline_limit`, `near_cache`, `near_cache_lag`, and `outage_cache` with `ttl` and `bytes` | as in [`RedisBuilder`]; `memory://` ignores them, so that only the address differs between environments |
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "the same file is valid for a build without Redis"))]
pub struct BackendSettings {
    address: String,
    application: String,
    connect_timeout: Setting<Limit>,
    budget: Setting<Limit>,
    command_timeout: Setting<Limit>,
    transfer_timeout: Setting<Limit>,
    state_retention: Setting<Limit>,
    breaker_pause: Setting<Limit>,
    inline_limit: Setting<MaxSize>,
    near_cache: Setting<Capacity>,
    near_cache_lag: Setting<Lag>,
    outage_cache: Setting<OutageSettings>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "the same file is valid for a build without Redis"))]
struct OutageSettings {
    #[serde(deserialize_with = "required")]
    ttl: Setting<Time>,
    #[serde(deserialize_with = "required")]
    bytes: Setting<Capacity>,
}

impl Section for OutageSettings {
    const EXPECTED: &str = "a section with the fields `ttl` and `bytes`";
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
        if !is_memory(&self.address) {
            return self.redis_builder().connect(&self.address).await.map(MemoryOrRedis::from);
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
        if !is_memory(&self.address) {
            return self.redis_builder().connect_lazy(&self.address).map(MemoryOrRedis::from);
        }
        if self.application.trim().is_empty() {
            warn_of_setting(
                "`application` is empty, which only \"memory://\" accepts: name your application, such as \"shop\"",
            );
        }
        MemoryOrRedis::connect_lazy(&self.address, &self.application)
    }

    #[cfg(feature = "redis")]
    fn redis_builder(&self) -> RedisBuilder {
        Redis::builder(&self.application)
            .with("connect_timeout", &self.connect_timeout, |redis, time| redis.connect_timeout(time.0))
            .with("budget", &self.budget, |redis, time| redis.budget(time.0))
            .with("command_timeout", &self.command_timeout, |redis, time| redis.command_timeout(time.0))
            .with("transfer_timeout", &self.transfer_timeout, |redis, time| redis.transfer_timeout(time.0))
            .with("state_retention", &self.state_retention, |redis, time| redis.state_retention(time.0))
            .with("breaker_pause", &self.breaker_pause, |redis, time| redis.breaker_pause(time.0))
            .with("inline_limit", &self.inline_limit, |redis, bytes| redis.inline_limit(bytes.0))
            .with("near_cache", &self.near_cache, |redis, bytes| redis.near_cache(bytes.0))
            .with("near_cache_lag", &self.near_cache_lag, |redis, time| redis.near_cache_lag(time.0))
            .with("outage_cache", &self.outage_cache, |redis, cache| {
                match (cache.ttl.get("outage_cache.ttl"), cache.bytes.get("outage_cache.bytes")) {
                    (Some(ttl), Some(bytes)) => redis.outage_cache(ttl.0, bytes.0),
                    _ => redis,
                }
            })
    }
}

/// Leaves out the address, which may contain a password.
impl fmt::Debug for BackendSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackendSettings").field("application", &self.application).finish_non_exhaustive()
    }
}
