//! `IdempotencyLayer` on two replicas. `answers` runs on `Memory` and on Redis, and `faults` disturbs Redis.

mod answers;
mod faults;
mod outer_commits;
mod reports;
mod tasks;

use std::convert::Infallible;

use axum::{BoxError, body::Body, extract::Request, response::Response};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt, Channel};
use support::LONG;
use tokio::{sync::watch, task::JoinHandle};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{
    IdempotencyLayer,
    backend::{Backend, Memory, MemoryOrRedis},
    idempotency::{IdempotencyKey, KeyState},
    middleware::RequestBody,
};

use crate::rig::{Endpoint, Server, until};

/// Runs a test with two replicas on `Memory`, and then with two on Redis.
async fn on_both(test: impl AsyncFn([MemoryOrRedis; 2])) {
    let memory = Memory::new();
    test([memory.replica().into(), memory.into()]).await;

    let server = Server::start();
    test([server.connect().await.into(), server.connect().await.into()]).await;
}

fn layer(backend: impl Backend) -> IdempotencyLayer {
    IdempotencyLayer::new(backend, "payments", |head| head.headers.get("x-user").cloned())
        .lease_ttl(LONG)
        .wait_timeout(LONG)
}

fn request(method: &str, uri: &str, key: &str, body: impl Into<Body>) -> Request {
    let request = Request::builder().method(method).uri(uri).header("x-user", "ada");
    request.header("idempotency-key", key.as_bytes()).body(body.into()).unwrap()
}

fn payment(key: &str) -> Request {
    request("POST", "/201", key, "250")
}

async fn until_state(layer: &IdempotencyLayer, key: &str, state: KeyState) {
    until(Some(state), async || layer.handle().state("ada", key).await.ok()).await;
}

/// A handler that does what its path says: it responds with this status, or it is `/panic`, `/error` or `/broken`.
#[derive(Clone)]
struct Handler {
    keys: watch::Sender<Vec<Option<IdempotencyKey>>>,
    is_released: watch::Sender<bool>,
}

#[derive(Clone, Debug, PartialEq)]
struct Answer {
    status: u16,
    headers: HeaderMap,
    body: Bytes,
    trailers: Option<HeaderMap>,
    is_replayed: bool,
    unknown: Option<IdempotencyKey>,
}

impl Handler {
    fn quick() -> Self {
        Self { keys: watch::Sender::default(), is_released: watch::Sender::new(true) }
    }

    fn held() -> Self {
        Self { is_released: watch::Sender::new(false), ..Self::quick() }
    }

    fn release(&self) {
        self.is_released.send_replace(true);
    }

    fn runs(&self) -> usize {
        self.keys.borrow().len()
    }

    fn key(&self, run: usize) -> IdempotencyKey {
        self.keys.borrow()[run].clone().expect("the request has a key")
    }

    async fn started(&self, runs: usize) {
        until(runs, async || self.runs()).await;
    }

    async fn handle(self, request: Request<RequestBody<Body>>) -> Result<Response, BoxError> {
        let (head, body) = request.into_parts();
        self.keys.send_modify(|keys| keys.push(head.extensions.get().cloned()));
        let run = self.runs();
        self.is_released.subscribe().wait_for(|is_released| *is_released).await?;

        let (mut sender, reply) = Channel::<Bytes, BoxError>::new(3);
        sender.send_data(format!("run {run}: ").into()).await?;
        sender.send_data(body.collect().await?.to_bytes()).await?;
        let status = match &head.uri.path()[1..] {
            "panic" => panic!("the handler panics"),
            "error" => return Err("the handler fails".into()),
            "broken" => {
                sender.abort("the body breaks off".into());
                200
            }
            status => {
                let trailers = HeaderMap::from_iter([("x-run".try_into()?, HeaderValue::from(run))]);
                sender.send_trailers(trailers).await?;
                status.parse()?
            }
        };
        let response =
            Response::builder().status(status).header("x-request-id", run).header("cache-control", "no-store");
        Ok(response.header("set-cookie", "a=1").header("set-cookie", "b=2").body(Body::new(reply))?)
    }

    fn try_send(&self, layer: &IdempotencyLayer, request: Request) -> JoinHandle<Result<Answer, BoxError>> {
        let handler = self.clone();
        let response = layer.layer(service_fn(move |request| handler.clone().handle(request))).oneshot(request);
        tokio::spawn(async move {
            let (mut head, body) = response.await?.into_parts();
            let body = body.collect().await?;
            Ok(Answer {
                status: head.status.as_u16(),
                is_replayed: head.headers.remove("idempotent-replayed").is_some_and(|value| value == "true"),
                headers: head.headers,
                trailers: body.trailers().cloned(),
                body: body.to_bytes(),
                unknown: head.extensions.remove(),
            })
        })
    }

    /// The request is on its way before the future is polled.
    fn send(&self, layer: &IdempotencyLayer, request: Request) -> impl Future<Output = Answer> + use<> {
        let answer = self.try_send(layer, request);
        async { answer.await.unwrap().unwrap() }
    }
}

impl Answer {
    fn replayed(&self) -> Self {
        Self { is_replayed: true, ..self.clone() }
    }

    #[track_caller]
    fn assert_problem(&self, status: u16, name: &str) {
        assert_eq!((self.status, self.headers["content-type"].as_bytes()), (status, &b"application/problem+json"[..]));
        let problem: serde_json::Value = serde_json::from_slice(&self.body).unwrap();
        assert_eq!(problem["type"], format!("urn:tower-singleflight:idempotency:{name}"));
        assert_eq!(problem["status"], status);
        assert_eq!(problem["error"]["code"], name, "stripe-node takes a body without this member for a success");
        assert!(self.headers["link"].to_str().unwrap().contains("/middleware/idempotency/index.html>"));
        assert_eq!(self.headers.contains_key("retry-after"), matches!(status, 409 | 503));
    }
}

/// Returns a body that does not declare its length.
fn chunked(length: usize) -> Body {
    let (mut sender, body) = Channel::<Bytes, Infallible>::new(1);
    tokio::spawn(async move { sender.send_data(vec![b'x'; length].into()).await });
    Body::new(body)
}
