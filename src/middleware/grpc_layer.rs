//! The layer for gRPC, with all its settings.

use std::{fmt, sync::Arc, time::Duration};

use http::{request, response};
use tower_layer::Layer;

use super::{
    coalesce::context::Context,
    config::Config,
    handle::Handle,
    layer::named,
    limits::Limits,
    request::{
        grpc_key::{CallKeys, MethodPattern},
        identity::Identity,
    },
    response::semantics::ResponseSemantics,
    scope::{InnerCall, Scope},
    service::{Grpc, Singleflight},
};
use crate::{
    backend::Backend,
    group::ExecutionLimit,
    semantics::{grpc::response::ShareableCodes, headers::header_name},
};

/// Coalesces identical unary gRPC calls, on one replica and across replicas.
///
/// On the wire a call that reads looks like one that writes or streams. So only the [methods](Self::methods) that you list are
/// coalesced, and all others pass through.
///
/// ```
/// use std::time::Duration;
///
/// use tower_singleflight::{GrpcSingleflightLayer, backend::Memory};
///
/// let layer = GrpcSingleflightLayer::new(Memory::new(), "greeter")
///     .methods(["/hello.Greeter/SayHello", "/hello.Greeter/Get*"])
///     .ttl(Duration::from_secs(5));
/// // tonic::transport::Server::builder().layer(layer).add_service(..)
/// ```
///
/// Two calls are equal if their method, message, encodings and declared [metadata](Self::metadata) are equal.
/// All callers receive the same message, metadata and trailers. Each caller keeps its own deadline.
/// A status other than `OK` is returned only to the call that produced it, and waiting calls try again.
///
/// A call with `authorization` or a similar header passes through, unless [`Identity`] changes that. Callers that
/// differ only in their TLS certificate share responses: separate them with [`Identity::partition_by`].
#[derive(Clone)]
#[must_use]
pub struct GrpcSingleflightLayer {
    context: Arc<Context>,
    calls: Arc<CallKeys>,
}

impl GrpcSingleflightLayer {
    /// Returns a layer that coalesces no calls until [methods](Self::methods) are listed.
    ///
    /// `name` is part of the keys: replicas with the same name share responses, and layers with different names do not. Around
    /// clients, use one name per upstream.
    ///
    /// # Panics
    ///
    /// If `name` is empty, or is not visible ASCII.
    pub fn new(backend: impl Backend, name: &str) -> Self {
        let calls = CallKeys { methods: Vec::new(), metadata: Vec::new(), max_message: 64 << 10 };
        let context = named(backend, name, ResponseSemantics::Grpc(ShareableCodes::default()));
        Self { context: Arc::new(context), calls: Arc::new(calls) }
    }

