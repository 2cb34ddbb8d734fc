//! The code of the guide.

use std::time::Duration;

use reqwest::{Client, header::ACCEPT_LANGUAGE};
use tokio::time::timeout;
use tower::BoxError;
use tower_singleflight::{HttpCaching, SingleflightLayer, backend::Backend};

use super::shared_client::SharedClient;

pub(super) fn share(client: &Client, account: &str, backend: impl Backend) -> SharedClient {
    let layer = SingleflightLayer::new(backend, "news-api").http_caching(HttpCaching::new());
    SharedClient::new(client.clone(), account, layer)
}

pub(super) async fn get(client: &Client, shared: &SharedClient, url: &str, language: &str) -> Result<String, BoxError> {
    let request = client.get(url).header(ACCEPT_LANGUAGE, language).timeout(Duration::from_secs(10)).build()?;
    // reqwest's timeout ends a call that hangs, but does not cover the wait for another request's response.
    let response = timeout(Duration::from_secs(15), shared.execute(request)).await??;
    Ok(response.error_for_status()?.text().await?)
}
