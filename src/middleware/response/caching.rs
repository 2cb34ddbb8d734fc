//! Settings for sharing and caching responses, and the decision about each response.

use std::{fmt, sync::Arc, time::Duration};

use http::{
    HeaderMap, HeaderName, StatusCode,
    header::{CONTENT_LENGTH, LAST_MODIFIED, TRANSFER_ENCODING},
    response::Parts,
};

use super::{
    body_check::BodyChecks,
    http_caching::{DAY, HttpCaching},
};
use crate::{
    engine::Jitter,
    middleware::extensions::KnownExtensions,
    semantics::{
        cache_control::{RequestDirectives, ResponseDirectives},
        freshness::{
            Freshness, FreshnessLimits, RequestInfo, ResponseTime, explicit_lifetime, heuristic_lifetime, initial_age,
        },
        headers::parse_digits,
        shareable::{for_one_client, is_json_stream, must_not_share},
        status::{Denial, StatusClass},
        validators::has_validator,
    },
};

/// What the closure passed to [`SingleflightLayer::share`](super::super::SingleflightLayer::share) decides for a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Share {
    /// Applies the layer's usual rules.
    #[default]
    Default,
    /// Shares the response and caches it for this duration, regardless of the lifetime that its headers declare.
    ///
    /// Of the error statuses, only 404, 405, 410, 414 and 501 can be cached this way.
    For(Duration),
    /// Shares the response with requests that are already waiting, but does not cache it.
    WaitingOnly,
    /// Does not share the response.
    ///
    /// After a 5xx, the waiting requests retry, and after a second failure they all call the inner service concurrently, so none
    /// waits for more than three executions. After two responses with `Cache-Control: no-store`, they call it immediately.
    Never,
}

/// The closure of `SingleflightLayer::share`.
type Decide = dyn Fn(&Parts) -> Share + Send + Sync;

/// The settings of a layer for caching.
#[derive(Clone, Default)]
pub(crate) struct CacheConfig {
    pub(crate) ttl: Duration,
    /// The TTL of a 404 or 410.
    pub(crate) negative_ttl: Duration,
    pub(crate) ttl_jitter: Jitter,
    pub(crate) stale_while_revalidate: Duration,
    pub(crate) stale_if_error: Duration,
    /// `None` if only the TTL counts, and the response's headers can only shorten it.
    pub(crate) http: Option<HttpCaching>,
    pub(crate) share: Option<Arc<Decide>>,
    pub(crate) body_checks: BodyChecks,
    pub(crate) extensions: KnownExtensions,
}

/// The maximum TTL of a gRPC error such as `NOT_FOUND`, which may change at any moment.
const MAX_GRPC_ERROR_TTL: Duration = Duration::from_secs(5);

impl CacheConfig {
    /// Returns whether the layer does more than coalesce.
    pub(crate) fn is_caching(&self) -> bool {
        !self.ttl.is_zero() || !self.stale_while_revalidate.is_zero() || self.http.is_some()
    }

    /// Returns the TTL of a response with this status, unless its headers or `share` choose another.
    fn ttl_of(&self, status: StatusCode) -> Duration {
        match StatusClass::of(status) {
            _ if Denial::of(status) == Some(Denial::Gone) => self.negative_ttl,
            // A client may have caused it with a header that is not part of the key.
            StatusClass::Negative => Duration::ZERO,
            _ => self.ttl,
        }
    }

    /// Returns the TTL of a gRPC error that the application shares.
    pub(crate) fn grpc_error_ttl(&self) -> Duration {
        MAX_GRPC_ERROR_TTL.min(self.ttl / 10)
    }

    /// Returns how long an expired response is kept for revalidation at most.
    pub(crate) fn revalidation_window(&self) -> Duration {
        self.http.as_ref().map_or(Duration::ZERO, |http| http.revalidation_window)
    }

    /// Returns whether responses are stored that need a validation for each use.
    pub(crate) fn stores_no_cache(&self) -> bool {
        self.http.as_ref().is_some_and(|http| http.stores_no_cache && !http.revalidation_window.is_zero())
    }

    /// Returns the headers that replace `Cache-Control`.
    pub(crate) fn targeted_headers(&self) -> &[HeaderName] {
        self.http.as_ref().map_or(&[], |http| &http.targeted_headers)
    }

    /// Returns the `Cache-Control` of a request, as far as the layer follows it.
    pub(crate) fn request_directives(&self, headers: &HeaderMap) -> RequestDirectives {
        match &self.http {
            Some(http) if http.request_directives => {
                let directives = RequestDirectives::of(headers);
                RequestDirectives { max_stale: directives.max_stale.map(|most| most.min(http.max_stale)), ..directives }
            }
            _ => RequestDirectives::default(),
        }
    }

    /// Returns the decision of the application. A copy has no extensions, and outer middleware may need them to finish the response.
    pub(crate) fn share(&self, head: &Parts) -> Share {
        if self.extensions.has_unknown(&head.extensions) {
            return Share::Never;
        }
        self.share.as_ref().map_or(Share::Default, |share| share(head))
    }
}

