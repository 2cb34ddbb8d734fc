//! Tower middleware that runs identical requests once, across all replicas of a service.
//!
//! While one replica calls the handler, the others wait, and receive its response through Redis. With a TTL, later requests
//! receive it too.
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
//! | type | use |
//! |---|---|
//! | [`SingleflightLayer`] | requests to an HTTP service or client; [`middleware`] explains what is shared |
//! | [`GrpcSingleflightLayer`] | calls of gRPC methods that only read |
//! | [`Group`] | any other work that has a key and a result, such as a query or a nightly job |
//! | [`Mutex`] | critical sections: work that must not run at the same time as other work |
//!
//! All of them need a [`backend`]: [`Redis`](backend::Redis) for several replicas, [`Memory`](backend::Memory) for one
//! process and for tests. [Shadow mode](docs::rollout) shows what a layer or group would share before it does, and [`settings`] reads
//! their configuration from a file.
//!
//! # Terms
//!
//! - A **flight** is one shared execution for a key. Its **leader** runs the work, and the **followers** wait for the result.
//! - A leader holds a **lease** and renews it. If the leader dies, a follower takes over within a second.
//! - A **hit** is a cached response, and a **stale** one is past its TTL.
//! - A request that **bypasses** is sent to the inner service, and shares nothing.
//!
//! # Guarantees
//!
//! - One execution per key at a time, unless Redis loses data or a process is paused for longer than its lease.
//! - A caller that is dropped, fails or panics does not affect the others.
//! - Without Redis, work still runs, and is coalesced within each process. Two settings [protect the database](docs::database) then, and
//!   during a cold start.
//!
//! The [guides](docs) explain each task, and [failure modes](docs::failure_modes) the effect of each failure.
//!
//! # Features
//!
//! - `redis` (default): [`backend::Redis`].
//! - `json` (default): [`Group::new`] with values that implement `serde::Serialize`, and [`BodyKey::json`].
//! - `axum` (default): support for `Router::nest` of axum 0.8, and `Option<Outcome>` as an extractor.
//! - `tracing` (default): reports in the log why work is not saved, and adds spans for requests that lead or wait.
//! - `graphql`: [`BodyKey::graphql`].
//! - `tls-rustls` or `tls-native`: encrypted connections to Redis. `tls-rustls-no-provider` is for applications that use `aws-lc-rs`.
//! - `metrics`: counts requests, executions and failures with the facade [`metrics`](https://docs.rs/metrics).
//! - `metrics-0_24`: the same for exporters that [use version 0.24](docs::operations#which-metrics-feature) of it, such as axum-prometheus.
//! - `admin`: a [live page](admin) about all replicas.
//! - `contract`: [tests](backend::contract) for your own backend.
//! - `full`: all features but `tls-native`.

#![cfg_attr(docsrs, feature(doc_cfg))]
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
pub mod codec;
pub mod docs;
pub mod group;
mod key;
pub mod middleware;
mod monitor;
pub mod mutex;
#[cfg(not(feature = "contract"))]
#[allow(unreachable_pub, reason = "the tests of backends reach it with the feature `contract`")]
mod protocol;
#[cfg(feature = "contract")]
#[doc(hidden)]
#[allow(unreachable_pub, reason = "its models are private")]
pub mod protocol;
mod semantics;
pub mod settings;

#[cfg(feature = "idempotency")]
pub use self::middleware::idempotency::{self, IdempotencyLayer};
pub use self::{
    group::{ExecutionLimit, Group, Mode},
    key::{Digest, Key, KeyBuilder},
    middleware::{
        BodyKey, BypassReason, GrpcSingleflightLayer, Handle, HttpCaching, Identity, Invalidation, Limits, NotCached,
        Outcome, Overload, RequestKey, Share, SingleflightLayer, TagHeader, WarmUp,
    },
    mutex::{LockError, Mutex, MutexGuard},
};
