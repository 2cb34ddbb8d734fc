//! Guides by task.
//!
//! | to | read |
//! |---|---|
//! | add the layer to a service, and see it work | [`getting_started`] |
//! | share more or fewer requests: queries, languages, users, `POST` | [`keys`] |
//! | cache responses, and serve stale ones | [`caching`] |
//! | share large downloads, slow bodies and event streams | [`streams`] |
//! | remove cached responses after a change | [`invalidation`] |
//! | use gRPC, and clients of other services | [`grpc_and_clients`] |
//! | share database queries, batches and other work | [`group`] |
//! | run something once, or by one process at a time | [`locks`] |
//! | prove that a route is safe before it shares, and read settings from a file | [`rollout`] |
//! | test a service with the layer | [`testing`] |
//! | connect to Redis with TLS, Sentinel or a cluster, and limit its users | [`redis`] |
//! | protect the database from a Redis outage and a cold start | [`database`] |
//! | watch the service, deploy and stop it | [`operations`] |
//! | judge the risks | [`security`], [`failure_modes`] |
//! | judge the costs | [`performance`] |
//! | upgrade this crate | [`stability`] |
//! | replace another package | [`coming_from`] |
//!
//! Contributors find the protocols in `docs/internals` of the repository.

/// Makes a page of a guide. Its code needs all features.
///
/// `links.md` defines the links of all guides. In Markdown the first definition counts, so the guides can define the same links for
/// readers of the repository.
macro_rules! guide {
    ($name:ident, $file:literal) => {
        #[cfg_attr(any(not(doctest), feature = "full"), doc = include_str!("docs/links.md"))]
        #[cfg_attr(any(not(doctest), feature = "full"), doc = include_str!($file))]
        pub mod $name {}
    };
}

guide!(getting_started, "../docs/getting-started.md");
guide!(keys, "../docs/keys.md");
guide!(caching, "../docs/caching.md");
guide!(streams, "../docs/streams.md");
guide!(invalidation, "../docs/invalidation.md");
guide!(grpc_and_clients, "../docs/grpc-and-clients.md");
guide!(group, "../docs/group.md");
guide!(locks, "../docs/locks.md");
guide!(idempotency, "../docs/idempotency.md");
guide!(rollout, "../docs/rollout.md");
guide!(testing, "../docs/testing.md");
guide!(redis, "../docs/redis.md");
guide!(database, "../docs/database.md");
guide!(operations, "../docs/operations.md");
guide!(security, "../docs/security.md");
guide!(failure_modes, "../docs/failure-modes.md");
guide!(performance, "../docs/performance.md");
guide!(stability, "../docs/stability.md");
guide!(coming_from, "../docs/coming-from.md");

#[cfg(all(doctest, feature = "full"))]
#[doc = include_str!("../README.md")]
mod readme {}

#[cfg(all(doctest, feature = "full"))]
#[doc = include_str!("../docs/internals/locks.md")]
mod lock_protocol {}
