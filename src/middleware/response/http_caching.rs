//! Settings for responses whose headers decide how they are cached.

use std::time::Duration;

use http::HeaderName;

use crate::{middleware::strings::Strings, semantics::headers::header_name};

/// Standard HTTP caching, driven by the response's headers as in RFC 9111.
///
/// `Cache-Control`, `Expires` and `Age` decide how long a response is cached, and stale responses are revalidated with a
/// conditional request. This is meant for reverse proxies and clients, whose responses come from other services.
///
/// ```
/// # use tower_singleflight::{HttpCaching, SingleflightLayer, backend::Memory};
/// let layer = SingleflightLayer::new(Memory::new(), "gateway").http_caching(HttpCaching::new());
/// ```
///
/// A response is shared, even with waiting requests, only if it declares a lifetime (`max-age`, `s-maxage` or `Expires`), is
/// `public`, or has `Last-Modified`. Any other response may be meant for a single client, and an `ETag` proves nothing because
/// frameworks add one to every response. If you set a [TTL](super::super::SingleflightLayer::ttl), the layer caches these other
/// responses for that long. With [`Share::WaitingOnly`](super::super::Share::WaitingOnly), it shares them without caching them.
///
/// The duration of a request counts toward the age of its response. Waiting requests receive the response even if that
/// duration exceeds its `max-age`.
///
/// To cache as much as a CDN, enable the settings below and
/// [`Identity::rfc9111_authorization`](crate::Identity::rfc9111_authorization). They are off by default, because each is safe
/// only with a suitable origin. If you also ignore cookies, the origin must send `private` with every response that depends on
/// one.
///
/// # Rules
///
/// - `s-maxage` overrides `max-age`, which overrides `Expires`. An invalid `Expires` counts as expired.
/// - `Vary` selects among stored responses, and `Vary: *` never matches. A stored `GET` response also answers `HEAD`.
/// - Hop-by-hop headers are removed, and the body is never transformed. `Upgrade: h2c` is ignored.
/// - The layer answers a range request by slicing the stored response. If that response is compressed, or the unit is not
///   `bytes`, as in `Range: items=20-29`, the request goes to the origin.
/// - Informational responses such as 103 Early Hints are never stored, because a tower service can return only one response.
///
/// In the repository, `tests/live/reverse_proxy` spells out every rule with the section of its RFC.
///
/// # Revalidation
///
/// A 304 updates the cached headers, except those that describe the stored bytes, such as `Content-Encoding` and
/// `ETag`. The `ETag` of the 304 may lack the `W/` prefix (nginx) or the `-gzip` suffix (Apache) that compression has
/// added. If it differs in any other way, the layer retries once without validators.
///
/// The retry needs an empty request body, which the layer can construct for axum's `Body`, hyper's `Incoming`,
/// `Empty<Bytes>`, `Full<Bytes>`, `String`, and a `BoxBody` or `UnsyncBoxBody` with `BoxError` or `Infallible`. With
/// another type, the client receives the cached response, which is then evicted.
///
/// # Differences from the RFCs
///
/// Although the RFCs permit it, the layer does not:
///
/// - store a 401, 403, 407, or a response with `Set-Cookie` or a per-client token, because one wrong header would hand a session
///   to every client.
/// - store a body with a transfer coding other than `chunked`, which it cannot decode.
/// - store a truncated body, or forward a client's validators on a miss, because waiting requests need a complete response.
/// - combine partial responses without a strong validator, because the result could mix two versions.
/// - accept a timestamp whose weekday contradicts its date, because either could be wrong.
/// - update a stored response from a `HEAD`, because the next `GET` revalidates it anyway.
/// - revalidate for a request with `no-cache`. With `request_directives`, such a request bypasses the cache, so that one client
///   cannot replace everyone's response.
/// - answer requests for multiple ranges, which are rare and go to the origin.
/// - send the obsolete `Warning` header.
/// - reveal the cache key in `Cache-Status`, which would help with cache poisoning.
///
/// The layer honours two opt-outs. With `no-cache="set-cookie"`, a response is stored without its cookie, and `must-understand`
/// overrides `no-store` for known statuses.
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

    /// Caps the lifetime that a response may declare. Default: one day.
    ///
    /// To save memory in Redis, lower this cap, [`max_stale`](Self::max_stale) and
    /// [`revalidation_window`](Self::revalidation_window), which together limit how long a response is kept.
    pub fn max_ttl(self, max_ttl: Duration) -> Self {
        Self { max_ttl, ..self }
    }

    /// Limits how long a response is served stale. Default: one day.
    pub fn max_stale(self, max_stale: Duration) -> Self {
        Self { max_stale, ..self }
    }

    /// Limits how long an expired response with `ETag` or `Last-Modified` is kept for revalidation. Within this limit, it is kept
    /// for as long as it was fresh, and for at least 10 s. Default: one hour.
    ///
    /// The next leader sends a conditional request with `If-None-Match` or `If-Modified-Since`, and a 304 renews the cached
    /// response.
    pub fn revalidation_window(self, revalidation_window: Duration) -> Self {
        Self { revalidation_window, ..self }
    }

    /// Sets targeted headers that take precedence over `Cache-Control`, such as `CDN-Cache-Control` (RFC 9213). List the most
    /// specific one first. Default: none.
    ///
    /// # Panics
    ///
    /// If a name is not a valid header name.
    pub fn targeted_headers(self, names: impl Strings) -> Self {
        let names = names.into_iter().map(|name| header_name("HttpCaching::targeted_headers", name.as_ref()));
        Self { targeted_headers: names.collect(), ..self }
    }

    /// Enables heuristic freshness: a response that declares no lifetime is cached for a tenth of the time since its
    /// `Last-Modified`, up to `max`. Default: zero.
    ///
    /// Use this only if outdated responses are acceptable: a resource that has not changed for a month is cached for three days.
    pub fn heuristic_ttl(self, max: Duration) -> Self {
        Self { heuristic_ttl: max, ..self }
    }

    /// Caches error responses that declare a lifetime, such as a 503 with `max-age`. Default: off.
    ///
    /// Use this only if the service never declares a lifetime for an error that a client can provoke, because all clients would
    /// receive that error.
    pub fn cache_errors(self, cache_errors: bool) -> Self {
        Self { caches_errors: cache_errors, ..self }
    }

    /// Stores responses with `no-cache` or `max-age=0` that have a validator, and revalidates them on every request.
    /// Default: off.
    ///
    /// Every request still reaches the inner service, possibly after waiting for one that is in flight, but a 304 saves
    /// transferring the body. The response is kept for the [revalidation window](Self::revalidation_window).
    ///
    /// Use this only if the service marks personalized responses as `private`, because responses for different users can have
    /// equal validators.
    pub fn store_no_cache(self, store_no_cache: bool) -> Self {
        Self { stores_no_cache: store_no_cache, ..self }
    }

    /// Caches the responses to `Range` requests, so that large files are cached part by part. Default: off.
    ///
    /// Each part can be up to [`Limits::max_body`](super::super::Limits::max_body) long. A cached part also serves the smaller
    /// ranges within it, and parts with the same strong validator are combined. If a short range is missing, the layer requests
    /// only that range.
    ///
    /// - Compressed parts are not cached. Ranges above `max_body` are not split, so a plain download of a large file
    ///   stores no parts.
    /// - A combined response has at most 64 parts and 16 × `max_body` bytes. Without a strong `ETag`, its parts need
    ///   the same `Last-Modified`, at least a second before their `Date`.
    /// - If the service answers `If-Range` with a 200, the client receives that response and the parts are removed.
    /// - Serving from parts costs two round trips to Redis, plus one per part. Other misses and stale hits cost one
    ///   extra round trip.
    ///
    /// Use this only if the service honours `If-Range` and sends every byte of a requested range. Otherwise a client can receive
    /// a 502. Each encoding also needs its own `ETag`.
    ///
    /// Such a 502 also invalidates the URI. If `stale_if_error` has kept the whole response, the client receives its
    /// range from that response instead, and only the parts are removed. `ServeDir` in tower-http 0.6 ignores
    /// `If-Range`, so use it only for immutable files.
    pub fn cache_ranges(self, cache_ranges: bool) -> Self {
        Self { caches_ranges: cache_ranges, ..self }
    }

    /// Caches a 200 response to a `POST` for later `GET` requests, if it declares a lifetime and names its own URI in
    /// `Content-Location`. Default: off.
    ///
    /// The client of the `POST` receives the response once the body is complete. A `POST` that [identifies a
    /// user](super::super::Identity) is treated like a `GET` that does. This requires
    /// [`Invalidation`](super::super::Invalidation), which is on by default.
    ///
    /// Use this only if such a response is the same as the one a `GET` would return. It is cached even if another write or an
    /// invalidation happened while the `POST` was running.
    ///
    /// A [streamed response](crate::docs::invalidation#writes-that-commit-after-their-headers) is not cached. Neither is any in a
    /// [public](crate::SingleflightLayer::public) layer, because the handler of a write sees the user.
    pub fn cache_post(self, cache_post: bool) -> Self {
        Self { caches_post: cache_post, ..self }
    }

    /// Normalizes request headers so that equivalent requests receive the same response, which raises the hit ratio.
    /// Default: off.
    ///
    /// Multiple lines of a header are joined, and whitespace is normalized. `Accept-Language` and `Accept-Encoding` are sorted by
    /// quality value and then by name. A response with `Content-Language` serves all clients that prefer that language.
    ///
    /// Use this only if the service parses lists as RFC 9110 specifies and chooses a language by its quality value, because
    /// `en,de` arrives as `de, en`. Requests that bypass the layer and headers that identify a user are left unchanged.
    pub fn normalize_headers(self, normalize_headers: bool) -> Self {
        Self { normalizes: normalize_headers, ..self }
    }

    /// Honours `no-cache`, `max-age`, `min-fresh`, `max-stale` and `Pragma` in requests. Default: off.
    ///
    /// Clients can then force an execution, and every browser reload reaches the origin. `no-store` and `only-if-cached` are
    /// always honoured.
    ///
    /// A forced execution counts against [`max_executions`](crate::SingleflightLayer::max_executions), even without
    /// `limit_bypassed`.
    pub fn request_directives(self, request_directives: bool) -> Self {
        Self { request_directives, ..self }
    }
}
