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

mod address;
#[cfg(feature = "idempotency")]
mod attempts;
mod batched_reads;
mod builder;
mod client;
#[expect(clippy::disallowed_methods, reason = "measures how long an operation has taken, and chooses random servers")]
mod cluster;
mod compression;
mod connection;
mod credentials;
#[expect(clippy::disallowed_methods, reason = "measures the time until an answer")]
mod deadline;
mod dialer;
#[expect(clippy::disallowed_methods, reason = "measures how long credentials are valid")]
mod endpoint;
mod error;
#[expect(clippy::disallowed_methods, reason = "notes when a result was sent")]
mod handle;
#[expect(clippy::disallowed_methods, reason = "measures the pause of a failing server")]
mod health;
#[expect(clippy::disallowed_methods, reason = "compares the age of records")]
mod known_records;
#[expect(clippy::disallowed_methods, reason = "measures the age of a sign of life")]
mod leases;
#[expect(clippy::disallowed_methods, reason = "measures the time since a command was sent")]
mod link;
mod local;
mod locks;
mod majority;
#[expect(clippy::disallowed_methods, reason = "measures how long a connection lasted")]
mod managed_connection;
mod message;
mod names;
#[cfg(not(feature = "admin"))]
mod no_reports;
#[cfg(not(any(feature = "tls-rustls-no-provider", feature = "tls-native")))]
mod no_tls;
mod permits;
#[expect(clippy::disallowed_methods, reason = "measures the time between two pings")]
mod probes;
#[expect(clippy::disallowed_methods, reason = "measures the delay of a timer")]
mod pulse;
mod purge_copy;
#[expect(clippy::disallowed_methods, reason = "measures the age of writes")]
mod recent_writes;
#[expect(clippy::disallowed_methods, reason = "measures how long a connection lasted")]
mod reconnect;
mod record;
mod reply;
#[cfg(feature = "admin")]
#[expect(clippy::disallowed_methods, reason = "measures the age of a report")]
mod reports;
mod script;
#[expect(clippy::disallowed_methods, reason = "measures the time since a new primary was announced")]
mod sentinels;
#[expect(clippy::disallowed_methods, reason = "measures the age of records, and chooses random keys and owners")]
mod server;
mod servers;
mod slot;
#[expect(clippy::disallowed_methods, reason = "chooses a random name for the inbox, and sends it the time")]
mod subscription;
#[cfg(any(feature = "tls-rustls-no-provider", feature = "tls-native"))]
mod tls;
mod transport;
#[expect(clippy::disallowed_methods, reason = "finds the leases that are overdue")]
mod watchdog;

#[cfg(not(feature = "admin"))]
use self::no_reports as reports;
#[cfg(not(any(feature = "tls-rustls-no-provider", feature = "tls-native")))]
use self::no_tls as tls;
pub use self::{builder::RedisBuilder, credentials::Credentials, handle::Redis};
