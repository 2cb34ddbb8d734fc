//! The layer together with other middleware.
//!
//! The order of the layers decides whether a limit, a timeout or a compression applies to requests or to executions.

mod axum;
mod compression;
mod concurrency;
mod hyper;
mod rate;
mod request_body;
mod timeout;
mod trace;

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::Body;
use http_body_util::{BodyExt, Empty, Full};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tower::{BoxError, Service, ServiceExt};
use tower_singleflight::{SingleflightLayer, backend::Memory};

use crate::http::support::{Calls, secs};

type Request = http::Request<Empty<Bytes>>;

/// A handler that takes 4 s, and returns the path and the number of the call.
#[derive(Clone, Default)]
struct SlowHandler {
    calls: Calls,
}

impl<B> Service<http::Request<B>> for SlowHandler {
    type Response = http::Response<Full<Bytes>>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let text = format!("{} #{}", request.uri().path(), self.calls.next());
        Box::pin(async move {
            sleep(secs(4)).await;
            Ok(http::Response::new(text.into()))
        })
    }
}

/// Returns a layer that caches nothing.
fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "test")
}

/// Returns a layer that caches responses for longer than any test.
fn caching_layer() -> SingleflightLayer {
    layer().ttl(secs(600))
}

fn get(path: &str) -> Request {
    http::Request::get(format!("http://a.test{path}")).body(Empty::new()).unwrap()
}

/// The result of a request, and the seconds until it arrived.
type Timed<T> = (Result<T, String>, u64);

fn ok_after(text: &str, secs: u64) -> Timed<String> {
    (Ok(text.to_owned()), secs)
}

fn error_after(error: &str, secs: u64) -> Timed<String> {
    (Err(error.to_owned()), secs)
}

/// Sends requests for these paths at the same time, and returns the results in the same order.
async fn burst<S, R>(service: &S, paths: &[&str]) -> Vec<Timed<String>>
where
    S: Service<Request, Response = http::Response<R>, Error: Into<BoxError> + Send, Future: Send>,
    S: Clone + Send + 'static,
    R: Body<Data = Bytes, Error: Into<BoxError>> + Send,
{
    let responses = responses(service, paths.iter().map(|path| get(path))).await;
    let text = |response: http::Response<Bytes>| String::from_utf8(response.into_body().into()).unwrap();
    responses.into_iter().map(|(response, secs)| (response.map(text), secs)).collect()
}

/// Starts a [`burst`] in a task.
fn spawn_burst<S, R>(service: &S, paths: &'static [&'static str]) -> JoinHandle<Vec<Timed<String>>>
where
    S: Service<Request, Response = http::Response<R>, Error: Into<BoxError> + Send, Future: Send>,
    S: Clone + Send + Sync + 'static,
    R: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let service = service.clone();
    tokio::spawn(async move { burst(&service, paths).await })
}

async fn responses<S, R>(service: &S, requests: impl IntoIterator<Item = Request>) -> Vec<Timed<http::Response<Bytes>>>
where
    S: Service<Request, Response = http::Response<R>, Error: Into<BoxError> + Send, Future: Send>,
    S: Clone + Send + 'static,
    R: Body<Data = Bytes, Error: Into<BoxError>> + Send,
{
    let start = Instant::now();
    let one = |request| {
        let service = service.clone();
        async move {
            let (head, body) = service.oneshot(request).await.map_err(Into::into)?.into_parts();
            let body = body.collect().await.map_err(Into::into)?.to_bytes();
            Ok::<_, BoxError>(http::Response::from_parts(head, body))
        }
    };
    let timed = |request| {
        let one = one(request);
        tokio::spawn(async move { (one.await.map_err(|error| error.to_string()), start.elapsed().as_secs()) })
    };
    let tasks: Vec<JoinHandle<_>> = requests.into_iter().map(timed).collect();
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.unwrap());
    }
    results
}

/// Sends nine requests for one path and one for another. They cost two executions, which run at the same time.
async fn assert_shares<S, R>(service: &S, calls: &Calls)
where
    S: Service<Request, Response = http::Response<R>, Error: Into<BoxError> + Send, Future: Send>,
    S: Clone + Send + 'static,
    R: Body<Data = Bytes, Error: Into<BoxError>> + Send,
{
    let results = burst(service, &["/x", "/x", "/x", "/x", "/y", "/x", "/x", "/x", "/x", "/x"]).await;
    let texts: Vec<_> = results.iter().map(|(text, _)| text.as_deref().unwrap()).collect();
    let (x, y) = (texts[0], texts[4]);
    assert_ne!(x, y);
    assert_eq!(texts, [x, x, x, x, y, x, x, x, x, x]);
    assert!(results.iter().all(|(_, secs)| *secs == 4), "{results:?}");
    assert_eq!(calls.count(), 2);
}
