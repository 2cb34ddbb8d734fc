//! Upstream connections that belong to one client, or to one request.
//!
//! NTLM and Negotiate authenticate a connection, and not a request (RFC 4559). On a connection that is shared, the next client
//! would be the same user.

use std::{sync::Arc, time::Duration};

use http::{
    HeaderMap, HeaderValue, Request, Response, Uri,
    header::{AUTHORIZATION, CONNECTION, PROXY_AUTHORIZATION},
    uri::PathAndQuery,
};
use hyper::{
    body::Incoming,
    client::conn::http1::{self, Connection, SendRequest},
};
use hyper_util::rt::TokioIo;
use tokio::{io::AsyncReadExt, net::TcpStream, sync::Mutex, time::timeout};
use tower::ServiceExt;

use crate::{body::Forwarded, failure::Failure, upstream::Connector};

/// The upstream connection of one client connection. It closes with the last clone.
#[derive(Clone, Default)]
pub struct Dedicated(Arc<Mutex<Option<SendRequest<Forwarded>>>>);

impl Dedicated {
    /// Sends a request over HTTP/1.1, and connects first if there is no connection.
    pub async fn send(
        &self,
        mut request: Request<Forwarded>,
        connector: &Connector,
    ) -> Result<Response<Incoming>, Failure> {
        remove_authority(&mut request);
        let mut connection = self.0.lock().await;
        let mut sender = match connection.take() {
            Some(sender) => sender,
            None => connect(connector).await?,
        };
        if sender.ready().await.is_err() {
            // The upstream has closed the connection. It will ask the client to authenticate again.
            sender = connect(connector).await?;
        }
        let response = sender.send_request(request).await.map_err(|error| Failure::exchange(error.into()))?;
        *connection = Some(sender);
        Ok(response)
    }
}

/// Sends a request over HTTP/1.1 on a connection of its own.
///
/// The side that closes first keeps a `TIME_WAIT` socket, and a proxy would run out of ports. So the upstream is asked to close, and gets
/// a second to do so.
pub async fn send_once(mut request: Request<Forwarded>, connector: &Connector) -> Result<Response<Incoming>, Failure> {
    remove_authority(&mut request);
    request.headers_mut().append(CONNECTION, HeaderValue::from_static("close"));

    let (mut sender, connection) = handshake(connector).await?;
    tokio::spawn(async move {
        if let Ok(parts) = connection.without_shutdown().await {
            let _ = timeout(Duration::from_secs(1), parts.io.into_inner().read_u8()).await;
        }
    });
    sender.send_request(request).await.map_err(|error| Failure::exchange(error.into()))
}

fn remove_authority(request: &mut Request<Forwarded>) {
    let path = request.uri().path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    *request.uri_mut() = Uri::from(path);
}

async fn connect(connector: &Connector) -> Result<SendRequest<Forwarded>, Failure> {
    let (sender, connection) = handshake(connector).await?;
    tokio::spawn(connection);
    Ok(sender)
}

async fn handshake(
    connector: &Connector,
) -> Result<(SendRequest<Forwarded>, Connection<TokioIo<TcpStream>, Forwarded>), Failure> {
    let stream = connector.clone().oneshot(Uri::default()).await.map_err(Failure::connect)?;
    http1::handshake(stream).await.map_err(|error| Failure::exchange(error.into()))
}

/// Returns whether a request authenticates its connection.
pub fn authenticates_connection(headers: &HeaderMap) -> bool {
    let credentials = [AUTHORIZATION, PROXY_AUTHORIZATION].into_iter().flat_map(|name| headers.get_all(name));
    credentials.into_iter().any(|line| {
        // Some servers accept a tab after the scheme.
        let scheme = line.as_bytes().split(u8::is_ascii_whitespace).next().unwrap_or_default();
        scheme.eq_ignore_ascii_case(b"ntlm") || scheme.eq_ignore_ascii_case(b"negotiate")
    })
}
