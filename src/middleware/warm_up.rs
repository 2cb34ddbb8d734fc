//! Filling the cache before clients send requests.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, Uri, header::HOST};
use http_body::Body;
use http_body_util::Empty;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tower::{BoxError, Service, ServiceExt};

use super::{
    body::response_body::ResponseBody,
    config::Config,
    outcome::{BypassReason, Outcome},
    response::{caching::refusal, stored::StoredResponse},
};
use crate::{
    group::{Options, Work, WorkResult},
    semantics::headers::header_name,
    sync::lock,
};

/// Warms up the cache of a service before it accepts traffic.
///
/// ```
/// use std::time::Duration;
///
/// use axum::{Router, routing::get};
/// use tower_singleflight::{SingleflightLayer, WarmUp, backend::Memory};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let layer = SingleflightLayer::new(Memory::new(), "shop").ttl(Duration::from_secs(60));
/// let app = Router::new().route("/products", get(async || "all products")).layer(layer);
///
/// let failures = WarmUp::new(&app)
///     .header("x-forwarded-proto", "https") // as the load balancer adds it
///     .run(["https://shop.example/products", "https://shop.example/cart"])
///     .await;
/// assert_eq!(failures[0].to_string(), "https://shop.example/cart is not cached: its status is 404 Not Found");
/// # }
/// ```
///
/// All replicas can warm up concurrently, with the same URIs in the same order. Each URI is then computed once, on one of them,
/// and [`max_concurrent`](Self::max_concurrent) acts as a limit across all replicas. Responses that are already cached are
/// skipped, even if they are stale.
///
/// Use it only before the service accepts traffic. A client that requests one of the URIs in the meantime waits until the
/// response is cached, regardless of [`Limits::wait_timeout`](super::Limits::wait_timeout).
///
/// If Redis does not answer for 5 s, the remaining URIs are skipped, because their responses could not be stored.
#[derive(Clone)]
#[must_use = "`run` fills the cache"]
pub struct WarmUp<S> {
    service: S,
    headers: HeaderMap,
    max_concurrent: usize,
    time_limit: Duration,
}

/// A response that a [`WarmUp`] could not cache.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NotCached {
    /// The requested URI.
    pub uri: String,
    /// Why the response was not cached, as text for the log.
    pub reason: String,
}

impl<S: Clone> WarmUp<S> {
    /// Creates a warm-up for a service that has a [`SingleflightLayer`](super::SingleflightLayer), such as an axum `Router`.
    pub fn new(service: &S) -> Self {
        Self {
            service: service.clone(),
            headers: HeaderMap::new(),
            max_concurrent: 8,
            time_limit: Duration::from_secs(60),
        }
    }

