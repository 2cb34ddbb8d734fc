//! Settings for responses whose headers decide how they are cached.

use std::time::Duration;

use http::HeaderName;

use crate::{middleware::strings::Strings, semantics::headers::header_name};

/// Caching by the response's headers, as in RFC 9111.
///
/// `Cache-Control`, `Expires` and `Age` then decide how long a response is cached. For reverse proxies and clients, whose
/// responses come from other services.
/// Set it with [`SingleflightLayer::http_caching`](super::super::SingleflightLayer::http_caching).
///
/// A response is shared, also with waiting requests, only if it declares a lifetime (`max-age`, `s-maxage` or `Expires`) or
/// `public`, or has `Last-Modified`. Others may be for one client. An `ETag` shows nothing, because frameworks add it to every
/// response. With a [TTL](super::super::SingleflightLayer::ttl), the layer caches them for that time. With
/// [`Share::WaitingOnly`](super::super::Share::WaitingOnly), it shares them and caches nothing.
#[derive(Clone, Debug)]
#[must_use]
pub struct HttpCaching {
    pub(crate) max_ttl: Duration,
    pub(crate) max_stale: Duration,
    pub(crate) revalidation_window: Duration,
    pub(crate) targeted_headers: Vec<HeaderName>,
    pub(crate) request_directives: bool,
    pub(crate) heuristic_ttl: Duration,
    pub(crate) caches_errors: bool,
    pub(crate) normalizes: bool,
    pub(crate) caches_post: bool,
    pub(crate) caches_ranges: bool,
    pub(crate) stores_no_cache: bool,
}

/// No response is served stale for longer than this.
pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);

impl Default for HttpCaching {
    fn default() -> Self {
        Self {
            max_ttl: DAY,
            max_stale: DAY,
            revalidation_window: Duration::from_secs(3600),
            targeted_headers: Vec::new(),
            request_directives: false,
            heuristic_ttl: Duration::ZERO,
            caches_errors: false,
            normalizes: false,
            caches_post: false,
            caches_ranges: false,
            stores_no_cache: false,
        }
    }
}

impl HttpCaching {
    /// Returns the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the lifetime that a response declares. Default: one day.
    pub fn max_ttl(self, max_ttl: Duration) -> Self {
        Self { max_ttl, ..self }
    }

    /// Limits how long a response is served stale. Default: one day.
    pub fn max_stale(self, max_stale: Duration) -> Self {
        Self { max_stale, ..self }
    }

    /// Limits how long an expired response with `ETag` or `Last-Modified` is kept for revalidation. It is kept as long as it was
    /// fresh, and for 10 s at least. Default: one hour.
    ///
    /// The next leader asks the inner service with `If-None-Match` or `If-Modified-Since`, and a 304 renews the cached response.
    pub fn revalidation_window(self, revalidation_window: Duration) -> Self {
        Self { revalidation_window, ..self }
    }

    /// Sets headers that replace `Cache-Control`, such as `CDN-Cache-Control` (RFC 9213), the most specific one first.
    /// Default: none.
    ///
    /// # Panics
    ///
    /// If a name is not a valid header name.
    pub fn targeted_headers(self, names: impl Strings) -> Self {
        let names = names.into_iter().map(|name| header_name("HttpCaching::targeted_headers", name.as_ref()));
        Self { targeted_headers: names.collect(), ..self }
    }

    /// Caches a response without a declared lifetime for a tenth of the time since its `Last-Modified`, up to `max`. Default: zero.
    ///
    /// Only for services whose pages may be old: a page that has not changed for a month is then cached for three days.
    pub fn heuristic_ttl(self, max: Duration) -> Self {
        Self { heuristic_ttl: max, ..self }
    }

    /// Caches errors that declare a lifetime, such as a 503 with `max-age`. Default: off.
    ///
    /// Only for services that declare no lifetime for errors which a client can cause: all clients would receive them.
    pub fn cache_errors(self, cache_errors: bool) -> Self {
        Self { caches_errors: cache_errors, ..self }
    }

    /// Stores responses with `no-cache` or `max-age=0` that have a validator, and revalidates them for each request. Default: off.
    ///
    /// Each request reaches the inner service, and a 304 saves the body. It may first wait for a request that is in flight. The response is
    /// kept for the [revalidation window](Self::revalidation_window).
    ///
    /// Only for services that send `private` with pages for one user: such pages can have equal validators.
    pub fn store_no_cache(self, store_no_cache: bool) -> Self {
        Self { stores_no_cache: store_no_cache, ..self }
    }

    /// Caches the responses to `Range` requests, so that large files are cached part by part. Default: off.
    ///
    /// Each part can be as long as [`Limits::max_body`](super::super::Limits::max_body). Parts serve smaller ranges, and parts with the same
    /// strong validator are combined. If a short range is missing, the layer requests only that range.
    ///
    /// Only for services that follow `If-Range`, and send all bytes of a requested range. Otherwise a client can receive a 502.
    pub fn cache_ranges(self, cache_ranges: bool) -> Self {
        Self { caches_ranges: cache_ranges, ..self }
    }

    /// Caches a 200 to a `POST` for later `GET` requests, if it declares a lifetime and has its own URI in `Content-Location`. Default: off.
    ///
    /// Its client receives the response when the body is complete. A `POST` that [identifies a user](super::super::Identity) is treated
    /// like such a `GET`. It needs [`Invalidation`](super::super::Invalidation), which is on by default.
    ///
    /// Only for services that then send the same page as for a `GET`. The response is also cached if another change or an invalidation
    /// happened while the `POST` ran.
    pub fn cache_post(self, cache_post: bool) -> Self {
        Self { caches_post: cache_post, ..self }
    }

    /// Changes request headers into their usual form, so that requests which mean the same receive the same response. Default: off.
    ///
    /// The lines of a header are joined, and white space is the same everywhere. `Accept-Language` and `Accept-Encoding` are sorted by
    /// quality, and then by name. A response with `Content-Language` serves all clients that prefer this language.
    ///
    /// Only for services that read lists as in RFC 9110, and choose a language by its quality: `en,de` arrives as `de, en`. Requests that
    /// bypass, and headers that identify a user, stay as they are.
    pub fn normalize_headers(self, normalize_headers: bool) -> Self {
        Self { normalizes: normalize_headers, ..self }
    }

    /// Follows `Cache-Control` of requests, so that clients can force executions. Default: off.
    pub fn request_directives(self, request_directives: bool) -> Self {
        Self { request_directives, ..self }
    }
}
