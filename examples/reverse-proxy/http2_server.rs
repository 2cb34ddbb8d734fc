//! HTTP/2 connections from clients. They use `h2`, because hyper cannot send informational responses.

use std::{convert::Infallible, future::poll_fn, pin::pin, time::SystemTime};

use bytes::Bytes;
use h2::server::{Builder, SendResponse};
use http::{
    Request, Response,
    header::{CONTENT_LENGTH, DATE},
};
use hyper::body::Body;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    select,
    sync::watch,
};
use tower::BoxError;
use tower_singleflight::middleware::ResponseBody;

use crate::{
    body::{Forwarded, Received},
    front::{self, Client, Proxy},
    http2_body::{self, Http2Body},
    informational::Queue,
};

/// Answers the requests of a connection. After `shutdown` changes, completes those in flight.
pub async fn serve(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    mut proxy: Proxy,
    client: Client,
    mut shutdown: watch::Receiver<()>,
) -> Result<(), BoxError> {
    // The limits of hyper's server.
    let mut connection = Builder::new()
        .initial_window_size(1 << 20)
        .initial_connection_window_size(1 << 20)
        .max_concurrent_streams(200)
        .max_header_list_size(16 << 10)
        .max_send_buffer_size(400 << 10)
        .handshake(socket)
        .await?;
    loop {
        let accepted = select! {
            accepted = connection.accept() => accepted,
            Ok(()) = shutdown.changed() => {
                connection.graceful_shutdown();
                continue;
            }
        };
        let Some((request, stream)) = accepted.transpose()? else { return Ok(()) };
        let (head, body) = request.into_parts();
        let body = Received::Right(Http2Body::new(body, &head.headers));
        let queue = Queue::default();
        let response = front::answer(&mut proxy, &client, Request::from_parts(head, body), &queue);
        tokio::spawn(respond(stream, queue, response));
    }
}

/// Sends the informational responses and the final one. A reset of the stream cancels the request.
async fn respond(
    mut stream: SendResponse<Bytes>,
    queue: Queue,
    response: impl Future<Output = Result<Response<ResponseBody<Forwarded>>, Infallible>>,
) -> Result<(), BoxError> {
    let mut response = pin!(queue.finish_after(response));
    let (mut head, body) = loop {
        select! {
            biased;
            Ok(response) = &mut response => break response.into_parts(),
            _ = poll_fn(|cx| stream.poll_reset(cx)) => return Ok(()),
            informational = poll_fn(|cx| queue.poll_next(cx)) => stream.send_informational(informational)?,
        }
    };
    let now = || httpdate::fmt_http_date(SystemTime::now()).try_into().expect("a date is visible ASCII");
    head.headers.entry(DATE).or_insert_with(now);
    if body.is_end_stream() {
        stream.send_response(Response::from_parts(head, ()), true)?;
        return Ok(());
    }
    if let Some(length) = body.size_hint().exact() {
        head.headers.entry(CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    http2_body::send(body, stream.send_response(Response::from_parts(head, ()), false)?).await
}
