//! Retries and rate limiters for writes whose callers give up.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use http::{Extensions, StatusCode};
use reqwest::{Client, Request, Response};
use reqwest_middleware::{ClientBuilder, ClientWithMiddleware, Middleware, Next};
use support::{PATIENCE, until};
use tokio::{sync::Mutex, task::JoinSet};
use tower_singleflight::{SingleflightLayer, backend::Memory};

use super::{CALLERS, shared_client::SharedClient, upstream::Upstream};

/// Sends a request again after a 429.
struct RetryOnce;

#[async_trait::async_trait]
impl Middleware for RetryOnce {
    async fn handle(
        &self,
        request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        let retry = request.try_clone().unwrap();
        let response = next.clone().run(request, extensions).await?;
        if response.status() == StatusCode::TOO_MANY_REQUESTS {
            next.run(retry, extensions).await
        } else {
            Ok(response)
        }
    }
}

/// Sends one request at a time.
#[derive(Default)]
struct OneAtATime {
    arrived: AtomicUsize,
    turn: Mutex<()>,
}

#[async_trait::async_trait]
impl Middleware for OneAtATime {
    async fn handle(
        &self,
        request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        self.arrived.fetch_add(1, Ordering::Relaxed);
        let _turn = self.turn.lock().await;
        next.run(request, extensions).await
    }
}

fn with_layer(outside: Vec<Arc<dyn Middleware>>, client: Client, memory: &Memory) -> ClientWithMiddleware {
    let shared = SharedClient::new(client.clone(), "ada", SingleflightLayer::new(memory.clone(), "sms-api"));
    outside.into_iter().fold(ClientBuilder::new(client), ClientBuilder::with_arc).with(shared).build()
}

/// Starts an API that refuses its first `count` calls with a 429.
async fn refusing(count: usize) -> Upstream {
    Upstream::start(move |_, earlier| if earlier < count { StatusCode::TOO_MANY_REQUESTS } else { StatusCode::OK })
        .await
}

/// Starts concurrent writes, which hang at the upstream.
fn post(client: &ClientWithMiddleware, upstream: &Upstream) -> JoinSet<reqwest_middleware::Result<Response>> {
    upstream.hold();
    (0..CALLERS).map(|_| client.post(&upstream.url).body("a message").send()).collect()
}

/// Cancels the callers, and returns the number of calls once the layer has finished its own work.
async fn calls_after_giving_up<T: 'static>(mut callers: JoinSet<T>, upstream: &Upstream, memory: &Memory) -> usize {
    callers.shutdown().await;
    upstream.release();
    memory.drain(PATIENCE).await;
    upstream.calls()
}

/// Fails if a retry outside the layer sends a cancelled write again, or does not retry for a caller that waits.
#[tokio::test]
async fn retry_outside_ends_with_its_caller() {
    let upstream = refusing(CALLERS + 1).await;
    let memory = Memory::new();
    let client = with_layer(vec![Arc::new(RetryOnce)], Client::new(), &memory);

    let callers = post(&client, &upstream);
    upstream.wait_for_calls(CALLERS).await;
    assert_eq!(calls_after_giving_up(callers, &upstream, &memory).await, CALLERS);

    assert_eq!(client.post(&upstream.url).body("a message").send().await.unwrap().status(), StatusCode::OK);
    assert_eq!(upstream.calls(), CALLERS + 2);
}

/// Fails if reqwest's own retry policy, which runs inside the layer, sends a cancelled write again.
#[tokio::test]
async fn retry_inside_ends_with_its_caller() {
    let upstream = refusing(CALLERS).await;
    let memory = Memory::new();
    let policy = reqwest::retry::for_host("127.0.0.1").no_budget().classify_fn(|call| match call.status() {
        Some(StatusCode::TOO_MANY_REQUESTS) => call.retryable(),
        _ => call.success(),
    });
    let client = with_layer(Vec::new(), Client::builder().retry(policy).build().unwrap(), &memory);

    let callers = post(&client, &upstream);
    upstream.wait_for_calls(CALLERS).await;
    assert_eq!(calls_after_giving_up(callers, &upstream, &memory).await, CALLERS);
}

/// Fails if a write that was cancelled in the queue of a limiter outside the layer is still sent.
#[tokio::test]
async fn limiter_outside_drops_cancelled_writes() {
    let upstream = refusing(0).await;
    let memory = Memory::new();
    let limiter = Arc::new(OneAtATime::default());
    let client = with_layer(vec![limiter.clone()], Client::new(), &memory);

    let callers = post(&client, &upstream);
    upstream.wait_for_calls(1).await;
    until(CALLERS, async || limiter.arrived.load(Ordering::Relaxed)).await;
    assert_eq!(calls_after_giving_up(callers, &upstream, &memory).await, 1);

    // The limiter is fair, so this write follows any that are still queued.
    client.post(&upstream.url).body("a message").send().await.unwrap();
    assert_eq!(upstream.calls(), 2);
}
