//! Filling the cache before clients send requests.

pub(super) mod request;

use std::{collections::HashMap, fmt, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, Uri, header::HOST};
use http_body_util::Empty;
use tokio::{task::JoinSet, time::timeout};
use tower::{BoxError, Service, ServiceExt};

use self::request::{Cached, WarmUpRequest};
use super::outcome::{BypassReason, Outcome};
use crate::semantics::headers::header_name;

/// Warms up the cache of a service before it accepts traffic.
///
/// A deploy starts with a cold cache, which costs one execution for each page. Warm up if the first visitors must not wait for those.
/// It fills only the cache of its own build, so run it in the server itself. A separate program needs the server's
/// [`build_id`](super::SingleflightLayer::build_id), routes and layers. Under a constant id, a deploy needs no warm-up.
///
/// ```
/// use std::time::Duration;
///
/// use axum::{Router, routing::get};
/// use tower_singleflight::{SingleflightLayer, WarmUp, backend::Memory};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let layer = SingleflightLayer::new(Memory::new(), "shop")
///     .ttl(Duration::from_secs(60))
///     .public(true); // otherwise only requests with the headers of the warm-up would get its pages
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
/// Bind the listener afterwards, so that the readiness probe fails during the warm-up. A client that requests one of the URIs in
/// the meantime waits until the response is cached, regardless of [`Limits::wait_timeout`](super::Limits::wait_timeout).
///
/// Warm up only pages that will still be cached when the deploy ends, and set
/// [`ttl_jitter`](super::SingleflightLayer::ttl_jitter) so that they do not all expire at the same time. To check that clients
/// receive them, enable [`cache_status`](super::SingleflightLayer::cache_status): the first real response should report a `hit`.
///
/// Outer middleware that needs a login or `ConnectInfo`, as a rate limit per client does, refuses the warm-up. Warm up the router
/// before you add a rate limit, or pass complete requests to [`run_requests`](Self::run_requests).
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

    /// Adds a header to all requests. Default: none.
    ///
    /// A client gets a hit only if its request has the same [`RequestKey`](super::RequestKey) as the warm-up request. So make the
    /// layer [`public`](super::SingleflightLayer::public), or give it [`trust_vary`](super::RequestKey::trust_vary) if your responses
    /// list in `Vary` the headers that they depend on. Then add the headers that your proxy uses to forward the scheme, host or port,
    /// and those that pages depend on, such as `Accept-Language`.
    ///
    /// # Panics
    ///
    /// If the name or the value is not valid.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        let Ok(line) = HeaderValue::from_bytes(value.as_bytes()) else {
            panic!("`WarmUp::header` needs a valid value: {value:?}")
        };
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
    ///
    /// Keep it below the time limit of your startup probe.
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
    let status = response.status();
    match (response.extensions().get(), mark.result()) {
        (Some(Outcome::Hit { .. } | Outcome::Stale { .. }), _) => Ok(()),
        (Some(Outcome::Bypassed(BypassReason::LeaseLost)), _) => {
            Err("it was invalidated before it was stored".to_owned())
        }
        (Some(Outcome::Bypassed(reason)), _) => Err(format!("its request bypassed the layer: {reason}")),
        (Some(_), Some(result)) => result,
        (Some(_), None) => Err("the warm-up did not learn whether it was stored".to_owned()),
        (None, _) if status.is_success() => {
            Err(format!("its request did not pass a `SingleflightLayer`, and its status is {status}"))
        }
        (None, _) => Err(format!(
            "its request did not pass a `SingleflightLayer`, and its status is {status}: if outer middleware needs a login or \
             `ConnectInfo`, add them with `run_requests`, or warm up the router without that middleware"
        )),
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
