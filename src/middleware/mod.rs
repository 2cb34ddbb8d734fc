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
//! - requests that identify a user, for example with `Authorization` or `Cookie` (see [`Identity`]), unless the layer is
//!   [public](SingleflightLayer::public);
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
//! guide](crate::docs::caching#responses-that-are-not-cached) lists the responses that are not shared.
//!
//! A header is stripped if its name has `request`, `req`, `correlation`, `transaction`, `trace` or `span` before `id`,
//! or contains `ratelimit` or `rate-limit`. So are the headers of common CDNs and tracers, such as `CF-Ray`,
//! `traceparent` and `Server-Timing`.
//!
//! A response with a per-client token is never shared. The known ones include `X-CSRF-Token`, `X-XSRF-Token`,
//! `X-CSRFToken`, `X-Session-Id`, `Cart-Token`, `sw-context-token` and `woocommerce-session`. A cookie or such a token
//! in the trailers is not copied. Pagination tokens, such as `X-Next-Page-Token`, are shared.
//!
//! ## Lifetimes for downstream caches
//!
//! A soft-purged or provisional response may be outdated, so the layer lowers the lifetimes that it declares to its
//! remaining TTL, but to no less than one second. That covers `max-age`, `s-maxage`, `Expires`, `X-Accel-Expires` and
//! CDN-specific headers. `stale-while-revalidate` is lowered to one second, and `stale-if-error` and validators stay.
//! Other responses keep their headers, so a CDN may cache a 404 that a lagging standby caused.
//!
//! The layer never changes whether the next cache may store a response, because nginx goes on serving its older entry
//! if it cannot store the new one. It therefore adds no lifetime, and adjusts `Age`, `Date` and a past `Expires` so
//! that the response remains storable. Where a response declares nothing, [the next cache's default
//! applies](crate::docs::invalidation#caches-in-front-of-the-layer), such as the `ttl` of a gateway that runs this
//! crate, or Varnish's grace of 10 s unless you send `stale-while-revalidate`.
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
//! # Large and streamed responses
//!
//! Exports, server-sent events and LLM token streams also run once across the fleet. The followers receive the body
//! while it is produced, each at its own pace, and a request that [joins late](Limits::join_window) receives it from
//! the beginning.
//!
//! ```
//! use axum::Router;
//! use tower_singleflight::{BodyKey, SingleflightLayer};
//!
//! /// `feeds` answer a `GET` with an event stream. `completions` answer a `POST` with one, and must not write.
//! pub fn shared(layer: SingleflightLayer, downloads: Router, feeds: Router, completions: Router) -> Router {
//!     let streams = layer.clone().share_streams(true);
//!     let by_prompt = streams.clone().body_key(BodyKey::digest());
//!
//!     let downloads = downloads.layer(layer); // large bodies need no setting
//!     downloads.merge(feeds.layer(streams)).merge(completions.layer(by_prompt))
//! }
//! ```
//!
//! A body is cached only if it fits in [`Limits::max_body`] and completes within [`Limits::body_timeout`]. The fastest
//! client sets the handler's pace. While requests can still join, each replica buffers the whole body, in
//! [memory](Limits::max_buffered) and then [on disk](Limits::max_spooled). Afterwards, it keeps only what its slowest
//! client has yet to read.
//!
//! Each waiting replica receives its own copy through Redis, so sending 50 MB to 30 replicas takes 12 s at 1 Gbit/s. If
//! running the handler is cheaper, give the route a layer with the `Memory` backend. Redis also persists and replicates
//! every copy, so use a Redis without persistence or replication for large downloads.
//!
//! Error responses, and bodies that [`failure_if`](SingleflightLayer::failure_if) or `BodyKey::graphql` inspects, are
//! shared only when complete and within `max_body`. A range request for an uncached body is not coalesced.
//!
//! ## Faults in the middle of a body
//!
//! A client receives either a complete body or an error. It never receives a truncated body that looks complete, or a
//! mix of two bodies.
//!
//! If a stream breaks, its followers share one new execution. Their responses *resume* where they stopped if the new
//! response has the same status and begins with the bytes already sent. Its content type, encoding, length, range,
//! digests, `ETag` and `Last-Modified` must match too. A response resumes at most twice. An event stream resumes only
//! if the new execution repeats the earlier events within 10 s.
//!
//! | Fault | A deterministic body | A body that differs on each run |
//! |---|---|---|
//! | Redis loses data, is full, or is down for up to 5 s | continues, delayed by any downtime plus about 1 s | also continues |
//! | Redis is down for longer | resumes after 5 s, with one execution per replica | fails on the other replicas |
//! | The leader's replica dies, freezes or exits after `Redis::drain` | resumes | fails |
//! | The handler's body returns an error | resumes for followers | fails |
//! | The handler's body stalls | resumes for followers | waits for the handler |
//! | A slow client blocks the others, or Redis carries under 1 MB/s | resumes for followers after about 2 s | continues slowly |
//!
//! When a body other than an event stream stalls or is slow, its followers start one more execution. They keep reading
//! the first body until the second overtakes it, so no request fails if the handler only pauses.
//!
//! A new execution must catch up from the first byte. To avoid that delay, send a strong `ETag` and
//! `Accept-Ranges: bytes`. Each follower that has received 1 MiB then sends the handler its own `Range` request for the
//! rest, unless the body stalled within its first 5 s. For long downloads with a `Content-Length`, the layer holds back
//! 1 KiB, and trickles it to clients during the delay so that they do not time out.
//!
//! # Shadow mode
//!
//! [Shadow mode](crate::Mode::Shadow) is a dry run on production traffic, which tells you whether a route is safe to
//! share and how much work that would save.
//!
//! ```
//! use tokio::sync::watch;
//! use tower_singleflight::{Mode, SingleflightLayer};
//!
//! /// `flag` follows a feature flag that all replicas watch. Start with `Mode::Shadow`; `Mode::Off` is the kill switch.
//! /// The flag switches the returned layer and its clones, so make all clones and handles from that.
//! pub fn roll_out(layer: SingleflightLayer, mut flag: watch::Receiver<Mode>) -> SingleflightLayer {
//!     let layer = layer.mode(*flag.borrow_and_update());
//!     let handle = layer.handle(); // after `mode`, which gives the layer its own switch
//!     tokio::spawn(async move {
//!         while flag.changed().await.is_ok() {
//!             handle.set_mode(*flag.borrow_and_update());
//!         }
//!     });
//!     layer
//! }
//! ```
//!
//! 1. Deploy in `Mode::Shadow` on every replica, with the TTL, key, identity and rules that you plan to use. Shadow
//!    mode cannot see the traffic of replicas in another mode.
//! 2. Let real traffic run, including signed-in users, new visitors, writes and background jobs. Read the findings on
//!    the live page of the `admin` module, in the [metrics](crate::docs::observability#metrics) or in the log. Each
//!    active route logs a summary once a minute; if you see none, add `tower_singleflight=info` to `RUST_LOG`.
//! 3. Fix the mismatches, and then improve the offload ratio. Check for new mismatches whenever you let more requests
//!    share a response.
//! 4. Switch on route by route, with a clone of the layer and a flag for each. Enable
//!    [`verify`](SingleflightLayer::verify) too, because shadow mode has checked only the pages that were read.
//!
//! To roll back, [set the mode](Handle::set_mode) to `Off` in every process. A clone that was given its own `mode`, as
//! in step 4, has its own switch, so turn off each such clone too. If wrong responses were cached, also call
//! [`Handle::purge_all`], or they will be served again when you switch back on. Do not remove the layer while any
//! replica is in the mode `On`, because a replica without the layer invalidates nothing.
//!
//! ## Mismatches
//!
//! A mismatch means that a request's own response differed from the shared response that it would have received, apart
//! from headers with dates, lifetimes, timings and request ids. The log names the headers that differed, but never
//! their values.
//!
//! - `concurrent`: handlers that ran at the same time returned different responses. Usually the handler reads something
//!   that [the layer cannot see](crate::docs::keys#what-the-layer-cannot-see). A timestamp needs no remedy if either
//!   response is acceptable.
//! - `over_time`: a response differs from an earlier response that would still have been cached. Usually the data
//!   changed without an invalidation, so complete your rules or shorten the TTL. On a quiet route requests rarely
//!   overlap, so a personal response can also show up here. To rule that out, send concurrent requests as different
//!   users.
//!
//! Zero mismatches mean little until many responses have been compared, so check
//! `singleflight_shadow_comparisons_total` too. A 304, a 206 or a partly read body is never compared. Nor does a
//! difference count if an invalidation arrives during the request or just after it, unless most responses of the route
//! differ.
//!
//! **Shadow mode cannot see a permission check that every client passes.** The [leak
//! test](crate::docs::testing) finds such a check if you list a visitor who is refused. For the same
//! reason, no comparison tells you that the rule for a logout, or for any other write that revokes access, must list
//! every route that is cached per user.
//!
//! ## Checking rules and lag
//!
//! The column "Changed after" of the live page lists the HTTP writes that preceded a route's `over_time` mismatches, on
//! any replica in shadow mode with the same layer name. A frequent write also precedes changes that it has not caused,
//! so take the targets of a rule from the write's handler, and use the counts to check them. Rare writes need no rule.
//!
//! A write without a rule invalidates all pages, and so can hide pages that contain a clock, are personal, or are
//! changed by a job. With narrower rules, such pages stay wrong until their TTL ends, and show up as mismatches.
//!
//! If a page is unchanged right after its invalidation but changes within 10 s, the log suggests
//! [`settle`](SingleflightLayer::settle). The usual causes are a lagging standby, a commit after the response, or a
//! second cache, while a job can cause a false alarm. The lag is detected only if the page is read at least every 10 s,
//! and no other write occurs within a second of the change.
//!
//! ## The predicted offload ratio
//!
//! This query predicts the fraction of requests that would not reach your handler:
//!
//! ```text
//! 1 - sum by (route) (rate(singleflight_shadow_executions_total[5m])) / sum by (route) (rate(singleflight_shadow_requests_total[5m]))
//! ```
//!
//! The `reason` label says why each remaining execution would run. For `no_ttl`, `miss` and `refresh`, set or lengthen
//! the `ttl`. The other values name a [`BypassReason`], a [response that is not
//! cached](crate::docs::caching#responses-that-are-not-cached), an error (`failed`, which includes 404s), or a client
//! that disconnected (`cancelled`).
//!
//! The prediction assumes unchanged handler latency. It ignores `stale_if_error`, cached ranges, the outage cache and
//! `max_executions`, and underestimates the savings on event streams whose clients disconnect early.
//!
//! ## What shadow mode records
//!
//! Routes are reported by axum's pattern or the gRPC method. Otherwise a route is the first three path segments, with
//! `{id}` for any that is not a lowercase word, so a lowercase user name or token can end up in logs and metrics.
//! Beyond 100 such routes, the rest count as `other`.
//!
//! A response's fingerprint holds its hash, and the names of the request's headers and cookies with 16-bit hashes of
//! their values. The comparison ignores the `ETag` and checksum headers of a JSON body whose member order it ignores.
//!
//! A write adds two background round trips, which record its route for a day. Replicas read these records when a
//! response changes, at most ten times a second, and exchange their recent writes every 2 s. A layer sees writes to
//! routes that are already on only if one of its clones has observed a request within five minutes. It observes at most
//! 16 384 requests concurrently.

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
