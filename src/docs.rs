//! The manual, in reading order.
//!
//! | To | Read |
//! |---|---|
//! | add the layer to a service, and find out which tool fits | [`getting_started`] |
//! | configure, deploy and shut down a site with logins | [`production`] |
//! | learn the terms, and what happens when something fails | [`how_it_works`] |
//! | choose which requests share a response | [`keys`] |
//! | cache responses, and serve stale ones | [`caching`] |
//! | invalidate cached responses after a write | [`invalidation`] |
//! | order middleware and timeouts | [`layers`] |
//! | coalesce database queries and other work | [`group`] |
//! | take a lock, run a job once, or make a retried `POST` take effect once | [`locks`] |
//! | coalesce gRPC calls and outgoing requests | [`grpc_and_clients`] |
//! | set up and run Redis | [`redis`] |
//! | protect the database from a cold start and from overload | [`database`] |
//! | set up metrics and alerts, and troubleshoot | [`observability`] |
//! | test a service that uses the layer | [`testing`] |
//! | learn what is guaranteed, and which attacks remain | [`guarantees`] |
//! | compare with other packages, or migrate from one | [`comparison`] |
//!
//! Each builder method states its default. These topics are documented with their API:
//!
//! - [settings files](crate::settings)
//! - [large and streamed responses](crate::middleware#large-and-streamed-responses)
//! - [shadow mode](crate::middleware#shadow-mode)
//! - [HTTP's rules for shared caches](crate::HttpCaching)
//! - [warming up the cache](crate::WarmUp)
//! - [custom backends](crate::backend#custom-backends)
//!
//! In the repository, `benches/README.md` lists the measurements, and `docs/internals` describes the protocols for contributors.

/// Turns a guide into a page of the documentation. Its snippets are compiled only with all features.
///
/// `links.md` defines the links of all guides for rustdoc. The first definition of a Markdown link wins, so each guide can define the
/// same names as relative paths for readers of the repository.
///
/// Only rustdoc reads the guides, so that an edit of one does not rebuild the crate and all its tests.
macro_rules! guide {
    ($name:ident, $file:literal) => {
        #[cfg_attr(all(doc, any(not(doctest), feature = "full")), doc = include_str!("docs/links.md"))]
        #[cfg_attr(all(doc, any(not(doctest), feature = "full")), doc = include_str!($file))]
        #[cfg_attr(not(doc), doc = $file)]
        pub mod $name {}
    };
}

guide!(getting_started, "../docs/getting-started.md");
guide!(production, "../docs/production.md");
guide!(how_it_works, "../docs/how-it-works.md");
guide!(keys, "../docs/keys.md");
guide!(caching, "../docs/caching.md");
guide!(invalidation, "../docs/invalidation.md");
guide!(layers, "../docs/layers.md");
guide!(group, "../docs/group.md");
guide!(locks, "../docs/locks.md");
guide!(grpc_and_clients, "../docs/grpc-and-clients.md");
guide!(redis, "../docs/redis.md");
guide!(database, "../docs/database.md");
guide!(observability, "../docs/observability.md");
guide!(testing, "../docs/testing.md");
guide!(guarantees, "../docs/guarantees.md");
guide!(comparison, "../docs/comparison.md");

#[cfg(all(doctest, feature = "redis"))]
#[doc = include_str!("../README.md")]
mod readme {}
