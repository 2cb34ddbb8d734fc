//! gRPC requests, servers and responses for tests.

use std::convert::Infallible;

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request};
use http_body_util::{BodyExt, Collected, Full, channel::Channel};
use tokio::{task::JoinHandle, time::sleep};
use tower::{Layer, Service, ServiceExt, service_fn, util::BoxCloneSyncService};
use tower_singleflight::{GrpcSingleflightLayer, backend::Memory, middleware::RequestBody};

pub(crate) use crate::http::support::millis;
use crate::http::support::{Calls, secs};

pub(crate) type App = BoxCloneSyncService<Request<Body>, Response, Infallible>;

/// Headers or trailers.
pub(crate) type Lines = [(&'static str, &'static str)];

pub(crate) const METADATA: [(&str, &str); 4] =
    [("content-type", "application/grpc"), ("x-one", "1"), ("x-one", "2"), ("x-raw-bin", "AAEC")];
pub(crate) const TRAILERS: [(&str, &str); 4] =
    [("grpc-status", "0"), ("grpc-message", ""), ("x-last", "a"), ("grpc-status-details-bin", "CAA")];

pub(crate) fn message(text: &str) -> Bytes {
    [&[0][..], &u32::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat().into()
}

pub(crate) fn request(lines: &[(&str, &str)], body: impl Into<Body>) -> Request<Body> {
    let request = Request::post("http://a.test/hello.Greeter/SayHello");
    let request = request.header("content-type", "application/grpc").header("te", "trailers");
    lines.iter().fold(request, |request, (name, line)| request.header(*name, *line)).body(body.into()).unwrap()
}

pub(crate) fn say_hello(text: &str) -> Request<Body> {
    request(&[], message(text))
}

/// Returns a call with this `grpc-timeout`.
pub(crate) fn with_timeout(timeout: &str) -> Request<Body> {
    request(&[("grpc-timeout", timeout)], message("ada"))
}

pub(crate) fn header_map(lines: &Lines) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, line) in lines {
        headers.append(*name, line.parse().unwrap());
    }
    headers
}

pub(crate) fn response(headers: &Lines, body: impl Into<Bytes>, trailers: &Lines) -> Response {
    let trailers = header_map(trailers);
    let body = Full::new(body.into()).with_trailers(async move { Some(Ok(trailers)) });
    (header_map(headers), Body::new(body)).into_response()
}

pub(crate) fn ok(text: &str) -> Response {
    response(&METADATA, message(text), &TRAILERS)
}

/// Returns a response that consists of headers with this status (trailers-only).
pub(crate) fn status(code: &'static str) -> Response {
    header_map(&[("content-type", "application/grpc"), ("grpc-status", code), ("x-why", "because")]).into_response()
}

/// Returns the status in the headers of a response.
pub(crate) fn code(response: &Response) -> &HeaderValue {
    &response.headers()["grpc-status"]
}

pub(crate) fn layer(memory: &Memory) -> GrpcSingleflightLayer {
    GrpcSingleflightLayer::new(memory.clone(), "test").methods(["/hello.Greeter/Say*"])
}

pub(crate) fn boxed<S, F>(layer: &GrpcSingleflightLayer, inner: S) -> App
where
    S: Service<Request<RequestBody<Body>>, Response = Response, Error = Infallible, Future = F>
        + Clone
        + Send
        + Sync
        + 'static,
    F: Future<Output = Result<Response, Infallible>> + Send + 'static,
{
    BoxCloneSyncService::new(layer.layer(inner).map_response(|response| response.map(Body::new)))
}

/// Returns a server that takes 1 s for each call after it has read the request.
pub(crate) fn server(
    layer: &GrpcSingleflightLayer,
    calls: &Calls,
    answer: impl Fn(HeaderMap, Bytes, usize) -> Response + Clone + Send + Sync + 'static,
) -> App {
    let calls = calls.clone();
    let inner = service_fn(move |request: Request<RequestBody<Body>>| {
        let (calls, answer) = (calls.clone(), answer.clone());
        async move {
            let call = calls.next();
            let (head, body) = request.into_parts();
            let body = body.collect().await.map_or_else(|_| Bytes::from("broken"), Collected::to_bytes);
            sleep(secs(1)).await;
            Ok::<_, Infallible>(answer(head.headers, body, call))
        }
    });
    boxed(layer, inner)
}

/// Returns two replicas of such a [`server`].
pub(crate) fn replicas(
    set: impl Fn(GrpcSingleflightLayer) -> GrpcSingleflightLayer,
    calls: &Calls,
    answer: impl Fn(HeaderMap, Bytes, usize) -> Response + Clone + Send + Sync + 'static,
) -> [App; 2] {
    let memory = Memory::new();
    [memory.replica(), memory].map(|memory| server(&set(layer(&memory)), calls, answer.clone()))
}

/// Returns a server that sends its headers at once, and then a message after each pause in `messages`.
///
/// The trailers follow after the pause `end`, or never. Pauses are in milliseconds.
pub(crate) fn streaming(
    layer: &GrpcSingleflightLayer,
    calls: &Calls,
    messages: &'static [u64],
    end: Option<u64>,
) -> App {
    let calls = calls.clone();
    let inner = service_fn(move |_: Request<RequestBody<Body>>| {
        calls.next();
        async move {
            let (mut sender, body) = Channel::<Bytes, Infallible>::new(1);
            tokio::spawn(async move {
                for (number, pause) in messages.iter().enumerate() {
                    sleep(millis(*pause)).await;
                    if sender.send_data(message(&number.to_string())).await.is_err() {
                        return;
                    }
                }
                sleep(end.map_or(secs(100_000), millis)).await;
                let _ = sender.send_trailers(header_map(&TRAILERS)).await;
            });
            Ok::<_, Infallible>((header_map(&METADATA), Body::new(body)).into_response())
        }
    });
    boxed(layer, inner)
}

pub(crate) fn spawn(app: &App, request: Request<Body>) -> JoinHandle<Response> {
    let app = app.clone();
    tokio::spawn(async move { app.oneshot(request).await.unwrap() })
}

pub(crate) async fn send(app: &App, request: Request<Body>) -> Response {
    app.clone().oneshot(request).await.unwrap()
}

/// Sends `number` calls at the same time, spread over all replicas.
pub(crate) async fn burst(apps: &[App], number: usize, call: impl Fn(usize) -> Request<Body>) -> Vec<Response> {
    let tasks: Vec<_> = (0..number).map(|number| spawn(&apps[number % apps.len()], call(number))).collect();
    let mut responses = Vec::new();
    for task in tasks {
        responses.push(task.await.unwrap());
    }
    responses
}

/// Returns the headers, the body and the trailers of a response.
pub(crate) async fn received(response: Response) -> (HeaderMap, Bytes, Option<HeaderMap>) {
    let headers = response.headers().clone();
    let body = response.into_body().collect().await.unwrap();
    let trailers = body.trailers().cloned();
    (headers, body.to_bytes(), trailers)
}
