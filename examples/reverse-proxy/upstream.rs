//! The service inside the layer: a client of the upstream.

use std::{
    convert::Infallible,
    future::ready,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{
    HeaderValue, Request, Response, StatusCode, Uri, Version,
    header::{CONNECTION, CONTENT_LENGTH, HOST, TE, TRAILER, TRANSFER_ENCODING, UPGRADE},
    uri::{Authority, PathAndQuery, Scheme},
};
use http_body_util::{BodyExt, Full};
use hyper::{
    body::{Body, Incoming},
    ext::on_informational,
};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use tokio::{
    net::TcpStream,
    select,
    sync::watch,
    time::{sleep, timeout},
};
use tower::{BoxError, Service, ServiceExt, util::BoxCloneSyncService};
use tower_singleflight::backend::MemoryOrRedis;

use crate::{
    body::{Forwarded, Received, Requested, forward},
    dedicated::{Dedicated, send_once},
    failure::Failure,
    flags::Flags,
    hop,
    http2_client::Http2Client,
    informational::Sender,
    reuse::{Pooled, was_closed_as_idle},
    websocket,
};

/// Longer than the retransmission of a lost packet, and shorter than clients wait.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Shorter than the idle timeout of usual servers, so that this side closes connections. A request on a connection that the
/// server closes fails, and only a safe one without a body can be retried.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// The pauses before a request is sent again that an HTTP/2 upstream has refused. After a `GOAWAY`, a new connection helps immediately.
const RETRY_PAUSES_MS: [u64; 6] = [0, 10, 50, 150, 400, 1000];

/// The inner service. The layer clones it within `call`, so each request keeps the sender that was set before.
#[derive(Clone)]
pub struct Upstream {
    client: Arc<UpstreamClient>,
    /// The sender for the next request. A request extension would cost each cache hit several allocations.
    pub informational: Option<Sender>,
}

impl Upstream {
    /// Waits until the upstream has answered all writes, also those whose clients have left, or until they have timed out.
    pub async fn finish_writes(&self) {
        let _ = timeout(CONNECT_TIMEOUT + self.client.response_timeout, self.client.writes.closed()).await;
    }
}

impl Service<Request<Requested>> for Upstream {
    type Response = Response<Forwarded>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Requested>) -> Self::Future {
        let Self { client, informational } = self.clone();
        #[cfg(feature = "idempotency")]
        if let Some(keys) = client.idempotency.clone().filter(|_| !request.method().is_safe()) {
            let response = crate::idempotency::send(keys, client, request, informational);
            return Box::pin(async move { Ok(response.await.unwrap_or_else(Failure::into_response)) });
        }
        Box::pin(async move { Ok(client.send(request, informational).await.unwrap_or_else(Failure::into_response)) })
    }
}

/// Connects to the upstream, whatever the URI is.
pub type Connector = BoxCloneSyncService<Uri, TokioIo<TcpStream>, BoxError>;

type PoolConnector = BoxCloneSyncService<Uri, TokioIo<Pooled>, BoxError>;

/// Returns the service for the upstream.
///
/// It turns a failure into a response, because the layer shares a repeated 5xx with all waiting requests. An error would be
/// returned only to the request that caused it, and each waiting request would try again.
#[cfg_attr(not(feature = "idempotency"), expect(unused_variables, reason = "the backend stores idempotency keys"))]
pub fn new(authority: Authority, flags: &Flags, backend: &MemoryOrRedis) -> Result<Upstream, BoxError> {
    if cfg!(not(feature = "idempotency")) && flags.idempotency_scope.is_some() {
        return Err("--idempotency-scope needs a feature: build the proxy with `--features idempotency`".into());
    }

    let upstream = uri(authority.clone(), PathAndQuery::from_static("/"));
    let mut connector = HttpConnector::new();
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_nodelay(true);
    // The URI of a request contains the host that the client has requested.
    let connector = Connector::new(connector.map_request(move |_| upstream.clone()).map_err(BoxError::from));
    let pool = Client::builder(TokioExecutor::new())
        // The upstream may have processed a request whose connection has closed.
        .retry_canceled_requests(false)
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .build(PoolConnector::new(
            connector.clone().map_response(|stream: TokioIo<TcpStream>| TokioIo::new(Pooled::new(stream.into_inner()))),
        ));
    let client = Arc::new(UpstreamClient {
        pool,
        http2: flags.upstream_http2.then(|| Http2Client::start(connector.clone())),
        connector,
        authority,
        response_timeout: flags.upstream_timeout_ms,
        body_timeout: flags.body_timeout_ms,
        writes: watch::Sender::new(()),
        #[cfg(feature = "idempotency")]
        idempotency: crate::idempotency::Keys::new(backend, flags).map(Arc::new),
    });
    Ok(Upstream { client, informational: None })
}

pub struct UpstreamClient {
    pool: Client<PoolConnector, Forwarded>,
    http2: Option<Arc<Http2Client>>,
    connector: Connector,
    authority: Authority,
    response_timeout: Duration,
    pub body_timeout: Duration,
    /// Each write has a receiver until the upstream has answered it.
    pub writes: watch::Sender<()>,
    #[cfg(feature = "idempotency")]
    idempotency: Option<Arc<crate::idempotency::Keys>>,
}

