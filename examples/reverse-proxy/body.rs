//! Bodies on their way through the proxy.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Either};
use hyper::body::{Body, Frame, Incoming};
use tokio::{select, sync::mpsc, task::JoinHandle, time::timeout};
use tower::BoxError;

use crate::http2_body::Http2Body;

/// A body that arrives over HTTP/1 or HTTP/2.
pub type Received = Either<Incoming, Http2Body>;

/// The body of a request. The layer can make an empty one of this type, which it needs to send a request again.
pub type Requested = axum::body::Body;

/// Boxes the body of a request. An empty one needs no allocation.
pub fn requested(body: Received) -> Requested {
    if body.is_end_stream() { Requested::empty() } else { Requested::new(body) }
}

/// A body that fails when it stands still. The default is an empty body.
#[derive(Default)]
pub struct Forwarded(Option<mpsc::Receiver<Part>>);

/// A frame and whether it is the last one, or the error that ends the body.
type Part = Result<(Frame<Bytes>, bool), BoxError>;

/// Forwards a body, and closes the connection that sends it if the body stands still for `limit`: nothing arrives, or the
/// receiver takes nothing. The task ends when the receiver has the whole body.
///
/// A timeout within the body would not be enough: hyper does not poll a body while its receiver takes nothing.
pub fn forward<B>(body: B, limit: Duration) -> (Forwarded, JoinHandle<()>)
where
    B: Body<Data = Bytes, Error = BoxError> + Send + Unpin + 'static,
{
    let (parts, receiver) = mpsc::channel(2);
    let failure = parts.clone().try_reserve_owned().expect("the channel is empty");
    let forwarded = Forwarded((!body.is_end_stream()).then_some(receiver));
    let task = tokio::spawn(async move {
        if let Err(error) = send(body, &parts, limit).await {
            failure.send(Err(error));
        }
    });
    (forwarded, task)
}

async fn send<B>(mut body: B, parts: &mpsc::Sender<Part>, limit: Duration) -> Result<(), BoxError>
where
    B: Body<Data = Bytes, Error = BoxError> + Unpin,
{
    let stands_still = |_| "the body stands still, see `--body-timeout-ms`";
    loop {
        let frame = select! {
            frame = timeout(limit, body.frame()) => frame.map_err(stands_still)?,
            () = parts.closed() => None,
        };
        let Some(frame) = frame else { return Ok(()) };
        let part = (frame?, body.is_end_stream());
        // An error of the channel means that the receiver has left.
        let _ = timeout(limit, parts.send(Ok(part))).await.map_err(stands_still)?;
    }
}

impl Body for Forwarded {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(parts) = &mut self.0 else { return Poll::Ready(None) };
        let part = ready!(parts.poll_recv(cx)).transpose()?;
        if part.as_ref().is_none_or(|(_, is_last)| *is_last) {
            self.0 = None;
        }
        Poll::Ready(part.map(|(frame, _)| Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}