    /// Adds methods to coalesce: `/hello.Greeter/SayHello`, or with `*` at the end all methods with this prefix.
    ///
    /// The methods must be unary and only read. For server streams, see [`share_streams`](Self::share_streams).
    ///
    /// # Panics
    ///
    /// If a path has another form.
    pub fn methods<'a>(self, paths: impl IntoIterator<Item = &'a str>) -> Self {
        self.set_calls(|calls| calls.methods.extend(patterns("methods", paths)))
    }

    /// Adds server-streaming methods to coalesce, in the same form as [`methods`](Self::methods). They must only read.
    ///
    /// Equal calls share one stream with its final status, whatever that is. One that joins within [`Limits::join_window`] receives it from
    /// its start. Streams are not cached. See [large and streamed responses](crate::docs::streams).
    ///
    /// # Panics
    ///
    /// If a path has another form.
    pub fn share_streams<'a>(self, paths: impl IntoIterator<Item = &'a str>) -> Self {
        let methods = patterns("share_streams", paths);
        self.set(|config| config.stream_methods.extend(methods.clone()))
            .set_calls(|calls| calls.methods.extend(methods))
    }

    /// Adds metadata to the key, for handlers that read it.
    ///
    /// # Panics
    ///
    /// If a name is not a valid header name.
    pub fn metadata<'a>(self, names: impl IntoIterator<Item = &'a str>) -> Self {
        self.set_calls(|calls| calls.metadata.extend(names.into_iter().map(|name| header_name("metadata", name))))
    }

    /// Sets the maximum size of a request message. A larger call passes through. Default: 64 KiB.
    ///
    /// # Panics
    ///
    /// If `bytes` is zero.
    pub fn max_message(self, bytes: usize) -> Self {
        assert!(bytes > 0, "`max_message` must be more than zero");
        self.set_calls(|calls| calls.max_message = bytes)
    }

    /// Also shares responses with these status codes, and caches them for a tenth of the TTL, at most 5 s. Default: none.
    ///
    /// # Panics
    ///
    /// If a code is not `INVALID_ARGUMENT` (3), `NOT_FOUND` (5), `ALREADY_EXISTS` (6), `FAILED_PRECONDITION` (9),
    /// `OUT_OF_RANGE` (11) or `UNIMPLEMENTED` (12). The others are about one call.
    pub fn share_codes(self, codes: impl IntoIterator<Item = u32>) -> Self {
        let mut shareable = ShareableCodes::default();
        for code in codes {
            assert!(shareable.add(code), "`share_codes`: a response with the code {code} is never shared");
        }
        self.set(|config| config.semantics = ResponseSemantics::Grpc(shareable))
    }

    /// Sets how long a response is cached. Default: 0, which shares it only with calls that already wait.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.set(|config| config.cache.ttl = ttl)
    }

    /// Sets how long after its TTL a response is served while one replica refreshes it. Default: 0.
    pub fn stale_while_revalidate(self, window: Duration) -> Self {
        self.set(|config| config.cache.stale_while_revalidate = window)
    }

    /// Sets the tags of a reply, in addition to those in its metadata `cache-groups`. Default: none.
    ///
    /// The closure receives the heads of the call and of the reply. [`Handle::purge_tag`] removes all replies with a tag.
    ///
    /// ```
    /// # use tower_singleflight::{GrpcSingleflightLayer, backend::Memory};
    /// // `cache.purge_tag("/shop.Prices/GetPrice")` removes all replies of the method.
    /// let layer = GrpcSingleflightLayer::new(Memory::new(), "shop").tags(|call, _reply| [call.uri.path().to_owned()]);
    /// let cache = layer.handle();
    /// ```
    pub fn tags<I>(self, tags: impl Fn(&request::Parts, &response::Parts) -> I + Send + Sync + 'static) -> Self
    where
        I: IntoIterator<Item: AsRef<str>>,
    {
        self.set(|config| config.tags.set(tags))
    }

    /// Returns a handle that purges cached replies by tag.
    pub fn handle(&self) -> Handle {
        Handle(Arc::clone(&self.context))
    }

    /// Sets which calls identify a user, and which users share responses: see [`Identity`].
    pub fn identity(self, identity: Identity) -> Self {
        self.set(|config| config.identity = identity)
    }

    /// Sets limits of time and memory: see [`Limits`].
    pub fn limits(self, limits: Limits) -> Self {
        self.set(|config| config.limits = limits)
    }

    /// Limits how many cache misses run concurrently on all replicas together, like
    /// [`SingleflightLayer::max_executions`](super::SingleflightLayer::max_executions).
    ///
    /// # Panics
    ///
    /// If it is zero.
    pub fn max_executions(self, limit: impl Into<ExecutionLimit>) -> Self {
        let limiter = self.context.limiter(limit.into());
        self.set(|config| config.limit = Some(limiter))
    }

    /// Carries task-local values into calls that outlive their request, like [`SingleflightLayer::scope`](super::SingleflightLayer::scope).
    pub fn scope<F>(self, scope: impl Fn(InnerCall) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.set(|config| config.scope = Some(Scope::new(scope)))
    }

    /// Services that exist already keep their settings.
    fn set(mut self, set: impl FnOnce(&mut Config)) -> Self {
        set(&mut Arc::make_mut(&mut self.context).config);
        self
    }

    fn set_calls(mut self, set: impl FnOnce(&mut CallKeys)) -> Self {
        set(Arc::make_mut(&mut self.calls));
        self
    }
}

fn patterns<'a>(setting: &str, paths: impl IntoIterator<Item = &'a str>) -> Vec<MethodPattern> {
    let pattern = |path: &str| match MethodPattern::new(path) {
        Some(pattern) => pattern,
        None => panic!("`{setting}` needs paths such as \"/hello.Greeter/Say*\", and got {path:?}"),
    };
    paths.into_iter().map(pattern).collect()
}

impl<S> Layer<S> for GrpcSingleflightLayer {
    type Service = Singleflight<S, Grpc>;

    fn layer(&self, inner: S) -> Singleflight<S, Grpc> {
        #[cfg(feature = "admin")]
        super::inspect::Layers::add(&self.context);
        Singleflight { inner, context: Arc::clone(&self.context), mode: Grpc(Arc::clone(&self.calls)) }
    }
}

impl fmt::Debug for GrpcSingleflightLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcSingleflightLayer").field("config", &self.context.config).finish_non_exhaustive()
    }
}
