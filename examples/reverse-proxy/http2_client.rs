//! HTTP/2 connections to the upstream. They use `h2`, because hyper drops their informational responses.

use std::{
    collections::HashMap,
    future::poll_fn,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use h2::{
    SendStream,
    client::{Builder, ResponseFuture, SendRequest},
};
use http::{Request, Response, Uri, Version, uri::Authority};
use hyper::body::Body;
use tokio::{select, sync::Mutex, time::sleep};
use tower::ServiceExt;

use crate::{
    body::{Forwarded, Received},
    failure::Failure,
    http2_body::{self, Http2Body},
    informational::Sender,
    upstream::{Connector, IDLE_TIMEOUT},
};

/// A client with one connection for each requested host.
pub struct Http2Client {
    connector: Connector,
    hosts: Mutex<HashMap<Authority, Host>>,
}

struct Host {
    connection: Arc<Mutex<Option<SendRequest<Bytes>>>>,
    last_request: Instant,
}

impl Http2Client {
    /// Returns a client, and starts the task that drops its idle connections. They close after their last response.
    pub fn start(connector: Connector) -> Arc<Self> {
        let client = Arc::new(Self { connector, hosts: Mutex::default() });
        let weak = Arc::downgrade(&client);
        tokio::spawn(async move {
            while let Some(client) = weak.upgrade() {
                client.hosts.lock().await.retain(|_, host| host.last_request.elapsed() < IDLE_TIMEOUT);
                sleep(Duration::from_millis(250)).await;
            }
        });
        client
    }

    /// Sends a request with an absolute URI. Dropping the future resets its stream.
    pub async fn send(
        &self,
        request: Request<Forwarded>,
        informational: Option<Sender>,
    ) -> Result<Response<Received>, Failure> {
        let (head, body) = request.into_parts();
        let (response, stream) = self.open(Request::from_parts(head, ()), &body).await?;
        let mut response = pin!(receive(response, informational));
        if body.is_end_stream() {
            return response.await;
        }
        let mut upload = Box::pin(http2_body::send(body, stream));
        select! {
            sent = &mut upload => {
                sent.map_err(Failure::IncompleteRequest)?;
                response.await
            }
            response = &mut response => {
                // The upstream may respond before it has the whole request.
                tokio::spawn(upload);
                response
            }
        }
    }

    /// Opens a stream. Connects first if the host has no connection that accepts requests.
    ///
    /// Requests wait for a free stream here. In the queue of `h2`, they would still be sent after their clients have left.
    async fn open(&self, head: Request<()>, body: &Forwarded) -> Result<(ResponseFuture, SendStream<Bytes>), Failure> {
        let host = head.uri().authority().expect("the URI is absolute").clone();
        let current = {
            let (mut hosts, now) = (self.hosts.lock().await, Instant::now());
            let host = hosts.entry(host).or_insert_with(|| Host { connection: Arc::default(), last_request: now });
            host.last_request = now;
            Arc::clone(&host.connection)
        };
        let mut current = current.lock().await;
        if let Some(sender) = &mut *current
            && poll_fn(|cx| sender.poll_ready(cx)).await.is_err()
        {
            *current = None;
        }
        let sender = match &mut *current {
            Some(sender) => sender,
            None => current.insert(self.connect().await?),
        };
        let opened = sender.send_request(head, body.is_end_stream()).map_err(Failure::Refused)?;
        // The response contains the error, if it concerns this stream.
        let _ = poll_fn(|cx| sender.poll_ready(cx)).await;
        Ok(opened)
    }

    async fn connect(&self) -> Result<SendRequest<Bytes>, Failure> {
        let socket = self.connector.clone().oneshot(Uri::default()).await.map_err(Failure::connect)?;
        // The window of the connection has room for 1024 streams whose clients read nothing.
        let (sender, connection) = Builder::new()
            .initial_window_size(256 << 10)
            .initial_connection_window_size(256 << 20)
            .initial_max_send_streams(100)
            .max_header_list_size(16 << 10)
            .max_send_buffer_size(1 << 20)
            .enable_push(false)
            .handshake(socket.into_inner())
            .await
            .map_err(Failure::Refused)?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

/// Forwards the informational responses, and returns the final one.
async fn receive(mut response: ResponseFuture, informational: Option<Sender>) -> Result<Response<Received>, Failure> {
    while let Some(head) = poll_fn(|cx| response.poll_informational(cx)).await.transpose()? {
        if let Some(sender) = &informational {
            sender.send(head.status(), Version::HTTP_2, head.headers());
        }
    }
    let (head, body) = response.await?.into_parts();
    let body = Received::Right(Http2Body::new(body, &head.headers));
    Ok(Response::from_parts(head, body))
}
