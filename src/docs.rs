//! Guides by task.
//!
//! | To | Read |
//! |---|---|
//! | find out which tool fits your service | [`choosing`] |
//! | go from one line to a production service | [`production`] |
//! | add the layer to a service and see it work | [`getting_started`] |
//! | choose which requests share a response: queries, languages, users, `POST` | [`keys`] |
//! | cache responses and serve stale ones | [`caching`], [`http_rules`] |
//! | share large downloads, slow bodies and event streams | [`streams`] |
//! | invalidate cached responses after a write | [`invalidation`] |
//! | coalesce gRPC calls and outgoing requests | [`grpc_and_clients`] |
//! | coalesce database queries, batches and other work | [`group`] |
//! | take a distributed lock, or run a job once | [`locks`] |
//! | make a retried `POST` take effect once | [`idempotency`] |
//! | try the layer in shadow mode | [`rollout`] |
//! | test a service that uses the layer | [`testing`] |
//! | connect to Redis with TLS, Sentinel, Cluster or an ACL user | [`redis`] |
//! | use another backend than Redis | [`custom_backends`] |
//! | protect the database from a Redis outage and a cold start | [`database`] |
//! | set up metrics, logs and traces, and troubleshoot | [`observability`] |
//! | deploy, warm up and shut down | [`deployment`] |
//! | find a setting, and write a settings file | [`configuration`] |
//! | learn what is guaranteed, and what happens when something fails | [`guarantees`], [`security`] |
//! | see the benchmarks, and compare with other caches | [`performance`], [`comparison`] |
//! | upgrade this crate | [`stability`] |
//! | migrate from another package | [`coming_from`] |
//!
//! The protocols are described for contributors in `docs/internals` of the repository.

/// Turns a guide into a page of the documentation. Its snippets are compiled only with all features.
///
/// `links.md` defines the links of all guides for rustdoc. The first definition of a Markdown link wins, so each guide can define the
/// same names as relative paths for readers of the repository. Rustdoc copies no images, so `images.md` has them as data URLs.
///
/// Only rustdoc reads the guides, so that an edit of one does not rebuild the crate and all its tests.
macro_rules! guide {
    ($name:ident, $file:literal) => {
        #[cfg_attr(all(doc, any(not(doctest), feature = "full")), doc = include_str!("docs/links.md"))]
        #[cfg_attr(all(doc, not(doctest)), doc = include_str!("docs/images.md"))]
        #[cfg_attr(all(doc, any(not(doctest), feature = "full")), doc = include_str!($file))]
        #[cfg_attr(not(doc), doc = $file)]
        pub mod $name {}
    };
}

guide!(choosing, "../docs/choosing.md");
guide!(production, "../docs/production.md");
guide!(getting_started, "../docs/getting-started.md");
guide!(keys, "../docs/keys.md");
guide!(caching, "../docs/caching.md");
guide!(http_rules, "../docs/http-rules.md");
guide!(streams, "../docs/streams.md");
guide!(invalidation, "../docs/invalidation.md");
guide!(grpc_and_clients, "../docs/grpc-and-clients.md");
guide!(group, "../docs/group.md");
guide!(locks, "../docs/locks.md");
guide!(idempotency, "../docs/idempotency.md");
guide!(rollout, "../docs/rollout.md");
guide!(testing, "../docs/testing.md");
guide!(custom_backends, "../docs/custom-backends.md");
guide!(redis, "../docs/redis.md");
guide!(database, "../docs/database.md");
guide!(observability, "../docs/observability.md");
guide!(deployment, "../docs/deployment.md");
guide!(security, "../docs/security.md");
guide!(guarantees, "../docs/guarantees.md");
guide!(configuration, "../docs/configuration.md");
guide!(performance, "../docs/performance.md");
guide!(comparison, "../docs/comparison.md");
guide!(stability, "../docs/stability.md");
guide!(coming_from, "../docs/coming-from.md");

#[cfg(all(doctest, feature = "redis"))]
#[doc = include_str!("../README.md")]
mod readme {}