    /// Adds a header to all requests.
    ///
    /// A client gets a hit only if its request has the same [`RequestKey`](super::RequestKey) as the warm-up request. So add the
    /// headers that your proxy uses to forward the scheme or host, and those that responses vary on, such as `Accept-Language`.
    ///
    /// # Panics
    ///
    /// If the name or the value is not valid.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        let Ok(line) = HeaderValue::from_str(value) else { panic!("`WarmUp::header` needs a valid value: {value:?}") };
        self.headers.append(header_name("WarmUp::header", name), line);
        self
    }

    /// Sets how many warm-up requests run concurrently. Default: 8.
    ///
    /// # Panics
    ///
    /// If `pages` is zero.
    pub fn max_concurrent(self, pages: usize) -> Self {
        assert!(pages > 0, "`WarmUp::max_concurrent` must be more than zero");
        Self { max_concurrent: pages, ..self }
    }

    /// Sets a time limit for the whole warm-up. Any remaining URIs are reported as not cached. Default: 60 s.
    pub fn time_limit(self, time_limit: Duration) -> Self {
        Self { time_limit, ..self }
    }

    /// Caches the responses to `GET` requests for these URIs, and returns those that could not be cached.
    ///
    /// Write each URI as clients request it, with its host and query: `https://shop.example/products?page=1`.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no further requests start. Those already running are still cached.
    #[must_use = "a page that is not cached is often a mistake"]
    pub async fn run<U, R: 'static>(self, uris: impl IntoIterator<Item = U>) -> Vec<NotCached>
    where
        U: fmt::Display,
        S: Service<Request<Empty<Bytes>>, Response = Response<R>, Future: Send, Error: Into<BoxError>> + Send + 'static,
    {
        let page = |uri: U| {
            let uri = uri.to_string();
            let request = as_received(&uri);
            (uri, request)
        };
        let pages = uris.into_iter().map(page).collect();
        self.fill(pages).await
    }

    /// Like [`run`](Self::run), but takes complete requests.
    ///
    /// Use it for requests with a body or extensions, and for clients. Apart from the headers added with
    /// [`header`](Self::header), the service receives the requests unchanged. A server expects the path in the URI and the host
    /// in the `Host` header, whereas a client expects an absolute URI.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// The same as for [`run`](Self::run).
    #[must_use = "a page that is not cached is often a mistake"]
    pub async fn run_requests<B, R: 'static>(self, requests: impl IntoIterator<Item = Request<B>>) -> Vec<NotCached>
    where
        B: Send + 'static,
        S: Service<Request<B>, Response = Response<R>, Future: Send, Error: Into<BoxError>> + Send + 'static,
    {
        let pages = requests.into_iter().map(|request| (request.uri().to_string(), Ok(request))).collect();
        self.fill(pages).await
    }

    /// Sends the requests in their order. So each replica waits for the first pages that are not cached yet, and all of them
    /// together run no more than one does.
    async fn fill<B, R: 'static>(self, pages: Vec<(String, Result<Request<B>, String>)>) -> Vec<NotCached>
    where
        B: Send + 'static,
        S: Service<Request<B>, Response = Response<R>, Future: Send, Error: Into<BoxError>> + Send + 'static,
    {
        let mut results = Vec::new();
        let mut requests = Vec::new();
        for (uri, request) in pages {
            let result = match request {
                Ok(request) => {
                    requests.push((results.len(), request));
                    Err("the time limit of the warm-up was reached".to_owned())
                }
                Err(reason) => Err(reason),
            };
            results.push((uri, result));
        }
        let mut requests = requests.into_iter();
        let mut running = JoinSet::new();
        let mut pages = HashMap::new();
        let mark = WarmUpRequest::default();
        let fill = async {
            loop {
                while running.len() < self.max_concurrent
                    && let Some((page, mut request)) = requests.next()
                {
                    for (name, line) in &self.headers {
                        request.headers_mut().append(name, line.clone());
                    }
                    pages.insert(running.spawn(cache(self.service.clone(), request, mark.another())).id(), page);
                }
                let (task, result) = match running.join_next_with_id().await {
                    Some(Ok(ended)) => ended,
                    Some(Err(panic)) => (panic.id(), Err("its handler panicked".to_owned())),
                    None => return,
                };
                results[pages[&task]].1 = result;
            }
        };
        let _ = timeout(self.time_limit, fill).await;
        let failure = |(uri, result): (String, Cached)| Some(NotCached { uri, reason: result.err()? });
        results.into_iter().filter_map(failure).collect()
    }
}

/// Returns a `GET` as a server receives it over HTTP/1.
fn as_received(uri: &str) -> Result<Request<Empty<Bytes>>, String> {
    let parsed: Option<Uri> = if uri.is_ascii() { uri.parse().ok() } else { None };
    let parts = parsed.unwrap_or_default().into_parts();
    let Some(host) = parts.authority else {
        return Err("write its URI with a host, and percent-encoded: https://shop.example/stra%C3%9Fe".to_owned());
    };
    let mut request = Request::new(Empty::new());
    *request.uri_mut() = parts.path_and_query.map(Uri::from).unwrap_or_default();
    request.headers_mut().insert(HOST, HeaderValue::from_str(host.as_str()).expect("a host is a valid value"));
    Ok(request)
}

/// Sends a request, and returns when its response is stored.
async fn cache<S, B, R>(service: S, mut request: Request<B>, mark: WarmUpRequest) -> Cached
where
    S: Service<Request<B>, Response = Response<R>, Error: Into<BoxError>>,
{
    request.extensions_mut().insert(mark.clone());
    let response = match service.oneshot(request).await {
        Ok(response) => response,
        Err(error) => return Err(format!("the service returned an error: {}", error.into())),
    };
    match (response.extensions().get(), mark.result()) {
        (Some(Outcome::Hit { .. } | Outcome::Stale { .. }), _) => Ok(()),
        (Some(Outcome::Bypassed(BypassReason::LeaseLost)), _) => {
            Err("it was invalidated before it was stored".to_owned())
        }
        (Some(Outcome::Bypassed(reason)), _) => Err(format!("its request bypassed the layer: {reason}")),
        (Some(_), Some(result)) => result,
        (Some(_), None) => Err("the warm-up did not learn whether it was stored".to_owned()),
        (None, _) => Err("its request did not pass a `SingleflightLayer`".to_owned()),
    }
}

