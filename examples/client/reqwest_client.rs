//! The same with reqwest, through the wrapper in `shared_client.rs`.

use http::{HeaderValue, Method, header::ACCEPT_LANGUAGE};
use reqwest::{Client, Request, Url};
use tower::BoxError;
use tower_singleflight::{HttpCaching, Outcome, SingleflightLayer};

use crate::shared_client::SharedClient;

pub fn new(singleflight: SingleflightLayer) -> reqwest::Result<SharedClient> {
    // The upstream runs in this process, so a proxy from the environment could not reach it.
    let client = Client::builder().no_proxy().build()?;
    Ok(SharedClient::new(client, "workers", singleflight.http_caching(HttpCaching::new())))
}

/// Requests a greeting in `language`, and returns the outcome.
pub async fn greet(client: SharedClient, url: Url, language: &'static str) -> Result<String, BoxError> {
    let mut request = Request::new(Method::GET, url);
    request.headers_mut().insert(ACCEPT_LANGUAGE, HeaderValue::from_static(language));

    let response = client.execute(request).await?.error_for_status()?;
    let outcome = response.extensions().get().map(Outcome::to_string).unwrap_or_default();
    Ok(format!("{outcome} ({})", response.text().await?))
}
