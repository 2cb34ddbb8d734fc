//! Configuration from a file or environment variables, in any self-describing format that [serde](https://serde.rs) supports.
//!
//! The [configuration reference](crate::docs::configuration) lists every setting.
//!
//! ```
//! # #[cfg(feature = "json")]
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use tower_singleflight::{SingleflightLayer, settings::{BackendSettings, LayerSettings}};
//!
//! #[derive(serde::Deserialize)]
//! struct Config {
//!     backend: BackendSettings,
//!     catalog: LayerSettings,
//! }
//!
//! let config: Config = serde_json::from_str(r#"{
//!     "backend": { "address": "memory://", "application": "shop" },
//!     "catalog": { "mode": "shadow", "ttl": "1m 30s", "key": { "ignore_query": ["utm_*"] } }
//! }"#)?;
//! let layer = SingleflightLayer::new(config.backend.connect_lazy()?, "catalog").settings(&config.catalog);
//! # Ok(()) }
//! # #[cfg(not(feature = "json"))] fn main() {}
//! ```
//!
//! - Each field has the same name and meaning as the builder method that it calls. A missing field leaves its setting unchanged,
//!   and a list adds to what the code has set, except that `only_query` replaces it. `outgoing` and closures can only be set in code.
//! - Durations are strings with units: `"250ms"`, `"5s"`, `"1m 30s"`, `"2h"`. Sizes are numbers of bytes, or have a unit: `"64MB"`, `"64MiB"`.
//! - Any value can be a string, a list can be separated by commas, and an empty variable leaves its setting unchanged. The
//!   [reference](crate::docs::configuration#settings-from-a-file) has the details.
//! - `max_executions` is a number, or `{ name = "postgres", executions = 20 }` for a [shared limit](crate::ExecutionLimit).
//! - An unknown field or an invalid value is a deserialization error, so applying settings never panics.

mod backend;
mod group;
mod grpc;
mod http;
#[cfg(feature = "idempotency")]
mod idempotency;
mod invalidation;
mod list;
mod read;
mod sections;
mod values;

#[cfg(feature = "idempotency")]
pub use self::idempotency::IdempotencySettings;
pub use self::{backend::BackendSettings, group::GroupSettings, grpc::GrpcSettings, http::LayerSettings};
