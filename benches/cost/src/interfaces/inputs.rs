//! Requests, responses and values of a given size, and the handler.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, request::Builder};
use http_body::{Body, Frame, SizeHint};
use serde::{Deserialize, Serialize};
use tower::Service;

use super::rows::Kind::{self, *};

pub type Request = http::Request<Payload>;

/// A complete body.
#[derive(Clone, Default)]
pub struct Payload {
    pub data: Bytes,
    pub trailers: Option<HeaderMap>,
}

impl Payload {
    pub fn new(data: impl Into<Bytes>) -> Self {
        Self { data: data.into(), trailers: None }
    }
}

impl Body for Payload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let data = (!self.data.is_empty()).then(|| Frame::data(std::mem::take(&mut self.data)));
        Poll::Ready(data.or_else(|| self.trailers.take().map(Frame::trailers)).map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.data.is_empty() && self.trailers.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.data.len() as u64)
    }
}

/// Returns the same response to each request, and counts them.
#[derive(Clone)]
pub struct Handler(Arc<(Response<Payload>, AtomicUsize)>);

impl Handler {
    pub fn new(kind: Kind, size: usize) -> Self {
        Self(Arc::new((response(kind, size), AtomicUsize::new(0))))
    }

    pub fn calls(&self) -> usize {
        self.0.1.load(Ordering::Relaxed)
    }

    pub fn body_len(&self) -> usize {
        self.0.0.body().data.len()
    }
}

impl<B> Service<http::Request<B>> for Handler {
    type Response = Response<Payload>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Payload>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<B>) -> Self::Future {
        self.0.1.fetch_add(1, Ordering::Relaxed);
        ready(Ok(self.0.0.clone()))
    }
}

#[derive(Serialize, Deserialize)]
pub struct Product {
    id: u64,
    name: String,
    price: u32,
    in_stock: bool,
    labels: Vec<String>,
}

/// Returns products whose JSON has about `size` bytes.
pub fn products(size: usize) -> Vec<Product> {
    let product = |id: u64| {
        let random = id.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let labels = vec!["new".to_owned(), format!("shelf {}", random % 97)];
        Product { id, name: format!("product {random:016x}"), price: (random >> 50) as u32, in_stock: id < 9, labels }
    };
    (1..=size as u64 / 100).map(product).collect()
}

/// Returns `size` bytes of words, in lines.
pub fn text(size: usize) -> String {
    let words = ["cache", "of", "the", "replica", "a", "response", "leader", "and", "waits", "for", "its", "key"];
    let mut text = String::new();
    let mut random = 1_u64;
    while text.len() < size {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        text += words[(random >> 33) as usize % words.len()];
        text += if random >> 58 == 0 { ".\n" } else { " " };
    }
    text.truncate(size);
    text
}

fn json(size: usize) -> String {
    serde_json::to_string(&products(size)).expect("products are JSON")
}

/// Returns `count` names that start with `prefix`.
pub fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

fn grpc_message(content: String) -> Vec<u8> {
    [&[0][..], &(content.len() as u32).to_be_bytes(), content.as_bytes()].concat()
}

fn graphql(size: usize, number: usize) -> String {
    let field =
        |at| format!("p{at}: product(id: {at}) {{ name price reviews(first: 3) {{ author {{ name }} stars }} }} ");
    let fields: String = (0..size / 85).map(field).collect();
    format!(
        r#"{{"query":"query Page($id: ID!) {{ user(id: $id) {{ name }} {fields}}}","variables":{{"id":{number}}}}}"#
    )
}

fn get(path: &str) -> Builder {
    http::Request::get(format!("http://a.test{path}")).header("accept", "*/*").header("user-agent", "cost")
}

fn post(path: &str, content_type: &str, body: impl Into<Bytes>) -> Request {
    let body = Payload::new(body);
    let head = get(path).method("POST").header("content-type", content_type).header("content-length", body.data.len());
    head.body(body).expect("the request is valid")
}

