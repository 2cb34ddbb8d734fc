//! `--idempotency-scope`: a retried write reaches the upstream once.

use std::{any::type_name, sync::Arc};

use http::{HeaderName, Request, Response, header::CONTENT_LENGTH};
use hyper::body::Body;
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{
    IdempotencyLayer, backend::MemoryOrRedis, idempotency::IdempotencyKey, middleware::RequestBody,
};

use crate::{
    body::{Forwarded, Requested, forward},
    dedicated::Dedicated,
    failure::Failure,
    flags::Flags,
    hop::NAME,
    informational::Sender,
    upstream::UpstreamClient,
};

/// Marks the response to a request that the upstream has not processed.
#[derive(Clone)]
struct NotSent;

pub struct Keys {
    layer: IdempotencyLayer,
    scope: HeaderName,
}

impl Keys {
    pub fn new(backend: &MemoryOrRedis, flags: &Flags) -> Option<Self> {
        let scope = flags.idempotency_scope.clone()?;
        let header = scope.clone();
        let exempt = flags.idempotency_exempt.clone();
        let layer = IdempotencyLayer::new(backend.clone(), NAME, move |head| {
            // With several lines, the upstream might choose another user than the proxy.
            let mut lines = head.headers.get_all(&header).iter();
            lines.next().filter(|_| lines.next().is_none()).cloned()
        })
        .ignore_extensions([type_name::<Dedicated>()])
        .exempt(move |head| head.extensions.get::<NotSent>().is_some() || exempt.contains(&head.status));
        Some(Self { layer, scope })
    }

    /// Logs the command that settles a key. A scope that looks like a credential stays out of the log.
    fn log_unknown(&self, key: &IdempotencyKey) {
        let header = self.scope.as_str();
        let is_secret =
            ["auth", "cookie", "key", "secret", "session", "token"].iter().any(|word| header.contains(word));
        let scope =
            if is_secret { format!("<{header}>") } else { format!("{:?}", String::from_utf8_lossy(key.scope())) };
        eprintln!(
            "the outcome of the key {:?} in the scope {scope} is unknown: check the upstream, and then run \
             `reverse-proxy --redis URL release SCOPE KEY`, or `resolve SCOPE KEY STATUS BODY`",
            key.key()
        );
    }
}

/// Sends a request through the layer. After a failure that the upstream may have noticed, the outcome is unknown.
pub async fn send(
    keys: Arc<Keys>,
    client: Arc<UpstreamClient>,
    request: Request<Requested>,
    informational: Option<Sender>,
) -> Result<Response<Forwarded>, Failure> {
    // The write counts from here, because the layer reads its body and may wait for a duplicate.
    let _write = client.writes.subscribe();
    let body_timeout = client.body_timeout;
    let log = Arc::clone(&keys);
    let upstream = service_fn(move |request: Request<RequestBody<Requested>>| {
        let client = client.clone();
        let log = log.clone();
        let informational = informational.clone();
        async move {
            let key = request.extensions().get::<IdempotencyKey>().cloned();
            match (client.send(request.map(Requested::new), informational).await, key) {
                (Err(failure @ (Failure::Unreachable(_) | Failure::ConnectTimeout | Failure::Refused(_))), _) => {
                    let mut response = failure.into_response::<Forwarded>();
                    response.extensions_mut().insert(NotSent);
                    Ok(response)
                }
                (Err(failure), Some(key)) => {
                    log.log_unknown(&key);
                    Err(failure)
                }
                (response, _) => response,
            }
        }
    });

    let (mut head, body) = keys.layer.layer(upstream).oneshot(request).await?.into_parts();
    head.extensions.get().inspect(|key| keys.log_unknown(key));
    // A forwarded body does not tell its length.
    if let Some(length) = body.size_hint().exact().filter(|length| *length > 0) {
        head.headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    Ok(Response::from_parts(head, forward(Box::pin(body), body_timeout).0))
}
