//! An HTTP client that shares responses with the clients of other workers.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header::AUTHORIZATION};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::{
    client::legacy::{self, Client},
    rt::TokioExecutor,
};
use tower::{BoxError, ServiceBuilder, ServiceExt, util::BoxCloneSyncService};
use tower_singleflight::{HttpCaching, Outcome, SingleflightLayer, middleware::ResponseBody};

/// The number of requests that were sent to an upstream, over HTTP and gRPC.
pub static UPSTREAM_REQUESTS: AtomicUsize = AtomicUsize::new(0);

pub type HttpClient = BoxCloneSyncService<Request<Empty<Bytes>>, Response<ResponseBody<Incoming>>, legacy::Error>;

pub fn new(singleflight: SingleflightLayer) -> HttpClient {
    // The upstream decides how long its responses are cached. The application may ask for a fresh one with `no-cache`.
    let singleflight = singleflight.outgoing().http_caching(HttpCaching::new().request_directives(true));
    let client = ServiceBuilder::new()
        .layer(singleflight)
        .map_request(authorize)
        .service(Client::builder(TokioExecutor::new()).build_http());
    BoxCloneSyncService::new(client)
}

/// Adds the token that all workers share. Outside the layer it would make the requests bypass.
fn authorize<B>(mut request: Request<B>) -> Request<B> {
    UPSTREAM_REQUESTS.fetch_add(1, Ordering::Relaxed);
    request.headers_mut().entry(AUTHORIZATION).or_insert(HeaderValue::from_static("Bearer workers"));
    request
}

/// Sends a request, and returns its outcome.
pub async fn send(client: HttpClient, request: Request<Empty<Bytes>>) -> Result<String, BoxError> {
    let (head, body) = client.oneshot(request).await?.into_parts();
    body.collect().await?;
    let outcome = head.extensions.get().map(Outcome::to_string).unwrap_or_default();
    Ok(if head.status.is_success() { outcome } else { format!("{outcome} ({})", head.status) })
}