fn call(method: &str, message: String) -> Request {
    let head = get(method).method("POST").version(http::Version::HTTP_2).header("content-type", "application/grpc");
    head.header("te", "trailers").body(Payload::new(grpc_message(message))).expect("the request is valid")
}

/// Returns a read. Those with different numbers have different keys.
pub fn read(kind: Kind, size: usize, number: usize) -> Request {
    let path = format!("/items0/{number}");
    let page = get(&path);
    let with =
        |page, names: Vec<String>| names.iter().fold(page, |page: Builder, name| page.header(name, "some value"));
    let pairs = |prefix, separator| names(prefix, size).join(&format!("=some-value{separator}")) + "=last";

    let head = match kind {
        Page | ResponseHeaders | Tags | Rules => page,
        Head => page.method("HEAD"),
        Range => page.header("range", "bytes=100-199"),
        Conditional => page.header("if-none-match", "\"v1\""),
        RequestHeaders | Vary => with(page, names("x-option-", size)),
        Cookies => page.header("cookie", pairs("seen", "; ")),
        Partitioned => page.header("authorization", format!("Bearer {}", "t".repeat(size))),
        Query => get(&format!("{path}?{}", pairs("filter", "&"))),
        DigestKey | ClosureKey => return post(&path, "text/plain", text(size)),
        JsonKey => {
            let body = format!(r#"{{"session":"a","search":{{"filter":{{"any":{{"of":{}}}}}}}}}"#, json(size));
            return post(&path, "application/json", body);
        }
        GraphQlQuery => return post("/graphql", "application/json", graphql(size, number)),
        GraphQlResponse => return post("/graphql", "application/json", graphql(100, number)),
        GrpcMessage => return call("/shop.Items0/Get", format!("{number} {}", text(size))),
        GrpcReply | GrpcRules => return call("/shop.Items0/Get", number.to_string()),
        Idempotent | IdempotentUpload => {
            let mut request = post("/orders", "application/json", json(if kind == Idempotent { 100 } else { size }));
            let key = format!("5f0c2f6e-8d1b-4c57-9a3e-{number:012}");
            request.headers_mut().insert("idempotency-key", key.parse().expect("the key is valid"));
            return request;
        }
    };
    head.body(Payload::default()).expect("the request is valid")
}

/// Returns a write that invalidates the read with this number.
pub fn write(kind: Kind, number: usize) -> Request {
    match kind {
        GrpcRules => call("/shop.Items0/Set", number.to_string()),
        _ => {
            let mut request = post(&format!("/items0/{number}"), "application/json", "{}");
            *request.method_mut() = http::Method::PUT;
            request
        }
    }
}

fn response(kind: Kind, size: usize) -> Response<Payload> {
    let head = Response::builder();
    if let GrpcMessage | GrpcReply | GrpcRules = kind {
        let data = grpc_message(text(if kind == GrpcReply { size } else { 500 })).into();
        let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
        let body = Payload { data, trailers: Some(HeaderMap::from_iter([status])) };
        return head.header("content-type", "application/grpc").body(body).expect("the response is valid");
    }

    let head = head.header("content-type", "application/json");
    let (head, body) = match kind {
        Page | Idempotent => (head, json(size)),
        Head | Range | Conditional => (head.header("etag", "\"v1\""), json(size)),
        GraphQlQuery => (head, format!(r#"{{"data":{{"products":{}}}}}"#, json(500))),
        GraphQlResponse => (head, format!(r#"{{"data":{{"products":{}}}}}"#, json(size))),
        ResponseHeaders => (names("x-detail-", size).iter().fold(head, |it, name| it.header(name, "value")), json(500)),
        Vary => {
            let vary = names("x-option-", size).join(", ");
            (head.header("cache-control", "max-age=3600").header("vary", vary), json(500))
        }
        _ => (head, json(500)),
    };
    head.body(Payload::new(body)).expect("the response is valid")
}
