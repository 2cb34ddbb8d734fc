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
//! - `max_executions` is a number, or `{ name = "postgres", executions = 20 }` for a [shared limit](crate::ExecutionLimit).
//! - An unknown field or an invalid value is a deserialization error, so applying settings never panics.
//!
//! # Notations
//!
//! | value | written as |
//! |---|---|
//! | duration | `"250ms"`, `"1m 30s"`, `"2h"`, or `0`. Any other number needs a unit. |
//! | size | `65536`, `"64MB"` or `"1.5GiB"`, in any case. `kB`, `MB`, `GB` and `TB` are powers of 1000, and `KiB` to `TiB` powers of 1024. The `B` is optional. |
//! | number | `20` or `"20"` |
//! | share | a number up to 1, such as `0.01` for 1 % |
//! | boolean | `true`, `on`, `yes` or `1`, and `false`, `off`, `no` or `0`, in any case |
//! | list | `["a", "b"]` or `"a, b"`. An item that contains a comma or a space needs the first form. `rules` are separated by `;` instead, and may contain both. |
//! | `mode` | `on`, `off` or `shadow`, in any case. `true` and `false` stand for `on` and `off`. |
//! | `overload` | `bypass`, `refuse` (with a `Retry-After` of 1 s), or `{ refuse = { retry_after = "5s" } }` |
//! | `http_caching` | `true`, `false`, or a section, which turns it on. A bare `http_caching:` in YAML is `null`. |
//! | nothing | `null` and an empty variable keep the value from your code. The exceptions are `spool_dir`, and `share_codes`, for which an empty variable is an empty list. |
//!
//! Some values are valid but probably mistakes, so applying them logs a warning:
//!
//! - `"5M"` means five months. Five minutes are `"5m"`.
//! - An empty `spool_dir` means the working directory. An empty `application` works only with `memory://`, and an empty `name` in
//!   `max_executions` is a name like any other.
//! - A fraction where a whole number belongs is rounded, `true` counts as 1, and `off` as 0 where 0 is valid. `off` causes no
//!   warning in `near_cache` and `max_spooled`.
//! - `verify = true` counts as 1, so every hit can run the handler. Write a share such as 0.01. The same holds for `shadow_sample`.
//! - Any number but 0 in a switch counts as `true`, so `limit_bypassed = 20` sets no limit. The limit is `max_executions`.
//! - `false` cannot undo `identity.rfc9111_authorization` or a switch of `key` that your code has turned on. For `key`, the warning comes with
//!   the first request.
//! - A list in one string has brackets, quotes, spaces or a separator such as `;` (`[q,page]`, `q page`, `q;page`), or is a word such as `off` or `null`. Names
//!   such as `ids[]` are fine, and a real list such as `["off"]` or `["first name"]` is taken literally.
//!
//! Such an ambiguous list is read in the way that shares the fewest responses. `key.only_query` and `identity.headers` use both the literal
//! items and the names that were probably meant, and `key.only_query` is ignored if those names are unclear. Other lists use only the literal items.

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
