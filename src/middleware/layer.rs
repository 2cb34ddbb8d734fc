//! The layer for HTTP, with all its settings.

use std::{fmt, sync::Arc, time::Duration};

use http::{request, response::Parts};
use tower_layer::Layer;

#[cfg(feature = "admin")]
use super::inspect::Layers;
use super::{
    coalesce::context::Context,
    config::Config,
    handle::Handle,
    invalidation::Invalidation,
    limits::Limits,
    request::{body_key::BodyKey, identity::Identity, key::RequestKey},
    response::{cache_status::CacheStatus, caching::Share, http_caching::HttpCaching, semantics::ResponseSemantics},
    scope::{InnerCall, Scope},
    service::{Http, HttpWithBody, Singleflight},
    tags::TagHeader,
};
use crate::{
    backend::Backend,
    group::{ExecutionLimit, Mode, ModeSwitch, Sample},
};

/// Coalesces identical HTTP requests, on one replica and across replicas.
///
/// While a request is in flight, others with the same [key](RequestKey) wait for its response. With a [TTL](Self::ttl)
/// the response is also cached. The [module](super) explains which requests and responses are shared.
///
/// ```
/// use std::time::Duration;
///
/// use axum::{Router, routing::get};
/// use tower_singleflight::{SingleflightLayer, backend::Memory};
///
/// let cached = SingleflightLayer::new(Memory::new(), "catalog")
///     .ttl(Duration::from_secs(5))
///     .stale_while_revalidate(Duration::from_secs(30));
/// let app: Router = Router::new().route("/products/{id}", get(async || "a product")).layer(cached);
/// ```
///
/// Cloning is cheap. `M` is the kind of traffic, and is inferred.
#[derive(Clone)]
#[must_use]
pub struct SingleflightLayer<M = Http> {
    context: Arc<Context>,
    mode: M,
}

impl SingleflightLayer {
    /// Returns a layer that coalesces requests and caches nothing.
    ///
    /// `name` is part of the keys: layers with the same name share responses, and invalidate them for each other, whatever their
    /// other settings. Use one name per service, and clone the layer for routes with other settings. Around clients, use one name
    /// per upstream.
    ///
    /// # Panics
    ///
    /// If `name` is empty, or is not visible ASCII.
    pub fn new(backend: impl Backend, name: &str) -> Self {
        Self { context: Arc::new(named(backend, name, ResponseSemantics::Http)), mode: Http::default() }
    }

    /// Also coalesces `POST` and `QUERY` requests that only read, by their content.
    ///
    /// Only for routes where all such requests read. The inner service then receives [`RequestBody`](super::RequestBody), which
    /// axum's and tonic's routers accept.
    ///
    /// ```
    /// use axum::{Router, routing::post};
    /// use tower_singleflight::{BodyKey, SingleflightLayer, backend::Memory};
    ///
    /// let by_content = SingleflightLayer::new(Memory::new(), "search").body_key(BodyKey::digest());
    /// let search = async |words: String| format!("found {words}");
    /// let app: Router = Router::new().route("/search", post(search).layer(by_content));
    /// ```
    pub fn body_key(self, body_key: BodyKey) -> SingleflightLayer<HttpWithBody> {
        let layer = match body_key.failure_check() {
            Some(is_failure) => self.failure_if(is_failure),
            None => self,
        };
        SingleflightLayer { context: layer.context, mode: HttpWithBody(body_key) }
    }
}

/// Returns the state of a layer with default settings.
pub(super) fn named(backend: impl Backend, name: &str, semantics: ResponseSemantics) -> Context {
    assert!(
        CacheStatus::new(name).is_some(),
        "the name of a layer is {name:?}: use visible ASCII, such as \"catalog\""
    );
    Context::new(backend, Config::new(name, semantics))
}