impl UpstreamClient {
    /// Sends a request, and returns the response when its headers have arrived.
    ///
    /// If an HTTP/2 upstream refuses it, it is sent again, provided that its whole body is in memory.
    pub async fn send(
        &self,
        request: Request<Requested>,
        informational: Option<Sender>,
    ) -> Result<Response<Forwarded>, Failure> {
        let _write = (!request.method().is_safe()).then(|| self.writes.subscribe());
        if self.http2.is_none() || !(request.body().is_end_stream() || has_key(&request)) {
            return self.attempt(request, informational).await;
        }

        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(|error| Failure::IncompleteRequest(error.into()))?;
        let trailers = body.trailers().cloned();
        let content = Full::new(body.to_bytes());
        let mut pauses = RETRY_PAUSES_MS.into_iter();
        loop {
            let body = match trailers.clone() {
                Some(trailers) => Requested::new(content.clone().with_trailers(ready(Some(Ok(trailers))))),
                None => Requested::new(content.clone()),
            };
            let response = self.attempt(Request::from_parts(head.clone(), body), informational.clone()).await;
            match (&response, pauses.next()) {
                (Err(Failure::Refused(_)), Some(pause)) => sleep(Duration::from_millis(pause)).await,
                _ => return response,
            }
        }
    }

    async fn attempt(
        &self,
        mut request: Request<Requested>,
        informational: Option<Sender>,
    ) -> Result<Response<Forwarded>, Failure> {
        let dedicated = request.extensions_mut().remove::<Dedicated>();
        let is_websocket = request.headers().contains_key(UPGRADE);
        let http2 = if dedicated.is_none() && !is_websocket { self.http2.as_ref() } else { None };
        self.address(&mut request, http2.is_some());
        let (head, body) = request.into_parts();
        let (body, sent) = forward(body.map_err(axum::Error::into_inner), self.body_timeout);
        let mut request = Request::from_parts(head, body);
        let response = async {
            if let Some(http2) = http2 {
                return http2.send(request, informational).await;
            }
            // A WebSocket client may take any status but 101 for a refusal.
            if !is_websocket && let Some(sender) = informational {
                on_informational(&mut request, move |head| sender.send(head.status(), head.version(), head.headers()));
            }
            let response = match dedicated {
                _ if is_websocket => websocket::open(request, &self.connector, self.body_timeout).await,
                Some(connection) => connection.send(request, &self.connector).await,
                // If the upstream closed a pooled connection just now, nobody could tell whether the request had an effect.
                None if has_key(&request) => send_once(request, &self.connector).await,
                None => self.send_pooled(request).await,
            };
            Ok(response?.map(Received::Left))
        };
        let timeout = async {
            let _ = sent.await;
            sleep(self.response_timeout).await;
        };
        let mut response = select! {
            response = response => response?,
            () = timeout => return Err(Failure::ResponseTimeout),
        };
        if response.status() == StatusCode::SWITCHING_PROTOCOLS && !is_websocket {
            return Err(Failure::ProtocolSwitch);
        }
        let version = std::mem::replace(response.version_mut(), Version::HTTP_11);
        hop::add_via(response.headers_mut(), version);
        Ok(response.map(|body| forward(body, self.body_timeout).0))
    }

    /// Sends a request on a pooled connection. If the upstream closes that just then, a safe request without a body is retried on a new one.
    async fn send_pooled(&self, request: Request<Forwarded>) -> Result<Response<Incoming>, Failure> {
        let (head, body) = request.into_parts();
        let retry = (head.method.is_safe() && body.is_end_stream()).then(|| head.clone());
        match (self.pool.request(Request::from_parts(head, body)).await, retry) {
            (Err(error), Some(head)) if was_closed_as_idle(&error) => {
                Dedicated::default().send(Request::from_parts(head, Forwarded::default()), &self.connector).await
            }
            (response, _) => Ok(response?),
        }
    }

    /// Addresses a request to the upstream. The requested host remains in `Host`, or in the URI for HTTP/2.
    fn address(&self, request: &mut Request<Requested>, http2: bool) {
        let path = request.uri().path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
        if http2 {
            let authority = request.uri().authority().unwrap_or(&self.authority).clone();
            *request.uri_mut() = uri(authority, path);
            *request.version_mut() = Version::HTTP_2;
            request.headers_mut().remove(HOST);
            return;
        }
        *request.uri_mut() = uri(self.authority.clone(), path);
        *request.version_mut() = Version::HTTP_11;
        let authority = || self.authority.as_str().try_into().expect("an authority is visible ASCII");
        request.headers_mut().entry(HOST).or_insert_with(authority);
        // Trailers need chunks. So does a body of unknown length, which hyper would otherwise omit from a GET.
        let headers = request.headers();
        if !request.body().is_end_stream() && (!headers.contains_key(CONTENT_LENGTH) || headers.contains_key(TRAILER)) {
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        if request.headers().contains_key(TE) {
            request.headers_mut().append(CONNECTION, HeaderValue::from_static("te"));
        }
    }
}

/// Returns whether the layer for idempotency keys has admitted a request, and has buffered its body.
#[cfg(feature = "idempotency")]
fn has_key<B>(request: &Request<B>) -> bool {
    request.extensions().get::<tower_singleflight::idempotency::IdempotencyKey>().is_some()
}

#[cfg(not(feature = "idempotency"))]
fn has_key<B>(_: &Request<B>) -> bool {
    false
}

fn uri(authority: Authority, path: PathAndQuery) -> Uri {
    let uri = Uri::builder().scheme(Scheme::HTTP).authority(authority).path_and_query(path);
    uri.build().expect("a URI with these three parts is valid")
}
