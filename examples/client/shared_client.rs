//! A reqwest client that shares responses with the clients of other workers.
//!
//! You can copy this file as it is. It needs `http`, `reqwest`, and `tower` with its feature `util`.

use http::{HeaderValue, StatusCode, header};
use reqwest::{Body, Client, Request, Response, ResponseBuilderExt, Url};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::SingleflightLayer;

/// Wraps a `Client`, whose default headers, cookies and redirects the layer cannot see.
#[derive(Clone)]
pub struct SharedClient {
    client: Client,
    layer: SingleflightLayer,
}

impl SharedClient {
    /// Only clients with the same `account` share responses.
    pub fn new(client: Client, account: &str, layer: SingleflightLayer) -> Self {
        let account = account.to_owned();
        Self { client, layer: layer.outgoing().key(move |key| key.part(&account)) }
    }

    /// Sends a request like `Client::execute`, through the layer.
    pub async fn execute(&self, request: Request) -> reqwest::Result<Response> {
        let client = self.client.clone();
        let service = self.layer.layer(service_fn(move |request| send(client.clone(), request)));
        let requested = request.url().clone();
        let (mut head, body) = service.oneshot(request.try_into()?).await?.into_parts();

        let url = head.extensions.remove::<Url>().unwrap_or(requested);
        let with_url = http::Response::builder().url(url).body(()).expect("it has no headers");
        head.extensions.extend(with_url.into_parts().0.extensions);
        Ok(http::Response::from_parts(head, Body::wrap(body)).into())
    }
}

async fn send(client: Client, request: http::Request<Body>) -> reqwest::Result<http::Response<Body>> {
    let request = Request::try_from(request)?;
    let requested = request.url().clone();
    let retry = request.try_clone().filter(|request| request.method().is_safe());
    let mut response = client.execute(request).await?;
    if *response.url() == requested {
        return Ok(response.into());
    }

    // The target of a redirect cannot confirm the cached response of another URL.
    if let Some(mut retry) = retry.filter(|_| response.status() == StatusCode::NOT_MODIFIED) {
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
