//! [`Redis`], the backend that all replicas of an application share.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use tower_singleflight::{SingleflightLayer, backend::Redis};
//!
//! let redis = Redis::connect("redis://127.0.0.1/", "shop").await?;
//! let layer = SingleflightLayer::new(redis.clone(), "catalog");
//! # Ok(()) }
//! ```
//!
//! Create one handle per process and clone it. The clones share their connections.
//!
//! [Redis in production](crate::docs::redis) covers addresses, TLS, ACL permissions, Sentinel, Redis Cluster, and the servers and
//! managed services that are known to work. The [guarantees](crate::docs::guarantees#when-redis-is-down) describe what happens
//! when Redis is slow or down.

#[cfg(feature = "idempotency")]
mod attempts;
mod builder;
mod client;
mod connection;
mod credentials;
mod data;
mod error;
#[expect(clippy::disallowed_methods, reason = "measures the time since the policy was checked")]
mod eviction;
#[expect(clippy::disallowed_methods, reason = "notes when a result was sent, and measures a drain")]
mod handle;
mod head_reads;
mod hedge;
#[expect(clippy::disallowed_methods, reason = "measures the age of a record")]
mod hit;
mod job_results;
mod lasting;
#[expect(clippy::disallowed_methods, reason = "measures the age of a sign of life")]
mod leases;
mod local;
mod locks;
mod lost_writers;
#[cfg(not(feature = "admin"))]
mod no_reports;
mod permits;
#[expect(clippy::disallowed_methods, reason = "measures how old the time in a reply can be")]
mod purges;
mod replay;
#[cfg(feature = "admin")]
#[expect(clippy::disallowed_methods, reason = "measures the age of a report")]
mod reports;
#[expect(clippy::disallowed_methods, reason = "notes when a hold was sent")]
mod retention;
#[expect(clippy::disallowed_methods, reason = "chooses a random id, and measures the time since a probe")]
mod roster;
mod script;
#[expect(clippy::disallowed_methods, reason = "measures the age of records, and chooses random keys and owners")]
mod server;
mod sweeper;
mod topology;
mod transport;
#[expect(clippy::disallowed_methods, reason = "measures the age of an announcement")]
mod used_indexes;
#[expect(clippy::disallowed_methods, reason = "finds the leases that are overdue")]
mod watchdog;

#[cfg(not(feature = "admin"))]
use self::no_reports as reports;
pub use self::{builder::RedisBuilder, credentials::Credentials, handle::Redis};
