//! The connections between the replicas and Redis.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::Ms;

/// The address of the server.
#[derive(Clone)]
pub struct Network {
    listener: Arc<Mutex<Listener>>,
    clock: fn() -> Ms,
}

#[derive(Default)]
pub(super) struct Listener {
    pub refuses_until: Ms,
    /// The connections that the server has not seen yet, with their processes.
    pub backlog: Vec<(usize, Wire)>,
}

/// Both directions of a connection.
pub(super) type Wire = Arc<Mutex<Pipes>>;

#[derive(Default)]
pub(super) struct Pipes {
    /// The bytes on their way to the server, with the time at which they were written.
    pub to_server: VecDeque<(Ms, Vec<u8>)>,
    /// The bytes that have reached the replica.
    received: VecDeque<Bytes>,
    reader: Option<Waker>,
    pub is_closed: bool,
}

/// The end of a connection on a replica.
pub struct Socket {
    wire: Wire,
    clock: fn() -> Ms,
}

impl Network {
    pub(super) fn new(clock: fn() -> Ms) -> Self {
        Self { listener: Arc::default(), clock }
    }

    pub fn connect(&self, process: usize) -> io::Result<Socket> {
        let mut listener = self.listener();
        if (self.clock)() < listener.refuses_until {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }

        let wire = Wire::default();
        listener.backlog.push((process, Arc::clone(&wire)));
        Ok(Socket { wire, clock: self.clock })
    }

    pub(super) fn listener(&self) -> MutexGuard<'_, Listener> {
        self.listener.lock().unwrap()
    }
}

impl Pipes {
    pub fn deliver(&mut self, bytes: Vec<u8>) {
        self.received.push_back(bytes.into());
        self.wake();
    }

    pub fn close(&mut self) {
        self.is_closed = true;
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut pipes = self.wire.lock().unwrap();
        if let Some(bytes) = pipes.received.front_mut() {
            let length = bytes.len().min(buffer.remaining());
            buffer.put_slice(&bytes[..length]);
            bytes.advance(length);
            if bytes.is_empty() {
                pipes.received.pop_front();
            }
        } else if !pipes.is_closed {
            pipes.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut pipes = self.wire.lock().unwrap();
        if pipes.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        pipes.to_server.push_back(((self.clock)(), bytes.to_vec()));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.wire.lock().unwrap().is_closed = true;
    }
}
