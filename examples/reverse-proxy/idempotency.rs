//! `--idempotency-scope`: a retried write reaches the upstream once.

use std::sync::Arc;

use http::{HeaderName, Request, Response, header::CONTENT_LENGTH};
use hyper::body::Body;
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{IdempotencyLayer, backend::MemoryOrRedis, middleware::RequestBody};

use crate::{
    body::{Forwarded, Requested, forward},
    failure::Failure,
    hop::NAME,
    informational::Sender,
    upstream::UpstreamClient,
};

/// Marks the response to a request that has not left the proxy.
#[derive(Clone)]
struct NotSent;

pub fn layer(backend: MemoryOrRedis, scope: HeaderName) -> IdempotencyLayer {
    IdempotencyLayer::new(backend, NAME, move |head| {
        // With several lines, the upstream might choose another user than the proxy.
        let mut lines = head.headers.get_all(&scope).iter();
        lines.next().filter(|_| lines.next().is_none()).cloned()
    })
    .exempt(|head| head.extensions.get::<NotSent>().is_some())
}

/// Sends a request through the layer. After a failure on an open connection, the outcome is unknown.
pub async fn send(
    layer: IdempotencyLayer,
    client: Arc<UpstreamClient>,
    request: Request<Requested>,
    informational: Option<Sender>,
) -> Result<Response<Forwarded>, Failure> {
    let body_timeout = client.body_timeout;
    let upstream = service_fn(move |request: Request<RequestBody<Requested>>| {
        let client = client.clone();
        let informational = informational.clone();
        async move {
            match client.send(request.map(Requested::new), informational).await {
                Err(failure @ (Failure::Unreachable(_) | Failure::ConnectTimeout)) => {
                    let mut response = failure.into_response::<Forwarded>();
                    response.extensions_mut().insert(NotSent);
                    Ok(response)
                }
                response => response,
            }
        }
    });

    let (mut head, body) = layer.layer(upstream).oneshot(request).await?.into_parts();
    // A forwarded body does not tell its length.
    if let Some(length) = body.size_hint().exact().filter(|length| *length > 0) {
        head.headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    Ok(Response::from_parts(head, forward(Box::pin(body), body_timeout).0))
}
