//! The code of the guide.

use reqwest::{Body, Client, Request, Response, ResponseBuilderExt};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::SingleflightLayer;

/// Sends a request like `Client::execute`, through the layer.
pub(super) async fn execute(layer: &SingleflightLayer, client: Client, request: Request) -> reqwest::Result<Response> {
    let send = service_fn(move |request: http::Request<Body>| {
        let sent = Request::try_from(request).map(|request| client.execute(request));
        async {
            let mut response = sent?.await?;
            // A shared response has no extensions, so the URL after redirects travels in a header.
            let url = response.url().as_str().parse().expect("a URL is ASCII");
            response.headers_mut().insert("x-final-url", url);
            reqwest::Result::Ok(http::Response::<Body>::from(response))
        }
    });
    let requested = request.url().clone();
    let (mut head, body) = layer.layer(send).oneshot(request.try_into()?).await?.into_parts();

    let url = head.headers.remove("x-final-url").and_then(|url| url.to_str().ok()?.parse().ok());
    let with_url = http::Response::builder().url(url.unwrap_or(requested)).body(()).expect("it has no headers");
    head.extensions.extend(with_url.into_parts().0.extensions);
    Ok(http::Response::from_parts(head, Body::wrap(body)).into())
}

/// Add it last, with a clone of the client: `ClientBuilder::new(client.clone()).with(Coalesce(layer, client))`.
pub(super) struct Coalesce(pub(super) SingleflightLayer, pub(super) Client);

#[async_trait::async_trait]
impl reqwest_middleware::Middleware for Coalesce {
    async fn handle(
        &self,
        request: Request,
        _: &mut http::Extensions,
        _: reqwest_middleware::Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        Ok(execute(&self.0, self.1.clone(), request).await?)
    }
}
