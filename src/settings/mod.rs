//! Configuration from a file or environment variables, in any self-describing format that [serde](https://serde.rs) supports.
//!
//! This recipe needs serde's feature `derive`:
//!
//! ```rust
//! use tower_singleflight::{
//!     SingleflightLayer,
//!     backend::{BackendError, MemoryOrRedis},
//!     settings::{BackendSettings, LayerSettings},
//! };
//!
//! /// Read the file below into this type, as with `toml::from_str`.
//! #[derive(Debug, serde::Deserialize)]
//! pub struct Config {
//!     backend: BackendSettings,
//!     catalog: LayerSettings,
//! }
//!
//! /// Also returns the backend, which has `begin_shutdown` and `drain` as `Redis` does.
//! pub fn configured(config: &Config) -> Result<(SingleflightLayer, MemoryOrRedis), BackendError> {
//!     let backend = config.backend.connect_lazy()?;
//!     Ok((SingleflightLayer::new(backend.clone(), "catalog").settings(&config.catalog), backend))
//! }
//! ```
//!
//! ```toml
//! [backend]
//! address = "memory://" # or "redis://redis.internal/"
//! application = "shop"
//! budget = "100ms"
//! outage_cache = { ttl = "1m", bytes = "64MB" }
//!
//! [catalog]
//! mode = "shadow"
//! ttl = "1m 30s"
//! max_executions = { name = "postgres", executions = 20 }
//! key = { ignore_query = ["utm_*"], ignore_headers = ["accept-language"] }
//! identity = { ignore_cookies = ["_ga", "_ga_*"] }
//! limits = { wait_timeout = "2s" }
//! ```
//!
//! The `config`, `figment` and `envy` crates read environment variables, although `envy` cannot set nested fields.
//!
//! # Fields
//!
//! Each type lists the fields of its section, and each builder method states its default.
//!
//! | type | configures |
//! |---|---|
//! | [`BackendSettings`] | the address of Redis, its timeouts, the near cache and the outage cache |
//! | [`LayerSettings`] | a [`SingleflightLayer`](crate::SingleflightLayer), with its key, identity, invalidation, limits and HTTP caching |
//! | [`GrpcSettings`] | a [`GrpcSingleflightLayer`](crate::GrpcSingleflightLayer) |
//! | [`GroupSettings`] | a [`Group`](crate::Group) |
//! | [`IdempotencySettings`] | an [`IdempotencyLayer`](crate::IdempotencyLayer) |
//!
//! - Each field has the same name and meaning as the builder method that it calls. A missing field leaves its setting unchanged,
//!   and a list adds to what the code has set, except that `only_query` replaces it. `outgoing` and closures can only be set in code.
//! - `max_executions` is a number, or `{ name = "postgres", executions = 20 }` for a [shared limit](crate::ExecutionLimit).
//! - An unknown field, or an invalid or [ambiguous](#ambiguous-values) value, is a deserialization error that names the field, so applying
//!   settings never panics. `#[serde(flatten)]` hides unknown fields from the flattened type, so give each settings type its own section.
//! - `false` cannot undo `identity.rfc9111_authorization` or a switch of `key` that your code has turned on, and logs a warning instead.
//!   For `key`, the warning comes with the first request.
//!
//! # Notations
//!
//! | value | written as |
//! |---|---|
//! | duration | `"250ms"`, `"1m 30s"`, `"2h"`, or `0`. Any other number needs a unit. |
//! | size | `65536`, `"64MB"` or `"1.5GiB"`, in any case. `kB`, `MB`, `GB` and `TB` are powers of 1000, and `KiB` to `TiB` powers of 1024. The `B` is optional. `near_cache`, `outage_cache.bytes` and `max_spooled` also accept `off` for 0. |
//! | number | `20` or `"20"` |
//! | share | a number up to 1, such as `0.01` for 1 %. `verify` and `ttl_jitter` also accept `off` for 0. |
//! | boolean | `true`, `on`, `yes` or `1`, and `false`, `off`, `no` or `0`, in any case |
//! | list | `["a", "b"]` or `"a, b"`. An item that contains a comma or a space needs the first form. `rules` are separated by `;` instead, and may contain both. |
//! | `mode` | `on`, `off` or `shadow`, in any case. `true` and `false` stand for `on` and `off`. |
//! | `overload` | `bypass`, `refuse` (with a `Retry-After` of 1 s), or `{ refuse = { retry_after = "5s" } }` |
//! | `http_caching` | `true`, `false`, or a section, which turns it on. A bare `http_caching:` in YAML is `null`. |
//! | nothing | `null` and an empty variable keep the value from your code. The exceptions are `spool_dir`, which must not be empty, and `share_codes`, for which an empty variable is an empty list. |
//!
//! # Ambiguous values
//!
//! A value that could have several meanings is an error, such as:
//!
//! ```text
//! invalid `ttl`: "5M" is ambiguous: write "5m" for minutes, or "5months"
//! ```
//!
//! | refused | write instead |
//! |---|---|
//! | the durations `"5M"` and `"1 30s"` | `"5m"` or `"5months"`, and `"1m 30s"` |
//! | `7.6`, `"10.000"`, `true` or `off` for a number or a size | a whole number, such as `8` or `10_000` |
//! | a decimal comma, as in `"0,5"` | `0.5` |
//! | `true` for a share | a number, such as `0.01` |
//! | a boolean such as `limit_bypassed = 20` | `true` or `false`. The limit is `max_executions`. |
//! | a list in one string with brackets, quotes, spaces or another separator: `"[q,page]"`, `"q page"`, `"q;page"` | `"q, page"` or `["q", "page"]`. Names such as `ids[]` are fine in both forms. |
//! | a word such as `off`, `none` or `"null"` for a list | no field. `only_query = []` is no synonym, but drops the whole query from the key. A real list such as `["off"]` or `["first name"]` is taken literally. |
//! | a name with quotes or spaces around it, or with an invisible character: `["q", " page"]` | the bare name |
//! | an empty `application`, `spool_dir`, or `name` in `max_executions` | a name, or `"."` for the working directory |
//! | a list for a section: `key = ["x-plan"]` | `key = { headers = ["x-plan"] }` |
//!
//! What a loader converts by itself cannot be checked. An unquoted `10.000` in a file arrives as the number 10, and with the
//! `list_separator` of `config`, the variable `q page` arrives as a real list with one item. Lists need no such option.

mod backend;
mod fields;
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
