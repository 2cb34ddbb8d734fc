//! An HTTP/2 client without TLS.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use crate::example::Example;

pub type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// Opens a connection. It closes when its last handle is dropped.
pub async fn client(example: &Example) -> SendRequest<Body> {
    connect(&example.place).await
}

pub async fn connect(place: &str) -> SendRequest<Body> {
    let stream = TcpStream::connect(place).await.unwrap();
    let (client, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    client
}

pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}