impl<M> SingleflightLayer<M> {
    /// Sets how long a response is cached. Default: 0, which shares it only with requests that already wait.
    ///
    /// A response can shorten this with `Cache-Control` or `Expires`. Errors are not cached, not even a 404. To cache them, see
    /// [`share`](Self::share).
    ///
    /// A response that is requested often is refreshed shortly before it expires. So clients usually do not wait for the handler,
    /// unless it takes longer than half of this time, or a minute. [`Limits::max_detached`](super::Limits::max_detached) limits these
    /// refreshes.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.set(|config| config.cache.ttl = ttl)
    }

    /// Sets how long after its TTL a response is served while one replica refreshes it. Default: 0.
    ///
    /// Without a TTL, every response is served in this way until the window ends.
    #[doc(alias = "warmup_window")]
    pub fn stale_while_revalidate(self, window: Duration) -> Self {
        self.set(|config| config.cache.stale_while_revalidate = window)
    }

    /// Sets how long after its TTL a response replaces an error: 500, 502, 503, 504 or an error of the inner service. A page that is
    /// [removed or locked](crate::docs::caching#removed-and-locked-pages) loses its stale copy. Default: 0.
    pub fn stale_if_error(self, window: Duration) -> Self {
        self.set(|config| config.cache.stale_if_error = window)
    }

    /// Lets `Cache-Control` of the response decide whether it is shared and how long it is cached, as in RFC 9111. The TTL is then
    /// the default for responses without a lifetime. The windows for stale responses are defaults too, unless a response has
    /// `must-revalidate`, `proxy-revalidate` or `s-maxage`.
    pub fn http_caching(self, http_caching: HttpCaching) -> Self {
        self.set(|config| config.cache.http = Some(http_caching))
    }

    /// Decides for each response whether it is shared, and how long it is cached.
    ///
    /// Responses that are [never shared](super#responses), such as one with `Set-Cookie`, are not passed to `share`.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use tower_singleflight::{Share, SingleflightLayer, backend::Memory};
    /// // Redirects are cached as well.
    /// let layer = SingleflightLayer::new(Memory::new(), "links").share(|response| match response.status.as_u16() {
    ///     302 => Share::For(Duration::from_secs(60)),
    ///     _ => Share::Default,
    /// });
    /// ```
    pub fn share(self, share: impl Fn(&Parts) -> Share + Send + Sync + 'static) -> Self {
        self.set(|config| config.cache.share = Some(Arc::new(share)))
    }

    /// Treats a 2xx response as a failure if `is_failure` returns `true` for its head and its complete body. A further call adds to
    /// the earlier ones. Default: only the status counts, and the `errors` of GraphQL with its [`BodyKey`].
    ///
    /// Like a 500, such a response is not cached, waiting requests retry, and [`stale_if_error`](Self::stale_if_error) replaces it.
    ///
    /// ```
    /// # use tower_singleflight::{SingleflightLayer, backend::Memory};
    /// let layer = SingleflightLayer::new(Memory::new(), "legacy").failure_if(|_head, body| body.starts_with(br#"{"ok":false"#));
    /// ```
    ///
    /// The closure receives the body uncompressed. For that, the layer reduces the `Accept-Encoding` of the leader's request to
    /// `identity`, or to `gzip` with the feature `graphql`, and shares no response in another coding. Waiting requests receive
    /// complete bodies only, and so does the leader's client while a cached copy exists. Ranges and `HEAD` are not checked.
    pub fn failure_if(self, is_failure: impl Fn(&Parts, &[u8]) -> bool + Send + Sync + 'static) -> Self {
        self.set(|config| config.cache.body_checks.add(is_failure))
    }

    /// Sets the tags of a response, in addition to those in its header `Cache-Groups`. Default: none.
    ///
    /// [`Handle::purge_tag`] removes all responses with a tag. Layers and groups on one backend share their tags. A response with more
    /// than 500 tags is not shared.
    ///
    /// ```
    /// # use tower_singleflight::{SingleflightLayer, backend::Memory};
    /// // The page of a product, and the pages of its reviews.
    /// let layer = SingleflightLayer::new(Memory::new(), "shop").tags(|request, _response| {
    ///     let product = request.uri.path().strip_prefix("/products/").and_then(|rest| rest.split('/').next());
    ///     product.map(|id| format!("product:{id}"))
    /// });
    /// let cache = layer.handle();
    /// // cache.purge_tag("product:7").await
    /// ```
    pub fn tags<I>(self, tags: impl Fn(&request::Parts, &Parts) -> I + Send + Sync + 'static) -> Self
    where
        I: IntoIterator<Item: AsRef<str>>,
    {
        self.set(|config| config.tags.set(tags))
    }

    /// Also reads tags from a header of the response, and removes it before the client receives the response.
    ///
    /// ```
    /// # use tower_singleflight::{SingleflightLayer, TagHeader, backend::Memory};
    /// let layer = SingleflightLayer::new(Memory::new(), "shop").tag_header(TagHeader::surrogate_key());
    /// ```
    pub fn tag_header(self, header: TagHeader) -> Self {
        self.set(|config| config.tags.add_header(header))
    }

    /// Changes which requests are equal: see [`RequestKey`]. A further call adds to the earlier ones.
    pub fn key(self, key: impl Fn(RequestKey<'_>) -> RequestKey<'_> + Send + Sync + 'static) -> Self {
        self.set(|config| config.keys.add(key))
    }

    /// Sets which requests identify a user, and which users share responses: see [`Identity`].
    pub fn identity(self, identity: Identity) -> Self {
        self.set(|config| config.identity = identity)
    }

    /// Sets which cached responses a successful `POST`, `PUT`, `PATCH` or `DELETE` invalidates: see [`Invalidation`].
    pub fn invalidation(self, invalidation: Invalidation) -> Self {
        self.set(|config| config.invalidation = invalidation)
    }

    /// Sets limits of time and memory: see [`Limits`].
    pub fn limits(self, limits: Limits) -> Self {
        self.set(|config| config.limits = limits)
    }

    /// Limits how many cache misses reach the inner service concurrently, on all replicas together, so that a cold cache cannot overload the
    /// database. Default: no limit.
    ///
    /// Pass a number, or an [`ExecutionLimit`] that other layers and groups share. Further misses wait in a queue, in about the order of
    /// arrival. Hits and followers take no permit, nor do requests that are never coalesced, such as writes. [`Limits::wait_timeout`] and
    /// [`Limits::max_waiting`] bound the queue, and [`Limits::overload`] decides what happens beyond them.
    /// [Protecting the database](crate::docs::database#everything-is-cold) has the details.
    ///
    /// # Panics
    ///
    /// If it is zero.
    pub fn max_executions(self, limit: impl Into<ExecutionLimit>) -> Self {
        let limiter = self.context.limiter(limit.into());
        self.set(|config| config.limit = Some(limiter))
    }

    /// Sends a body that exceeds [`Limits::max_body`], or takes longer than half a second, to the waiting requests of all replicas while
    /// it is produced. Default: on. See [large and streamed responses](crate::docs::streams).
    ///
    /// With `false`, they receive only complete responses up to that size, and wait for them up to [`Limits::body_timeout`].
    pub fn stream_followers(self, stream_followers: bool) -> Self {
        self.set(|config| config.stream_followers = stream_followers)
    }

    /// Also shares event streams (`text/event-stream`, `multipart/x-mixed-replace`) and JSON streams such as NDJSON. Default: off.
    ///
    /// Waiting requests start immediately, and one that joins within [`Limits::join_window`] receives the stream from its start. If the
    /// leader's replica dies, a stream that differs on each run ends with an error on all replicas.
    ///
    /// ```
    /// # use axum::{Router, routing::get};
    /// # use tower_singleflight::{SingleflightLayer, backend::Memory};
    /// # let scores = async || "";
    /// let shared = SingleflightLayer::new(Memory::new(), "scores").share_streams(true);
    /// let app: Router = Router::new().route("/scores", get(scores).layer(shared));
    /// ```
    pub fn share_streams(self, share_streams: bool) -> Self {
        self.set(|config| config.keys.shares_streams = share_streams)
    }

    /// Adds the header `Cache-Status` (RFC 9211) to responses, with the layer's name and the reason for a bypass. Default: off.
    pub fn cache_status(self, cache_status: bool) -> Self {
        self.set(|config| {
            let name = CacheStatus::new(&config.keys.layer);
            config.cache_status = if cache_status { name } else { None };
        })
    }

    /// Carries context, such as a `task_local!` of outer middleware, into calls of the inner service that outlive their request.
    ///
    /// The inner service runs within the request that leads, and sees its task-local values. It runs in a task of its own for a refresh in
    /// the background, and after that request is dropped. `scope` is called within each request that may lead, and its future runs only
    /// if the inner service does. It must await the call.
    ///
    /// ```
    /// # use tower_singleflight::{SingleflightLayer, backend::Memory};
    /// tokio::task_local! {
    ///     static REQUEST_ID: String;
    /// }
    ///
    /// let layer = SingleflightLayer::new(Memory::new(), "shop").scope(|call| REQUEST_ID.scope(REQUEST_ID.get(), call));
    /// ```
    ///
    /// A value on which the response depends, such as a tenant, must also be part of the [key](Self::key).
    pub fn scope<F>(self, scope: impl Fn(InnerCall) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.set(|config| config.scope = Some(Scope::new(scope)))
    }

    /// Sets the [mode](crate::docs::rollout) in which the layer starts. Default: [`Mode::On`].
    ///
    /// The layer and its later clones get their own switch, so that routes can be rolled out one at a time. Call
    /// [`handle`](Self::handle) afterwards to [change it](Handle::set_mode) at runtime.
    ///
    /// ```
    /// # use tower_singleflight::{Mode, SingleflightLayer, backend::Memory};
    /// let layer = SingleflightLayer::new(Memory::new(), "shop").mode(Mode::Shadow);
    /// let handle = layer.handle();
    /// handle.set_mode(Mode::On);
    /// ```
    pub fn mode(self, mode: Mode) -> Self {
        self.set(|config| config.rollout.switch = ModeSwitch::new(mode))
    }

    /// Sets the share of keys that shadow mode observes. All replicas choose the same keys. Default: 1, all of them.
    ///
    /// # Panics
    ///
    /// Unless `share` is above 0 and at most 1.
    pub fn shadow_sample(self, share: f64) -> Self {
        self.set(|config| config.rollout.sample = Sample::new(share))
    }

    /// Returns a handle that invalidates cached responses, and changes the mode.
    pub fn handle(&self) -> Handle {
        Handle(Arc::clone(&self.context))
    }

    pub(crate) fn map_identity(self, map: impl FnOnce(Identity) -> Identity) -> Self {
        self.set(|config| config.identity = map(config.identity.clone()))
    }

    pub(crate) fn map_limits(self, map: impl FnOnce(Limits) -> Limits) -> Self {
        self.set(|config| config.limits = map(config.limits.clone()))
    }

    pub(crate) fn map_http_caching(self, map: impl FnOnce(HttpCaching) -> HttpCaching) -> Self {
        self.set(|config| config.cache.http = Some(map(config.cache.http.take().unwrap_or_default())))
    }

    /// Services that exist already keep their settings.
    fn set(mut self, set: impl FnOnce(&mut Config)) -> Self {
        set(&mut Arc::make_mut(&mut self.context).config);
        self
    }
}

impl<S, M: Clone> Layer<S> for SingleflightLayer<M> {
    type Service = Singleflight<S, M>;

    fn layer(&self, inner: S) -> Singleflight<S, M> {
        #[cfg(feature = "admin")]
        Layers::add(&self.context);
        Singleflight { inner, context: Arc::clone(&self.context), mode: self.mode.clone() }
    }
}

impl<M> fmt::Debug for SingleflightLayer<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleflightLayer").field("config", &self.context.config).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Memory;

    #[test]
    #[should_panic = "the name of a layer is \"\""]
    fn empty_name_panics() {
        let _ = SingleflightLayer::new(Memory::new(), "");
    }

    #[test]
    fn setting_a_clone_does_not_change_the_original() {
        let one = SingleflightLayer::new(Memory::new(), "test");
        let other = one.clone().ttl(Duration::from_secs(5));
        assert_eq!(one.context.config.cache.ttl, Duration::ZERO);
        assert_eq!(other.context.config.cache.ttl, Duration::from_secs(5));
        assert!(Arc::ptr_eq(&one.context.engine, &other.context.engine));
    }
}