impl fmt::Debug for CacheConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheConfig")
            .field("ttl", &self.ttl)
            .field("negative_ttl", &self.negative_ttl)
            .field("ttl_jitter", &self.ttl_jitter)
            .field("stale_while_revalidate", &self.stale_while_revalidate)
            .field("stale_if_error", &self.stale_if_error)
            .field("http", &self.http)
            .finish_non_exhaustive()
    }
}

/// The clients that may receive a response, besides the client of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cacheability {
    /// Waiting requests, and later ones while it is fresh.
    Cacheable(Freshness),
    /// Waiting requests only.
    WaitingOnly(Freshness),
    /// An error, which may be due to the request. If it may be shared, waiting requests receive it after several failures.
    Failed(Option<Freshness>),
    /// No other client.
    Uncacheable {
        /// A cached response is no longer valid.
        evicts: bool,
    },
}

impl Cacheability {
    /// Returns how the response may be used, if it is shared.
    pub(crate) fn freshness_mut(&mut self) -> Option<&mut Freshness> {
        match self {
            Self::Cacheable(freshness) | Self::WaitingOnly(freshness) | Self::Failed(Some(freshness)) => {
                Some(freshness)
            }
            Self::Failed(None) | Self::Uncacheable { .. } => None,
        }
    }
}

/// Decides about the response to `request`, before its body is read.
pub(crate) fn cacheability(
    config: &CacheConfig,
    request: RequestInfo<'_>,
    head: &Parts,
    time: ResponseTime,
) -> Cacheability {
    let class = StatusClass::of(head.status);
    let is_error = matches!(class, StatusClass::ServerError | StatusClass::ClientError);
    let directives = ResponseDirectives::of(&head.headers, config.targeted_headers());
    // RFC 9111 §3.5: the response to a request with credentials is for one user unless it permits more.
    let is_withheld = request.has_credentials && !directives.allows_authorization;
    let is_guarded = is_withheld || must_not_share(head.status, &head.headers, &directives);
    let share = if is_guarded { Share::Never } else { config.share(head) };
    let share = match share {
        // With `http_caching`, its headers decide.
        Share::Default if config.http.is_none() && is_json_stream(&head.headers) => Share::Never,
        share => share,
    };
    let freshness = match &config.http {
        _ if share == Share::Never => None,
        Some(http)
            if share == Share::Default
                && (!is_error || http.caches_errors && declares_lifetime(http, head, &directives, time)) =>
        {
            declared_freshness(config, http, request, head, &directives, time)
        }
        _ => configured_freshness(config, class, share, head, &directives, time),
    };
    let freshness = freshness.or_else(|| validated_freshness(config, request, head, &directives, time));
    match (class, freshness) {
        // Without a declared lifetime.
        (StatusClass::ServerError | StatusClass::ClientError | StatusClass::Negative, Some(freshness))
            if freshness.fresh_for().is_zero() =>
        {
            Cacheability::Failed(Some(freshness))
        }
        (_, Some(freshness)) if share == Share::WaitingOnly => Cacheability::WaitingOnly(freshness),
        (_, Some(freshness)) => Cacheability::Cacheable(freshness),
        (StatusClass::ServerError, None) if !is_guarded => Cacheability::Failed(None),
        // A client can cause an error with credentials that it has made up.
        (_, None) => Cacheability::Uncacheable { evicts: !is_error && !is_withheld },
    }
}

/// Returns the reason why [`cacheability`] withholds a response from other clients, and the header that contains it.
pub(crate) fn refusal(config: &CacheConfig, head: &Parts) -> (&'static str, Option<String>) {
    let directives = ResponseDirectives::of(&head.headers, config.targeted_headers());
    match for_one_client(head.status, &head.headers, &directives) {
        Some(reason) => (reason.label(), reason.header(&head.headers).map(ToString::to_string)),
        None if StatusClass::of(head.status) != StatusClass::Cacheable => ("status", None),
        None if config.extensions.has_unknown(&head.extensions) => ("extension", None),
        None => ("settings", None),
    }
}

/// Returns whether the headers of a response decide how long it is cached.
fn declares_lifetime(http: &HttpCaching, head: &Parts, directives: &ResponseDirectives, time: ResponseTime) -> bool {
    explicit_lifetime(head, directives, time.received_at).is_some_and(|lifetime| !lifetime.is_zero())
        || !http.heuristic_ttl.is_zero() && heuristic_lifetime(head, directives, time.received_at).is_some()
}

