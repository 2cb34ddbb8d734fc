//! Tower middleware for request coalescing (singleflight) and caching across all replicas of a service.
//!
//! When a hot key expires, every replica recomputes it at the same time: a cache stampede, or thundering herd. With this layer,
//! one replica calls the handler while the others wait and receive its response through Redis. With a TTL, the response is also
//! cached for later requests.
//!
//! ```
//! # #[cfg(feature = "axum")]
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! use std::time::Duration;
//!
//! use axum::{Router, body::Body, extract::Path, http::Request, routing::get};
//! use tower::ServiceExt;
//! use tower_singleflight::{Outcome, SingleflightLayer, backend::Memory};
//!
//! let singleflight = SingleflightLayer::new(Memory::new(), "reports").ttl(Duration::from_secs(5));
//! let app = Router::new()
//!     .route("/report/{id}", get(async |Path(id): Path<u64>| format!("report {id}")))
//!     .layer(singleflight);
//!
//! let request = || app.clone().oneshot(Request::get("/report/7").body(Body::empty()).unwrap());
//! assert_eq!(request().await.unwrap().extensions().get(), Some(&Outcome::Led));
//! assert!(matches!(request().await.unwrap().extensions().get(), Some(Outcome::Hit { .. })));
//! # }
//! # #[cfg(not(feature = "axum"))] fn main() {}
//! ```
//!
//! # Which type to use
//!
//! Read [which tool fits](docs::getting_started#which-tool-fits) first, above all if your handlers check permissions.
//!
//! | type | use |
//! |---|---|
//! | [`SingleflightLayer`] | Requests to an HTTP service or client. The [`middleware`] module explains what is shared. |
//! | [`GrpcSingleflightLayer`] | Calls to read-only gRPC methods. |
//! | [`IdempotencyLayer`] | Writes with an `Idempotency-Key`, which must take effect once however often they are retried. |
//! | [`Group`] | Any other work that has a key and a result, such as a database query or a nightly job. |
//! | [`Mutex`] | A distributed lock, for critical sections that must not overlap. |
//!
//! All of them need a [`backend`]: [`Redis`](backend::Redis) for several replicas, or [`Memory`](backend::Memory) for a single
//! process and for tests. [Shadow mode](middleware#shadow-mode) shows what a layer or group would share before you turn it on,
//! and [`settings`] loads their configuration from a file.
//!
//! # Manual
//!
//! The [manual](docs) has one page for each task. [How it works](docs::how_it_works) explains the terms of this reference, such as
//! flight, leader and lease, and the [guarantees](docs::guarantees) state what a request can rely on. Each setting documents its
//! own default and limits.
//!
//! This reference also calls the backend the *store*, and a result in it a *record*. A record's *fence* is a number that grows with
//! each flight of its key. A waiting request is *confirmed* once the backend has said, after its arrival, that no write has
//! superseded its flight.
//!
//! # Features
//!
//! - `redis` (default): [`backend::Redis`].
//! - `json` (default): [`Group::new`] with values that implement `serde::Serialize`, and [`BodyKey::json`].
//! - `axum` (default): support for `Router::nest` and `ConnectInfo` of axum 0.8, and `Option<Outcome>` as an extractor.
//! - `tracing` (default): logs why work was not saved, and adds spans for requests that lead or wait.
//! - `idempotency`: [`IdempotencyLayer`].
//! - `graphql`: [`BodyKey::graphql`].
//! - `tls-rustls` or `tls-native`: TLS connections to Redis. `tls-rustls-no-provider` is for applications that use `aws-lc-rs`.
//! - `metrics`: counts requests, executions and failures through the [`metrics`](https://docs.rs/metrics) facade.
//! - `metrics-0_24`: the same for exporters that [use version 0.24](docs::observability#which-metrics-feature) of the facade,
//!   such as axum-prometheus.
//! - `admin`: a [live page](admin) that shows all replicas.
//! - `contract`: a [test suite](backend::contract) for [custom backends](backend#custom-backends).
//! - `full`: all features except `tls-native`.
//!
//! Features whose names start with `__` are internal. Like hidden items and the concrete type of an error's `source`,
//! they can change in any release.
//!
//! # Third-party types in the public API
//!
//! Your application must use the same major version of these crates.
//!
//! | crate | where it appears | feature |
//! |---|---|---|
//! | `http` 1 | requests, responses, their `Parts`, and URIs | |
//! | `http-body` 1 | the `Body` of requests and responses | |
//! | `http-body-util` 0.1 | `Empty`, the request body of `WarmUp::run` | |
//! | `bytes` 1 | the data of bodies, `Codec`, and the payload of records | |
//! | `tower-service` 0.3, `tower-layer` 0.3 | `Service` and `Layer`, as `tower` 0.4 and 0.5 export them | |
//! | `tokio` 1 | the runtime, and the `Instant` of `MutexGuard::valid_until` | |
//! | `serde` 1 | the bounds of `Group::new`, `codec::Json` and `codec::Postcard` | `json`, except for `Postcard` |
//! | `axum` 0.8 | `Option<Outcome>` as an extractor, and the extensions that `Router::nest` sets | `axum` |
//! | `redis` 1 | the `Client` that `RedisBuilder::connect_with` and `connect_lazy_with` take | `redis` |
//! | `metrics` 0.25 or 0.24, `tracing` 0.1 | no types, but your recorder or subscriber must use the same version | `metrics`, `metrics-0_24`, `tracing` |

#![cfg_attr(docsrs, feature(doc_cfg), doc(auto_cfg(hide(docsrs))))]
#![cfg_attr(
    not(feature = "full"),
    allow(rustdoc::broken_intra_doc_links, reason = "the documentation links to items of optional features")
)]
#![forbid(unsafe_code)]
#![warn(missing_docs, missing_debug_implementations, unreachable_pub)]
#![warn(clippy::disallowed_methods, clippy::unwrap_used)]

#[cfg(feature = "admin")]
pub mod admin;
pub mod backend;
mod bounded;
pub mod codec;
pub mod docs;
mod engine;
pub mod group;
mod key;
pub mod middleware;
mod monitor;
pub mod mutex;
#[cfg(not(any(docsrs, feature = "contract")))]
#[allow(unreachable_pub, reason = "the tests of backends reach it with the feature `contract`")]
mod protocol;
#[cfg(all(not(docsrs), feature = "contract"))]
#[doc(hidden)]
#[allow(unreachable_pub, reason = "its models are private")]
pub mod protocol;
// Under the `cfg` above, docs.rs would claim that the types of this module need the feature `contract`.
#[cfg(docsrs)]
#[doc(hidden)]
#[allow(unreachable_pub, reason = "some of its modules are private")]
pub mod protocol;
mod semantics;
pub mod settings;
mod sync;

#[cfg(feature = "idempotency")]
pub use self::middleware::idempotency::{self, IdempotencyLayer};
pub use self::{
    group::{ExecutionLimit, Group, Mode, RecentWrite},
    key::{Digest, Key, KeyBuilder},
    middleware::{
        BodyKey, BypassReason, CacheTags, GrpcSingleflightLayer, Handle, HttpCaching, Identity, Invalidation, Limits,
        NotCached, Outcome, Overload, PurgeTags, RequestKey, Rule, Share, SingleflightLayer, TagHeader, WarmUp,
    },
    mutex::{LockError, Mutex, MutexGuard},
};
