//! An empty body of hyper's own type, which has no public constructor.

use std::{
    cell::Cell,
    convert::Infallible,
    future::pending,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
};

use http::{Request, Response};
use hyper::{
    body::Incoming,
    rt::{Read, ReadBufCursor, Write},
    server::conn::http1,
    service::service_fn,
};

/// Lets hyper parse a `GET` from memory, and takes the body of that request. This needs neither a socket nor a runtime.
pub(super) fn empty_incoming() -> Option<Incoming> {
    let body = Cell::new(None);
    let service = service_fn(|request: Request<Incoming>| {
        body.set(Some(request.into_body()));
        pending::<Result<Response<String>, Infallible>>()
    });
    let connection = http1::Builder::new().serve_connection(OneRequest(b"GET / HTTP/1.1\r\n\r\n"), service);
    let _ = pin!(connection).poll(&mut Context::from_waker(Waker::noop()));
    body.take()
}

/// A connection with these bytes left to read, which then stays silent.
struct OneRequest(&'static [u8]);

impl Read for OneRequest {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, mut buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        let (read, rest) = self.0.split_at(self.0.len().min(buffer.remaining()));
        buffer.put_slice(read);
        self.0 = rest;
        if read.is_empty() { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

impl Write for OneRequest {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
