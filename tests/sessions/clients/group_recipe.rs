//! The code of the guide.

use std::{sync::Arc, time::Duration};

use reqwest::{Client, RequestBuilder, StatusCode};
use tower_singleflight::{Group, backend::Backend};

/// The body, or the status with which the API has refused the request, such as 401 or 404.
pub(super) type Answer = Result<String, u16>;

#[derive(Clone)]
pub(super) struct WeatherApi {
    client: Client,
    answers: Group<Answer>,
}

impl WeatherApi {
    pub(super) fn new(client: Client, backend: impl Backend) -> Self {
        let answers = Group::new(backend, "weather-api")
            .ttl(Duration::from_secs(600))
            .stale_if_error(Duration::from_secs(3600))
            // A refusal replaces the cached body, but is cached only briefly and never served stale.
            .ttl_by(|answer: &Answer| answer.is_err().then_some(Duration::from_secs(10)));
        Self { client, answers }
    }

    pub(super) async fn get(&self, token: &str, url: &str) -> Result<Answer, Arc<reqwest::Error>> {
        // The timeout is inside the work, so that a call that hangs falls back to the stale answer too.
        let request = self.client.get(url).bearer_auth(token).timeout(Duration::from_secs(10));
        self.answers.run_sharing_errors((token, url), || fetch(request)).await
    }
}

/// Returns an error only where a stale answer is better than none: for an outage, a timeout or an exhausted quota.
async fn fetch(request: RequestBuilder) -> reqwest::Result<Answer> {
    let response = request.send().await?;
    let status = response.status();
    if status.is_client_error() && !matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS) {
        return Ok(Err(status.as_u16()));
    }
    Ok(Ok(response.error_for_status()?.text().await?))
}
