//! WebSockets: the proxy passes the bytes of both sides on.

use std::{pin::pin, time::Duration};

use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{CONNECTION, UPGRADE},
    request::Parts,
    uri::PathAndQuery,
};
use hyper::{
    body::Incoming,
    client::conn::http1,
    upgrade::{self, Upgraded},
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, split},
    select,
    time::timeout,
};
use tower::ServiceExt;

use crate::{body::Forwarded, failure::Failure, hop, upstream::Connector};

/// Returns whether a client asks for a WebSocket (RFC 6455, section 4.1).
pub fn is_requested(head: &Parts) -> bool {
    let has =
        |name, value: &str| hop::elements(&head.headers, name).any(|line| line.eq_ignore_ascii_case(value.as_bytes()));
    let is_http_1_1 = head.version == Version::HTTP_11 && head.method == Method::GET;
    is_http_1_1 && has(&UPGRADE, "websocket") && has(&CONNECTION, "upgrade")
}

/// Adds the headers that ask for a WebSocket, or that accept it.
pub fn add_headers(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
}

/// Sends a request on its own connection, and connects the client with the upstream if that agrees.
pub async fn open(
    mut request: Request<Forwarded>,
    connector: &Connector,
    closing_time: Duration,
) -> Result<Response<Incoming>, Failure> {
    let path = request.uri().path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    *request.uri_mut() = Uri::from(path);
    let client = upgrade::on(&mut request);
    let stream = connector.clone().oneshot(Uri::default()).await.map_err(Failure::connect)?;
    let (mut sender, connection) = http1::handshake(stream).await.map_err(|error| Failure::exchange(error.into()))?;
    tokio::spawn(connection.with_upgrades());
    let mut response = sender.send_request(request).await.map_err(|error| Failure::exchange(error.into()))?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        if !hop::elements(response.headers(), &UPGRADE).any(|protocol| protocol.eq_ignore_ascii_case(b"websocket")) {
            // The client could then send requests that the proxy does not see.
            return Err(Failure::ProtocolSwitch);
        }
        let upstream = upgrade::on(&mut response);
        tokio::spawn(async move {
            if let (Ok(client), Ok(upstream)) = tokio::join!(client, upstream) {
                tunnel(client, upstream, closing_time).await;
            }
        });
    }
    Ok(response)
}

/// Passes bytes in both directions. After one side has closed, the other one has `closing_time` to do so.
async fn tunnel(client: Upgraded, upstream: Upgraded, closing_time: Duration) {
    let (from_client, to_client) = split(TokioIo::new(client));
    let (from_upstream, to_upstream) = split(TokioIo::new(upstream));
    let (mut up, mut down) = (pin!(pass(from_client, to_upstream)), pin!(pass(from_upstream, to_client)));
    let _ = select! {
        () = &mut up => timeout(closing_time, down).await,
        () = &mut down => timeout(closing_time, up).await,
    };
}

async fn pass(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    // An error means that one side has disconnected.
    let _ = copy(&mut from, &mut to).await;
    let _ = to.shutdown().await;
}
