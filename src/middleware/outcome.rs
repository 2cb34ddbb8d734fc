//! The outcome of a request, and the extensions in which handlers and inner layers find it.

use std::{fmt, time::Duration};

use http::Extensions;

use crate::{
    engine::{Mode, Source, Uncoordinated},
    monitor::RequestOutcome,
};

/// How the layer handled a request. Every response carries it in its extensions.
///
/// If a request bypasses an outer layer and an inner layer shares it, the response carries the outcome of the inner layer.
///
/// ```
/// # use tower_singleflight::Outcome;
/// fn was_executed<B>(response: &http::Response<B>) -> bool {
///     matches!(response.extensions().get(), Some(Outcome::Led | Outcome::Bypassed(_)))
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The request was the leader and called the inner service. Followers received its response if it was shareable.
    Led,
    /// The request was a follower and received the response of another request that was in flight at the same time.
    Joined {
        /// The other request ran on another replica.
        elsewhere: bool,
    },
    /// The response was a fresh cache hit.
    Hit {
        /// The time since it was cached.
        age: Duration,
    },
    /// The response was served stale from the cache while one replica refreshes it.
    Stale {
        /// The time since it was cached.
        age: Duration,
    },
    /// The request was sent to the inner service without coordination.
    Bypassed(BypassReason),
    /// The backend did not answer, so the response came from the [outage
    /// cache](crate::backend::redis::RedisBuilder::outage_cache).
    OutageHit {
        /// The time since it was cached.
        age: Duration,
        /// The response was past its TTL, but within a stale window.
        stale: bool,
    },
}

/// The reason why a request was not coalesced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BypassReason {
    /// The method is not `GET` or `HEAD`, and the request has no [`BodyKey`](super::BodyKey). For gRPC: the method is not
    /// listed.
    Method,
    /// The request has a body that is not part of its key. For gRPC: the body is not a single message within the size limit.
    Content,
    /// A header identifies a user, such as `Authorization` or `Cookie`: see [`Identity`](super::Identity).
    Identity,
    /// The request has `Cache-Control: no-store`.
    NoStore,
    /// A header may override the method or the URI, such as `X-HTTP-Method-Override`.
    Override,
    /// The request asks for a protocol upgrade, such as a WebSocket.
    Upgrade,
    /// The request asks for an event stream, and the layer does not [share streams](super::SingleflightLayer::share_streams).
    EventStream,
    /// The request asks for a range that no cached response can answer, such as one in another unit than bytes.
    Range,
    /// The request has a precondition that the inner service must evaluate, such as `If-Match`.
    Conditional,
    /// The client accepts only a cached response, and there is none. The inner service was not called.
    OnlyIfCached,
    /// The cached response does not satisfy the request's `Cache-Control`: see
    /// [`HttpCaching::request_directives`](super::HttpCaching::request_directives).
    Directive,
    /// The request has `Expect`.
    Expect,
    /// The request has no key: its host is ambiguous, or [`RequestKey::bypass`](super::RequestKey::bypass) was called.
    NoKey,
    /// The request was made from within the shared work for the same key, either through the same layer or by another service
    /// that uses it, such as a gateway. Or the request was left to an inner layer, and middleware answered it before it got there.
    Nested,
    /// A recent response for this key was uncacheable.
    Uncacheable,
    /// The response must be revalidated with the inner service on every request: see
    /// [`HttpCaching::store_no_cache`](super::HttpCaching::store_no_cache).
    NoCache,
    /// The responses for this URI keep changing which headers they list in `Vary`.
    Variants,
    /// The request reached its [`wait_timeout`](super::Limits::wait_timeout).
    WaitTimeout,
    /// The backend did not answer in time. Waiting requests on this replica may still share the response.
    BackendUnavailable,
    /// Several flights in a row ended without a response for this request, usually because their leaders failed or died.
    RepeatedFailures,
    /// The lease ended before the response was stored.
    LeaseLost,
    /// The deadline of a gRPC client has passed.
    Deadline,
    /// A [limit](super::Limits) was exceeded. With [`Overload::Refuse`](super::Overload::Refuse) the inner service was not
    /// called.
    Overloaded,
    /// The layer is [off](Mode::Off).
    Off,
    /// The layer is in [shadow mode](Mode::Shadow).
    Shadow,
    /// The request has an extension that the layer does not know: see
    /// [`ignore_extensions`](super::SingleflightLayer::ignore_extensions).
    Extension,
    /// The request has a new value in a header of its [key](super::RequestKey) whose values never repeat.
    UniqueHeader,
    /// The request is a [health check or a scrape](crate::docs::keys#health-checks), which each replica answers itself.
    ///
    /// That includes the paths `/health`, `/healthz`, `/livez` and `/readyz` on every host. If the host is an IP address or
    /// `localhost`, it also includes paths such as `/status`, `/api/status`, `/ping` and `/health/db`, so a page with such a path is
    /// not cached there.
    Probe,
}

