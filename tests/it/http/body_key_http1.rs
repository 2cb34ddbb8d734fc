//! `POST` and `QUERY` requests that only read, over HTTP/1: with `Content-Length`, in chunks, and pipelined.

use std::convert::Infallible;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tower::{Layer, service_fn};
use tower_singleflight::{
    BodyKey, SingleflightLayer,
    backend::Memory,
    middleware::{HttpWithBody, RequestBody},
};

use crate::http::support::{Calls, secs};

fn layer(max_body: usize) -> SingleflightLayer<HttpWithBody> {
    SingleflightLayer::new(Memory::new(), "test").ttl(secs(60)).body_key(BodyKey::digest().max_body(max_body))
}

/// Returns the client's end of a connection. The server responds with the number of the call, the method and the
/// content.
fn connection(layer: &SingleflightLayer<HttpWithBody>) -> DuplexStream {
    let calls = Calls::default();
    let inner = service_fn(move |request: Request<RequestBody<Incoming>>| {
        let call = calls.next();
        async move {
            let method = request.method().clone();
            let content = request.into_body().collect().await.unwrap().to_bytes();
            let text = format!("<{call} {method} {}>", str::from_utf8(&content).unwrap());
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(text))))
        }
    });
    let service = TowerToHyperService::new(layer.layer(inner));
    let (client, server) = tokio::io::duplex(1 << 20);
    tokio::spawn(http1::Builder::new().pipeline_flush(true).serve_connection(TokioIo::new(server), service));
    client
}

/// Returns the bodies of the responses.
fn bodies(received: &str) -> Vec<&str> {
    received.split('<').skip(1).map(|rest| rest.split('>').next().unwrap()).collect()
}

/// Fails if the layer reads less or more than the content of a request, or if it does not send `100 Continue`.
#[tokio::test]
async fn pipelined_requests_keep_their_content() {
    let mut client = connection(&layer(64 << 10));
    let pipelined = [
        "POST /x HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\nred",
        "POST /x HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n1\r\nr\r\n2\r\ned\r\n0\r\n\r\n",
        "POST /x HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n",
        "QUERY /x HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\nred",
        "POST /x HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 3\r\n\r\n",
    ];
    client.write_all(pipelined.concat().as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"100 Continue\r\n\r\n") {
        assert_ne!(client.read_buf(&mut received).await.unwrap(), 0, "{}", String::from_utf8_lossy(&received));
    }
    let rest = [
        "red",
        "POST /x HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\ntrailer: x-sum\r\n\r\n3\r\nred\r\n0\r\nx-sum: 1\r\n\r\n",
        "GET /x HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
    ];
    client.write_all(rest.concat().as_bytes()).await.unwrap();
    client.read_to_end(&mut received).await.unwrap();
    assert_eq!(
        bodies(str::from_utf8(&received).unwrap()),
        ["1 POST red", "1 POST red", "2 POST ", "3 QUERY red", "4 POST red", "5 POST red", "6 GET "]
    );
}

/// Fails if the handler loses content, below or above the limit.
#[tokio::test]
async fn content_in_chunks_of_one_byte_reaches_the_handler() {
    const CHUNKS: usize = 16 << 10;
    let head = "POST /x HTTP/1.1\r\nhost: a\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
    let request = format!("{head}{}0\r\n\r\n", "1\r\nx\r\n".repeat(CHUNKS));
    for max_body in [1, CHUNKS] {
        let mut client = connection(&layer(max_body));
        client.write_all(request.as_bytes()).await.unwrap();
        let mut received = String::new();
        client.read_to_string(&mut received).await.unwrap();
        assert_eq!(bodies(&received), [format!("1 POST {}", "x".repeat(CHUNKS))], "max_body: {max_body}");
    }
}
