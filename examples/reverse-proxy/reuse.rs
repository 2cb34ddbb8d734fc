//! Finds out whether a request has failed on a connection that was kept alive.

use std::{
    error::Error,
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use http::Extensions;
use hyper_util::client::legacy::{
    self,
    connect::{Connected, Connection},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// A connection of the pool.
pub struct Pooled {
    stream: TcpStream,
    has_answered: bool,
    is_reused: Reused,
}

/// Set once a request is written to a connection that has answered before.
#[derive(Clone, Default)]
pub struct Reused(Arc<AtomicBool>);

/// Returns whether the upstream may have closed the connection as idle, without having seen the request.
pub fn was_closed_as_idle(error: &legacy::Error) -> bool {
    let mut extras = Extensions::new();
    error.connect_info().into_iter().for_each(|connected| connected.get_extras(&mut extras));
    let is_reused = extras.get::<Reused>().is_some_and(|reused| reused.0.load(Ordering::Relaxed));

    // A request is cancelled if the connection ends before it is written.
    let cause = error.source().and_then(|cause| cause.downcast_ref::<hyper::Error>());
    cause.is_some_and(|cause| cause.is_canceled() || is_reused && !cause.is_parse())
}

impl Pooled {
    pub fn new(stream: TcpStream) -> Self {
        Self { stream, has_answered: false, is_reused: Reused::default() }
    }
}

impl Connection for Pooled {
    fn connected(&self) -> Connected {
        Connected::new().extra(self.is_reused.clone())
    }
}

impl AsyncRead for Pooled {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        if buffer.filled().len() > before {
            self.has_answered = true;
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Pooled {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.is_reused.0.store(self.has_answered, Ordering::Relaxed);
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