impl<S> fmt::Debug for WarmUp<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WarmUp")
            .field("max_concurrent", &self.max_concurrent)
            .field("time_limit", &self.time_limit)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for NotCached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is not cached: {}", self.uri, self.reason)
    }
}

impl std::error::Error for NotCached {}

/// The time for which a warm-up waits for a store that does not answer. A new process may still connect to it.
const PATIENCE: Duration = Duration::from_secs(5);

/// The time between two requests to such a store.
const PAUSE: Duration = Duration::from_millis(100);

/// The mark of a request that fills the cache, and the result. It is in the extensions of the request.
#[derive(Clone, Debug, Default)]
pub(super) struct WarmUpRequest {
    result: Arc<Mutex<Option<Cached>>>,
    /// The first failure of the store since its last answer, for all requests of a warm-up.
    unavailable_since: Arc<Mutex<Option<Instant>>>,
}

/// A response is cached, or not for this reason.
pub(super) type Cached = Result<(), String>;

impl WarmUpRequest {
    /// Returns the mark of a request, if it has one.
    pub(super) fn of<B>(request: &Request<B>) -> Option<Self> {
        request.extensions().get().cloned()
    }

    /// Returns the mark of another request of this warm-up.
    pub(super) fn another(&self) -> Self {
        Self { result: Arc::default(), ..self.clone() }
    }

    /// Returns the result, if the request was coalesced.
    pub(super) fn result(&self) -> Option<Cached> {
        lock(&self.result).clone()
    }

    fn set(&self, result: Cached) {
        *lock(&self.result) = Some(result);
        *lock(&self.unavailable_since) = None;
    }

    /// Lets the request wait until its response is stored. It does not run if that is not possible, or if it would only refresh a
    /// stale response: all of these would be refreshed at once.
    pub(super) fn restrict(work: Work<StoredResponse>, options: Options) -> (Work<StoredResponse>, Options) {
        let work: Work<StoredResponse> = Box::new(|start| match start.refreshes {
            true => Box::pin(async { WorkResult::Declined }),
            false => work(start),
        });
        (work, Options { strict: true, wait_timeout: None, ..options })
    }

    /// Waits if the store did not answer. Returns whether the request should try again.
    pub(super) async fn waits_after(&self, reason: BypassReason) -> bool {
        let since = || *lock(&self.unavailable_since).get_or_insert_with(Instant::now);
        let waits = reason == BypassReason::BackendUnavailable && since().elapsed() < PATIENCE;
        if waits {
            sleep(PAUSE).await;
        }
        waits
    }

    /// Sets the result for a response that was shared.
    pub(super) fn shared(&self, response: &StoredResponse) {
        let status = response.status();
        let freshness = response.freshness();
        let is_cached = !freshness.fresh_for().is_zero() || !freshness.stale_for().is_zero();
        self.set(match is_cached {
            true => Ok(()),
            false if status.is_client_error() || status.is_server_error() => Err(format!("its status is {status}")),
            false => Err("its lifetime is zero: set a TTL, or look at its `Cache-Control`".to_owned()),
        });
    }

    /// Sets the result for a response that only its own client may receive.
    pub(super) fn not_shared<R>(&self, config: &Config, response: &Response<ResponseBody<R>>)
    where
        R: Body<Data = Bytes, Error: Into<BoxError>>,
    {
        let (mut head, ()) = Response::new(()).into_parts();
        (head.status, head.headers) = (response.status(), response.headers().clone());
        self.set(Err(match refusal(&config.cache, &head) {
            (_, Some(header)) => format!("its response is for one client, because of the header `{header}`"),
            ("status", None) => format!("its status is {}", head.status),
            _ if response.body().size_hint().lower() > config.limits.max_body => {
                "its body is longer than `Limits::max_body`".to_owned()
            }
            _ => "its body is too long or too slow, or `share` excludes it".to_owned(),
        }));
    }
}
