//! The layer and its settings.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{StatusCode, request, response};
use tower_layer::Layer;

use super::{
    handle::IdempotencyHandle,
    lease::Keys,
    service::{Config, Idempotency},
    transaction::Harmless,
};
use crate::{backend::Backend, engine::MIN_LEASE_TTL, middleware::Strings};

/// Runs the handler once for each `Idempotency-Key`, and replays its response to retries on any replica.
///
/// It applies to all requests with that header, except those with a safe method such as `GET`. Unlike
/// [`SingleflightLayer`](crate::SingleflightLayer), it fails closed: without Redis the client receives 503, and the handler does not run.
/// Read the [guide](crate::docs::locks#idempotency-keys) before you rely on it. The [module](crate::idempotency) lists all responses.
///
/// ```
/// use axum::{Router, routing::post};
/// use tower_singleflight::{IdempotencyLayer, backend::Memory};
///
/// /// Your authentication middleware, outside this layer, inserts it.
/// #[derive(Clone)]
/// struct Account(String);
///
/// let idempotency = IdempotencyLayer::new(Memory::new(), "payments", |head| {
///     head.extensions.get::<Account>().map(|account| account.0.clone())
/// });
/// let app: Router = Router::new().route("/payments", post(async || "paid")).layer(idempotency.require_key(true));
/// ```
///
/// # Requests and responses
///
/// `"abc"` and `abc` are the same key. A retry may differ from the first request in its headers, and in the outer
/// boundary of a multipart body. Responses are buffered with their trailers, so the layer does not suit event streams.
///
/// The handler runs in its caller's task. If that caller leaves, or is not polled for 750 ms or a quarter of the lease, the handler
/// continues in a task of its own, so a timeout outside the layer does not cancel it. There it keeps the request's `tracing` span, but has
/// task-local values only if you set them inside this layer, or in the [`scope`](crate::SingleflightLayer::scope) of a `SingleflightLayer`
/// outside. [`drain`](crate::docs::production#graceful-shutdown) this layer's backend before the process exits, or the exit cuts off a
/// handler whose client has left.
///
/// After rejecting an HTTP/1 request, the layer discards the rest of its body for up to 10 s, because the client would miss the error
/// if the connection closed.
///
/// # Storage
///
/// Invalidations, purges, modes and local caches never affect idempotency keys. A full Redis refuses new keys, but
/// still stores the responses of running requests. `Memory` applies its limits separately to idempotency keys, and
/// refuses new keys instead of evicting any.
///
/// If Redis fails while the handler runs, the client still receives the response, after up to
/// [`lease_ttl`](Self::lease_ttl). The replica keeps trying to store the response for an hour. Until it succeeds,
/// retries receive `outcome-unknown`. The log omits the scope of such a key, because the scope may be a credential.
///
/// # Metrics
///
/// In the [metric](crate::docs::observability#metrics) `singleflight_requests_total`, a key's first request counts as `led`, a replay as
/// `hit`, a waiting duplicate as `followed`, and a write without a key as `bypassed`. The layer's own errors count as `refused`.
///
/// The series with `reason="outcome_unknown"` starts at zero, and the example's
/// [alert rules](crate::docs::observability#dashboard-and-alerts) fire when it rises. It counts refused retries, so only the log shows an
/// unknown outcome whose client never retries.
#[derive(Clone)]
#[must_use]
pub struct IdempotencyLayer(Config);

impl IdempotencyLayer {
    /// Returns a layer whose keys are stored under `name`, which must be the same on all replicas.
    ///
    /// `scope` returns the authenticated user or tenant of a request. Equal keys of different scopes are unrelated, so nobody can replay
    /// the response of another by guessing a key. A request with a key and without a scope, or with an empty one, receives 400.
    /// The layer may call `scope` again without the extensions, to learn whether it reads one. It catches a panic then, which the panic
    /// hook still reports once, so return `None` instead.
    ///
    /// # Panics
    ///
    /// Panics if `backend` is a custom backend. Only `Redis` and `Memory` can store idempotency keys.
    pub fn new<T: AsRef<[u8]>>(
        backend: impl Backend,
        name: &str,
        scope: impl Fn(&request::Parts) -> Option<T> + Send + Sync + 'static,
    ) -> Self {
        Self(Config {
            keys: Keys::new(&backend.into_any_backend(), name),
            scope: Arc::new(move |head| scope(head).map(|scope| Bytes::copy_from_slice(scope.as_ref()))),
            is_exempt: Arc::new(|head| matches!(head.status, StatusCode::UNAUTHORIZED | StatusCode::TOO_MANY_REQUESTS)),
            harmless: Harmless::default(),
            requires_key: false,
            reruns: false,
            wait_timeout: Duration::from_secs(10),
            max_request_body: 1 << 20,
            max_response_body: 1 << 20,
        })
    }

