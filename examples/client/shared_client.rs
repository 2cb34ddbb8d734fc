//! A reqwest client that shares responses with the clients of other workers.
//!
//! You can copy this file as it is. It needs `http`, `reqwest`, and `tower` with its feature `util`.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use reqwest::{Body, Client, Request, Response, ResponseBuilderExt, Url};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{RequestKey, SingleflightLayer};

/// Wraps a `Client`, whose default headers, cookies and redirects the layer cannot see.
#[derive(Clone)]
pub struct SharedClient {
    client: Client,
    layer: SingleflightLayer,
}

impl SharedClient {
    /// Only requests with the same `account`, URL and headers share responses.
    pub fn new(client: Client, account: &str, layer: SingleflightLayer) -> Self {
        let account = account.to_owned();
        Self { client, layer: layer.outgoing().key(move |key| request_key(key, &account)) }
    }

    /// Sends a request like `Client::execute`, through the layer.
    pub async fn execute(&self, request: Request) -> reqwest::Result<Response> {
        let client = self.client.clone();
        let has_own_validator = is_conditional(request.headers());
        let service = self.layer.layer(service_fn(move |request| send(client.clone(), request, has_own_validator)));
        let requested = request.url().clone();
        let (mut head, body) = service.oneshot(request.try_into()?).await?.into_parts();

        let url = head.extensions.remove::<Url>().unwrap_or(requested);
        let with_url = http::Response::builder().url(url).body(()).expect("it has no headers");
        head.extensions.extend(with_url.into_parts().0.extensions);
        Ok(http::Response::from_parts(head, Body::wrap(body)).into())
    }
}

/// Adds the account and the headers, because APIs take arguments in headers without listing them in `Vary`.
fn request_key<'a>(key: RequestKey<'a>, account: &str) -> RequestKey<'a> {
    let headers = &key.head().headers;
    // The layer would remove the caller's validator to fetch a whole response, and APIs often charge for a 200 but not for a 304.
    // A write that bypasses still invalidates its URL.
    if is_conditional(headers) {
        return key.bypass();
    }

    let mut lines: Vec<_> = headers.iter().filter(|(name, _)| is_argument(name)).collect();
    // The sort is stable, so the values of a repeated header keep their order.
    lines.sort_by_key(|(name, _)| name.as_str());

    // Without this label, a request without headers would receive what a replica that keys only on the account has stored.
    let key = key.part(account).part("headers");
    // Not `key.header(name)`, which would stop requests with a credential such as `X-Api-Key` from bypassing.
    lines.into_iter().fold(key, |key, (name, value)| key.part(name).part(value))
}

/// Returns whether a header may select the response.
fn is_argument(name: &HeaderName) -> bool {
    match name.as_str() {
        // A request with these or other credentials bypasses, unless the layer's `Identity` says otherwise.
        "authorization" | "cookie" | "proxy-authorization" => false,
        // The layer handles these for each request.
        "cache-control" | "range" => false,
        // Trace and request ids differ for each request, so nothing would be shared. Add any others that you send.
        "b3" | "sentry-trace" | "traceparent" | "tracestate" | "uber-trace-id" => false,
        "x-amzn-trace-id" | "x-cloud-trace-context" => false,
        "client-request-id" | "request-id" | "x-correlation-id" | "x-ms-client-request-id" | "x-request-id" => false,
        name => !name.starts_with("x-b3-") && !name.starts_with("x-datadog-"),
    }
}

fn is_conditional(headers: &HeaderMap) -> bool {
    let conditions = ["if-match", "if-modified-since", "if-none-match", "if-range", "if-unmodified-since"];
    conditions.into_iter().any(|name| headers.contains_key(name))
}

/// `has_own_validator` is false if any validator in the request was added by the layer.
async fn send(
    client: Client,
    request: http::Request<Body>,
    has_own_validator: bool,
) -> reqwest::Result<http::Response<Body>> {
    let request = Request::try_from(request)?;
    let requested = request.url().clone();
    let retry = if request.method().is_safe() && !has_own_validator { request.try_clone() } else { None };
    let mut response = client.execute(request).await?;
    if *response.url() == requested {
        return Ok(response.into());
    }

    // The target of a redirect cannot confirm the cached response of another URL. A 304 that the caller asked for is its answer.
    if let (Some(mut retry), StatusCode::NOT_MODIFIED) = (retry, response.status()) {
        retry.headers_mut().remove(header::IF_NONE_MATCH);
        retry.headers_mut().remove(header::IF_MODIFIED_SINCE);
        response = client.execute(retry).await?;
    }
    // The layer never shares a response with `Vary: *`, whatever its settings.
    response.headers_mut().append(header::VARY, HeaderValue::from_static("*"));
    let url = response.url().clone();
    response.extensions_mut().insert(url);
    Ok(response.into())
}
