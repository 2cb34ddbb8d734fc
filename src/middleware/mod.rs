//! Tower middleware that coalesces identical HTTP and gRPC requests, on one replica and across replicas.
//!
//! ```
//! use std::time::Duration;
//! use tower_singleflight::{GrpcSingleflightLayer, SingleflightLayer, backend::Memory};
//!
//! let http = SingleflightLayer::new(Memory::new(), "catalog").ttl(Duration::from_secs(5));
//! let grpc = GrpcSingleflightLayer::new(Memory::new(), "greeter").methods(["/hello.Greeter/SayHello"]);
//! ```
//!
//! # Requests
//!
//! `GET` and `HEAD` requests with equal [keys](RequestKey) share a response. These requests bypass the layer:
//!
//! - requests that identify a user, for example with `Authorization` or `Cookie` (see [`Identity`]);
//! - requests with an extension that the layer [does not know](SingleflightLayer::ignore_extensions), such as a session;
//! - [health checks and scrapes](crate::docs::keys#health-checks), which each replica answers itself;
//! - requests with a body, unless a [`BodyKey`] is set;
//! - requests with `Cache-Control: no-store`, `Expect`, `If-Match` or `If-Unmodified-Since`;
//! - protocol upgrades, and requests for an event stream unless the layer [shares streams](SingleflightLayer::share_streams).
//!
//! A successful `POST`, `PUT`, `PATCH` or `DELETE` invalidates all cached responses of the layer (see [`Invalidation`]). To keep
//! more hits, name the pages that it changes with [rules between routes](Invalidation::route), or with [`CacheTags`].
//!
//! The layer removes conditional and `Range` headers from the leader's request, because other clients need the full response. It
//! then answers such requests itself, with 304 or 206.
//!
//! # Responses
//!
//! By default, successful responses are shared, and they are also cached if there is a [TTL](SingleflightLayer::ttl). A response
//! with `Vary` is shared among requests that have the same values for the headers it lists. Headers that belong to a single
//! request or connection, such as request IDs, trace contexts and rate limits, are stripped from shared responses. The [caching
//! guide](crate::docs::caching) lists the responses that are not shared.
//!
//! A header is stripped if its name has `request`, `req`, `correlation`, `transaction`, `trace` or `span` before `id`,
//! or contains `ratelimit` or `rate-limit`. So are the headers of common CDNs and tracers, such as `CF-Ray`,
//! `traceparent` and `Server-Timing`.
//!
//! # Clones of a layer
//!
//! Layers with the same name and backend handle [share their keys and rules](crate::docs::caching#settings-per-route).
//! If their settings differ:
//!
//! - A write invalidates the responses of all clones if it passes one that invalidates everything, as a clone does by default.
//!   Only a rule on that same clone exempts the write.
//! - `expiring()` applies to the writes that pass its clone, whichever clone has cached the responses.
//! - A write uses the longest `settle` window of the clones that derive the same key for its URI.
//! - A request that `body_key` classifies as a read invalidates nothing in outer layers either.
//!
//! A write calls the `key` closures of all clones, so thousands of different closures slow writes down. A panic in such
//! a call is caught and logged. A build with `panic = "abort"` cannot catch it, and so calls only the closures of the
//! layers that the write passes. In such a build, put each clone on the write handlers of its route too.
//!
//! # Guides
//!
//! See [getting started](crate::docs::getting_started), [rollout](crate::docs::rollout), [keys and identity](crate::docs::keys),
//! [caching](crate::docs::caching), [HTTP rules](crate::docs::http_rules), [large and streamed responses](crate::docs::streams),
//! [invalidation](crate::docs::invalidation), [gRPC and clients](crate::docs::grpc_and_clients),
//! [configuration](crate::docs::configuration) and [guarantees](crate::docs::guarantees).

mod body;
#[expect(clippy::disallowed_methods, reason = "ages count from now, and dates need the wall clock")]
mod coalesce;
mod config;
mod context;
#[expect(clippy::disallowed_methods, reason = "relates the times of reads and writes")]
mod diagnostics;
mod extensions;
#[cfg(feature = "idempotency")]
pub mod idempotency;
mod inner;
#[expect(clippy::disallowed_methods, reason = "relates the ages of writes to a request")]
mod journal;
mod layer;
mod limits;
mod outcome;
mod request;
mod response;
mod route;
mod sampler;
#[expect(clippy::disallowed_methods, reason = "the timeout of a gRPC call counts from its arrival")]
mod service;
mod stream;
mod strings;
#[expect(clippy::disallowed_methods, reason = "measures for how long the store does not answer")]
mod warm_up;
#[expect(clippy::disallowed_methods, reason = "the response to a `POST` can have an age")]
mod writes;

#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;

pub use self::{
    body::{request_body::RequestBody, response_body::ResponseBody},
    config::{
        invalidation::Invalidation,
        rule::{InvalidRule, Rule},
        scope::InnerCall,
        tag_extensions::{CacheTags, PurgeTags},
        tags::TagHeader,
    },
    layer::{grpc::GrpcSingleflightLayer, handle::Handle, http::SingleflightLayer},
    limits::{Limits, Overload},
    outcome::{BypassReason, Outcome},
    request::{body_key::BodyKey, identity::Identity, key::RequestKey},
    response::{caching::Share, http_caching::HttpCaching},
    service::{Grpc, Http, HttpWithBody, Singleflight, future::ResponseFuture},
    strings::Strings,
    warm_up::{NotCached, WarmUp},
};
#[cfg(feature = "admin")]
pub(crate) use self::{
    config::rule_pattern::is_one_path,
    layer::inspect::PageAddress,
    request::{query::decoded, target::host_of},
};
pub(crate) use self::{
    config::verify::VerifiedShare,
    extensions::is_type_name,
    layer::grpc::{is_method_pattern, is_shareable_code},
    request::{identity::cookies::is_name as is_cookie_name, pattern::is_valid as is_path_pattern},
};