    /// Answers a `POST` or `PATCH` without a key with 400. Default: `false`, so that such a request runs without protection.
    pub fn require_key(mut self, is_required: bool) -> Self {
        self.0.requires_key = is_required;
        self
    }

    /// Sets how long a key is remembered after its request has ended. A later retry runs the handler again. Default: 24 hours.
    ///
    /// It should outlast your clients' retries. Responses are stored uncompressed and are never evicted, so size Redis for all responses
    /// of this period.
    ///
    /// # Panics
    ///
    /// Panics if `retention` is zero.
    pub fn retention(mut self, retention: Duration) -> Self {
        assert!(!retention.is_zero(), "`retention` is zero, so each retry would run again: set how long clients retry");
        self.0.keys.retention = retention;
        self
    }

    /// Sets how long a duplicate waits for the first request before it receives 409. With zero, it does not wait. Default: 10 s.
    ///
    /// Keep it below your clients' request timeout. A waiting duplicate is woken by a message, and also polls once a second.
    pub fn wait_timeout(mut self, timeout: Duration) -> Self {
        self.0.wait_timeout = timeout;
        self
    }

    /// Sets how long a replica may be silent before the outcome of its running requests counts as unknown. Handlers may run for longer,
    /// because the lease is renewed. Default: 5 s.
    ///
    /// Keep it above your longest process pause. Renewal costs one round trip every third of `ttl`. If a silent replica was only paused,
    /// later retries receive its response after all.
    ///
    /// # Panics
    ///
    /// Panics if `ttl` is shorter than 10 ms.
    pub fn lease_ttl(mut self, ttl: Duration) -> Self {
        assert!(
            ttl >= MIN_LEASE_TTL,
            "`lease_ttl` is {ttl:?}, which leaves no time to renew the lease: set at least {MIN_LEASE_TTL:?}"
        );
        self.0.keys.lease_ttl = ttl;
        self
    }

    /// Sets the size in bytes above which a request with a key receives 413. Default: 1 MiB.
    pub fn max_request_body(mut self, bytes: usize) -> Self {
        self.0.max_request_body = bytes;
        self
    }

    /// Sets the size in bytes of the largest response body that is stored. A larger one still reaches its client, but retries receive
    /// the problem `response-too-large`. Default: 1 MiB.
    ///
    /// That problem has `Idempotent-Replayed: true`, the original `Location`, and the JSON member `original_status`.
    pub fn max_response_body(mut self, bytes: usize) -> Self {
        self.0.max_response_body = bytes;
        self
    }

    /// Names the responses after which the handler has certainly had **no effect**, such as a failed validation. They are not stored, and
    /// the key can be used again, also for a corrected request. Default: 401 and 429, which the closure replaces.
    ///
    /// Any other 5xx or 408 may have had an effect, so its outcome is [unknown](crate::idempotency#unknown-outcomes). All other
    /// responses are stored.
    pub fn exempt(mut self, is_exempt: impl Fn(&response::Parts) -> bool + Send + Sync + 'static) -> Self {
        self.0.is_exempt = Arc::new(is_exempt);
        self
    }

    /// Declares types of extensions that hold **no transaction**, such as a session or a pool. Repeated calls add further types.
    /// Default: none.
    ///
    /// Any other unknown type may belong to [outer middleware that commits later](crate::idempotency#middleware-outside), so no
    /// success is stored beside it. Write each name as the log prints it, or use
    /// [`type_name`](std::any::type_name). The declarations of a `SingleflightLayer` mean something else, and do not count here.
    ///
    /// # Panics
    ///
    /// If a name lacks its path, as `"Config"` does.
    pub fn ignore_extensions(mut self, names: impl Strings) -> Self {
        names.into_iter().for_each(|name| self.0.harmless.declared.declare(name.as_ref()));
        self
    }

    /// Runs the handler again for a retry whose outcome is unknown. Default: `false`.
    ///
    /// Enable it only if the handler checks the [key](super::IdempotencyKey) in its own transaction. The first attempt may have had its
    /// effect, and may even still be running.
    pub fn rerun_unknown(mut self, reruns: bool) -> Self {
        self.0.reruns = reruns;
        self
    }

    /// Returns the handle through which the application resolves unknown outcomes. Call it after [`retention`](Self::retention).
    pub fn handle(&self) -> IdempotencyHandle {
        IdempotencyHandle(self.0.keys.clone())
    }
}

impl<S> Layer<S> for IdempotencyLayer {
    type Service = Idempotency<S>;

    fn layer(&self, inner: S) -> Idempotency<S> {
        Idempotency { inner, config: Arc::new(self.0.clone()) }
    }
}

impl fmt::Debug for IdempotencyLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IdempotencyLayer").field(&self.0.keys).finish()
    }
}