impl BypassReason {
    /// Returns the text in logs, metrics, `Cache-Status` and `Display`.
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Method => "method",
            Self::Content => "content",
            Self::Identity => "identity",
            Self::NoStore => "no-store",
            Self::Override => "override",
            Self::Upgrade => "upgrade",
            Self::EventStream => "event stream",
            Self::Range => "range",
            Self::Conditional => "conditional",
            Self::OnlyIfCached => "only-if-cached",
            Self::Directive => "directive",
            Self::Expect => "expect",
            Self::NoKey => "no key",
            Self::Nested => "nested",
            Self::Uncacheable => "uncacheable",
            Self::NoCache => "no-cache",
            Self::Variants => "variants",
            Self::WaitTimeout => "wait timeout",
            Self::BackendUnavailable => "backend unavailable",
            Self::RepeatedFailures => "repeated failures",
            Self::LeaseLost => "lease lost",
            Self::Deadline => "deadline exceeded",
            Self::Overloaded => "overloaded",
            Self::Off => "off",
            Self::Shadow => "shadow",
            Self::Extension => "extension",
            Self::UniqueHeader => "unique header",
            Self::Probe => "probe",
        }
    }

    /// Returns the reason in a mode that shares nothing.
    pub(super) fn of_mode(mode: Mode) -> Self {
        if mode == Mode::Shadow { Self::Shadow } else { Self::Off }
    }
}

impl From<Outcome> for RequestOutcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Led => Self::Led,
            Outcome::Joined { elsewhere: false } => Self::Joined,
            Outcome::Joined { elsewhere: true } => Self::Followed,
            Outcome::Hit { .. } => Self::Hit,
            Outcome::Stale { .. } => Self::Stale,
            Outcome::OutageHit { stale, .. } => Self::OutageHit { stale },
            Outcome::Bypassed(reason @ BypassReason::OnlyIfCached) => Self::Refused(reason.text()),
            Outcome::Bypassed(reason) => Self::Bypassed(reason.text()),
        }
    }
}

impl From<Source> for Outcome {
    fn from(source: Source) -> Self {
        match source {
            Source::Led => Self::Led,
            Source::JoinedHere => Self::Joined { elsewhere: false },
            Source::JoinedElsewhere => Self::Joined { elsewhere: true },
            Source::Hit { age } => Self::Hit { age },
            Source::Stale { age } => Self::Stale { age },
            Source::OutageHit { age, stale } => Self::OutageHit { age, stale },
            Source::Uncoordinated(reason) => Self::Bypassed(reason.into()),
            Source::Bypassed(mode) => Self::Bypassed(BypassReason::of_mode(mode)),
        }
    }
}

impl From<Uncoordinated> for BypassReason {
    fn from(reason: Uncoordinated) -> Self {
        match reason {
            Uncoordinated::WaitTimeout => Self::WaitTimeout,
            Uncoordinated::Nested => Self::Nested,
            Uncoordinated::Uncacheable | Uncoordinated::Undecodable => Self::Uncacheable,
            Uncoordinated::Unavailable | Uncoordinated::Evictable => Self::BackendUnavailable,
            Uncoordinated::Poisoned => Self::RepeatedFailures,
            Uncoordinated::Superseded => Self::LeaseLost,
            Uncoordinated::Overloaded => Self::Overloaded,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Led => f.write_str("led"),
            Self::Joined { elsewhere: false } => f.write_str("joined here"),
            Self::Joined { elsewhere: true } => f.write_str("joined elsewhere"),
            Self::Hit { .. } => f.write_str("hit"),
            Self::Stale { .. } => f.write_str("stale"),
            Self::OutageHit { .. } => f.write_str("outage hit"),
            Self::Bypassed(reason) => write!(f, "bypassed: {reason}"),
        }
    }
}

impl fmt::Display for BypassReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// Adds the outcome to the extensions of a request, as far as it is known.
pub(super) fn insert_outcome(extensions: &mut Extensions, outcome: Outcome) {
    if cfg!(feature = "axum") {
        extensions.insert(outcome);
    }
}

/// Extracts the outcome in a handler: [`Led`](Outcome::Led) if other clients can receive the response,
/// [`Bypassed`](Outcome::Bypassed) if coordination failed, and `None` if the request was never coalesced.
///
/// ```
/// use axum::{Router, body::Body, extract::Request, routing::get};
/// use tower::ServiceExt;
/// use tower_singleflight::{Outcome, SingleflightLayer, backend::Memory};
///
/// async fn report(outcome: Option<Outcome>) -> String {
///     outcome.map_or("not shared".into(), |outcome| outcome.to_string())
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let app = Router::new().route("/report", get(report)).layer(SingleflightLayer::new(Memory::new(), "reports"));
/// for (header, expected) in [("accept", "led"), ("authorization", "not shared")] {
///     let request = Request::get("http://a.test/report").header(header, "x").body(Body::empty()).unwrap();
///     let response = app.clone().oneshot(request).await.unwrap();
///     assert_eq!(axum::body::to_bytes(response.into_body(), 100).await.unwrap(), expected);
/// }
/// # }
/// ```
#[cfg(feature = "axum")]
impl<S: Send + Sync> axum::extract::OptionalFromRequestParts<S> for Outcome {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(
        head: &mut http::request::Parts,
        _: &S,
    ) -> Result<Option<Self>, std::convert::Infallible> {
        Ok(head.extensions.get().copied())
    }
}
