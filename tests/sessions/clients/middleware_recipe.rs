//! The code of the guide.

use reqwest::{Request, Response};

use super::shared_client::SharedClient;

/// Add it last: `ClientBuilder::new(client.clone()).with(SharedClient::new(client, account, layer))`.
#[async_trait::async_trait]
impl reqwest_middleware::Middleware for SharedClient {
    async fn handle(
        &self,
        request: Request,
        _: &mut http::Extensions,
        _: reqwest_middleware::Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        Ok(self.execute(request).await?)
    }
}
