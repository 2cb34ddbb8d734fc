//! Routers behind the layer, requests, and the parts of a response that tests compare.

use std::{convert::Infallible, fmt, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::Version;
use http_body_util::{BodyExt, channel::Channel};
use tokio::{task::JoinHandle, time::sleep};
use tower::{ServiceExt, service_fn};
use tower_singleflight::{Invalidation, Outcome, SingleflightLayer, backend::Memory};

pub(crate) use crate::fleet::Calls;
use crate::fleet::Fleet;

pub(crate) const URI: &str = "http://a.test/report";

pub(crate) const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

pub(crate) const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns a layer with default settings and a new backend.
pub(crate) fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "test")
}

/// Returns the setting under which a test sees exactly what a write, its response or its rule names.
pub(crate) fn own_uri() -> Invalidation {
    Invalidation::new().own_uri()
}

/// Leaves the headers of a test out of the key, so that its requests meet in one flight although a handler can tell them apart.
#[expect(clippy::redundant_closure_for_method_calls, reason = "only the closure is generic over the lifetime")]
pub(crate) fn trusting_vary(layer: SingleflightLayer) -> SingleflightLayer {
    layer.key(|key| key.trust_vary())
}

/// Returns a router whose handler takes a second. `respond` receives the request and the number of the call.
pub(crate) fn app<R: IntoResponse>(
    layer: &SingleflightLayer,
    calls: &Calls,
    respond: impl Fn(&Request, usize) -> R + Clone + Send + Sync + 'static,
) -> Router {
    let calls = calls.clone();
    let handler = service_fn(move |request: Request| {
        let (calls, respond) = (calls.clone(), respond.clone());
        async move {
            let call = calls.next();
            sleep(secs(1)).await;
            Ok::<_, Infallible>(respond(&request, call).into_response())
        }
    });
    Router::new().fallback_service(handler).layer(layer.clone())
}

/// Returns two replicas of an [`app`].
pub(crate) fn fleet<R: IntoResponse>(
    configure: impl Fn(SingleflightLayer) -> SingleflightLayer,
    calls: &Calls,
    respond: impl Fn(&Request, usize) -> R + Clone + Send + Sync + 'static,
) -> [Router; 2] {
    Fleet::new(configure, |layer, _| app(layer, calls, respond.clone())).apps
}

/// Returns two replicas of an [`app`] that cache responses for a minute.
pub(crate) fn caching_fleet<R: IntoResponse>(
    calls: &Calls,
    respond: impl Fn(&Request, usize) -> R + Clone + Send + Sync + 'static,
) -> [Router; 2] {
    fleet(|layer| layer.ttl(secs(60)), calls, respond)
}

/// Responds with the number of the call: "call 1".
pub(crate) fn call_number(_: &Request, call: usize) -> String {
    format!("call {call}")
}

pub(crate) fn request(method: &str, uri: &str, headers: &[(&str, &str)], body: impl Into<Body>) -> Request {
    let request = Request::builder().method(method).uri(uri);
    headers
        .iter()
        .fold(request, |request, (name, value)| request.header(*name, value.as_bytes()))
        .body(body.into())
        .unwrap()
}

pub(crate) fn get(uri: &str) -> Request {
    request("GET", uri, &[], Body::empty())
}

pub(crate) fn get_with(uri: &str, name: &str, value: &str) -> Request {
    request("GET", uri, &[(name, value)], Body::empty())
}

pub(crate) fn head(uri: &str) -> Request {
    request("HEAD", uri, &[], Body::empty())
}

/// Sends a request with the HTTP version that fits its URI: an absolute one reaches servers over HTTP/2 only.
pub(crate) async fn send(app: &Router, mut request: Request) -> Response {
    if request.uri().authority().is_some() {
        *request.version_mut() = Version::HTTP_2;
    }
    app.clone().oneshot(request).await.unwrap()
}

pub(crate) fn spawn(app: &Router, request: Request) -> JoinHandle<Response> {
    let app = app.clone();
    tokio::spawn(async move { send(&app, request).await })
}

/// Sends requests concurrently and returns their responses in the same order.
pub(crate) async fn send_all(requests: impl IntoIterator<Item = (Router, Request)>) -> Vec<Response> {
    join_all(requests.into_iter().map(|(app, request)| spawn(&app, request)).collect()).await
}

/// Waits for spawned requests and returns their responses in the same order.
pub(crate) async fn join_all<R>(requests: Vec<JoinHandle<R>>) -> Vec<R> {
    let mut responses = Vec::new();
    for request in requests {
        responses.push(request.await.unwrap());
    }
    responses
}

pub(crate) async fn text<B>(response: http::Response<B>) -> String
where
    B: http_body::Body<Data = Bytes, Error: fmt::Debug>,
{
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap()
}

pub(crate) async fn texts(responses: Vec<Response>) -> Vec<String> {
    let mut texts = Vec::new();
    for response in responses {
        texts.push(text(response).await);
    }
    texts
}

pub(crate) fn header<'a, B>(response: &'a http::Response<B>, name: &str) -> Option<&'a str> {
    response.headers().get(name).map(|value| value.to_str().unwrap())
}

pub(crate) fn outcome<B>(response: &http::Response<B>) -> Outcome {
    *response.extensions().get().unwrap()
}

pub(crate) fn is_joined<B>(response: &http::Response<B>) -> bool {
    matches!(outcome(response), Outcome::Joined { .. })
}

pub(crate) fn is_hit<B>(response: &http::Response<B>) -> bool {
    matches!(outcome(response), Outcome::Hit { .. })
}

pub(crate) fn is_stale<B>(response: &http::Response<B>) -> bool {
    matches!(outcome(response), Outcome::Stale { .. })
}

pub(crate) fn count_led(responses: &[Response]) -> usize {
    responses.iter().filter(|response| outcome(response) == Outcome::Led).count()
}

pub(crate) fn count_joined(responses: &[Response]) -> usize {
    responses.iter().filter(|response| is_joined(response)).count()
}

/// The end of a response body.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum BodyEnd {
    Complete,
    Error,
    Stall,
}

/// Returns a body with one chunk per second. The first one is sent at once, and at most one is buffered.
pub(crate) fn slow_body(chunks: &[&'static str], end: BodyEnd) -> Body {
    let chunks = chunks.to_vec();
    let (mut sender, body) = Channel::<Bytes, std::io::Error>::new(1);
    tokio::spawn(async move {
        for chunk in chunks {
            if sender.send_data(Bytes::from_static(chunk.as_bytes())).await.is_err() {
                return;
            }
            sleep(secs(1)).await;
        }
        match end {
            BodyEnd::Complete => {}
            BodyEnd::Error => sender.abort(std::io::Error::other("gone")),
            BodyEnd::Stall => sleep(secs(3600)).await,
        }
    });
    Body::new(body)
}

pub(crate) async fn next_chunk(response: &mut Response) -> String {
    let frame = response.body_mut().frame().await.unwrap().unwrap();
    String::from_utf8(frame.into_data().unwrap().to_vec()).unwrap()
}

/// Reads a body that fails, and returns its error.
pub(crate) async fn body_error(response: Response) -> String {
    response.into_body().collect().await.unwrap_err().to_string()
}