/// Returns how a response may be used by its own headers (RFC 9111). The settings of the layer are the default.
fn declared_freshness(
    config: &CacheConfig,
    http: &HttpCaching,
    request: RequestInfo<'_>,
    head: &Parts,
    directives: &ResponseDirectives,
    time: ResponseTime,
) -> Option<Freshness> {
    let limits = FreshnessLimits { max_fresh: http.max_ttl, max_stale: http.max_stale };
    let mut freshness =
        Freshness::of(request, head, directives, limits, time).ok().filter(|freshness| freshness.for_waiters)?;
    if explicit_lifetime(head, directives, time.received_at).is_none() {
        let ttl = config.ttl_of(head.status);
        if config.ttl.max(ttl).is_zero() && !directives.public && !head.headers.contains_key(LAST_MODIFIED) {
            return None;
        }
        let is_negative = StatusClass::of(head.status) == StatusClass::Negative;
        let heuristic = heuristic_lifetime(head, directives, time.received_at)
            .unwrap_or_default()
            .min(http.heuristic_ttl.min(http.max_ttl));
        freshness.lifetime = freshness.age.saturating_add(ttl).max(heuristic);
        if !is_negative && !freshness.never_stale {
            let window = |declared, configured: Duration| {
                stale_window(ttl.max(heuristic), declared, configured.min(http.max_stale), http.max_stale)
            };
            freshness.stale_while_revalidate = window(directives.stale_while_revalidate, config.stale_while_revalidate);
            freshness.stale_if_error = window(directives.stale_if_error, config.stale_if_error);
        }
    } else if StatusClass::of(head.status) == StatusClass::Cacheable && !freshness.never_stale {
        // "A cache MUST NOT generate a stale response unless it is disconnected or doing so is explicitly permitted [..] by
        // [..] configuration in accordance with an out-of-band contract" (RFC 9111 §4.2.4).
        let window = |declared: Option<Duration>, configured| declared.unwrap_or(configured).min(http.max_stale);
        freshness.stale_while_revalidate = window(directives.stale_while_revalidate, config.stale_while_revalidate);
        freshness.stale_if_error = window(directives.stale_if_error, config.stale_if_error);
    }
    Some(freshness)
}

/// Returns how a response may be used that the inner service must confirm for each request.
fn validated_freshness(
    config: &CacheConfig,
    request: RequestInfo<'_>,
    head: &Parts,
    directives: &ResponseDirectives,
    time: ResponseTime,
) -> Option<Freshness> {
    if !config.stores_no_cache()
        || StatusClass::of(head.status) != StatusClass::Cacheable
        || must_not_share(head.status, &head.headers, &directives.after_validation())
    {
        return None;
    }
    let freshness = Freshness::always_validated(request, head, directives, time)?;
    (config.share(head) == Share::Default).then_some(freshness)
}

/// Returns how a response may be used by the settings of the layer. Its headers can only shorten the TTL.
fn configured_freshness(
    config: &CacheConfig,
    class: StatusClass,
    share: Share,
    head: &Parts,
    directives: &ResponseDirectives,
    time: ResponseTime,
) -> Option<Freshness> {
    // The duration of the request does not count: the inner service has made the response just now.
    let age = initial_age(head, ResponseTime { delay: Duration::ZERO, ..time });
    let declared = explicit_lifetime(head, directives, time.received_at).map(|lifetime| lifetime.saturating_sub(age));
    let fresh = match (class, share) {
        (_, Share::Never) | (StatusClass::ClientError | StatusClass::Other, Share::Default) => return None,
        (StatusClass::ClientError | StatusClass::ServerError, _) | (_, Share::WaitingOnly) => Duration::ZERO,
        (_, Share::For(ttl)) => ttl,
        (_, Share::Default) => config.ttl_of(head.status).min(declared.unwrap_or(Duration::MAX)),
    };
    let never_stale = directives.never_stale();
    let is_default = class == StatusClass::Cacheable && share == Share::Default && declared != Some(Duration::ZERO);
    let is_served_stale = !never_stale && class != StatusClass::Negative && (!fresh.is_zero() || is_default);
    let window = |declared, configured| {
        if is_served_stale { stale_window(fresh, declared, configured, DAY) } else { Duration::ZERO }
    };
    Some(Freshness {
        for_waiters: true,
        age,
        lifetime: age.saturating_add(fresh),
        stale_while_revalidate: window(directives.stale_while_revalidate, config.stale_while_revalidate),
        stale_if_error: window(directives.stale_if_error, config.stale_if_error),
        never_stale,
        is_always_validated: false,
        has_validator: !fresh.is_zero() && has_validator(&head.headers),
        excluded_headers: directives.excluded_headers().cloned().collect(),
    })
}

/// Returns how long a response is served stale. `declared` is what its headers permit.
///
/// Without a TTL, only the settings of the layer let it cache a response.
fn stale_window(ttl: Duration, declared: Option<Duration>, configured: Duration, max: Duration) -> Duration {
    let max = if ttl.is_zero() { configured } else { max };
    declared.map_or(configured, |declared| declared.min(max))
}

/// Returns the `Content-Length` of a response, unless `Transfer-Encoding` overrides it.
pub(crate) fn declared_length(head: &Parts) -> Result<Option<u64>, InvalidLength> {
    if head.headers.contains_key(TRANSFER_ENCODING) {
        return Ok(None);
    }
    let mut lengths = head.headers.get_all(CONTENT_LENGTH).iter();
    let Some(length) = lengths.next() else { return Ok(None) };
    let length = parse_digits(length.as_bytes());
    if lengths.next().is_some() || length.is_none() { Err(InvalidLength) } else { Ok(length) }
}

/// A response with several `Content-Length` headers, or with one that is not a number.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidLength;

#[cfg(test)]
mod tests;
