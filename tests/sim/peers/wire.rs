//! Connections in memory, with resets.

use std::{
    io::{self, ErrorKind},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use hyper_util::client::legacy::connect::{Connected, Connection};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex},
    time::{Instant, Sleep, sleep},
};

/// One end of a connection.
pub struct Wire {
    stream: DuplexStream,
    is_reset: Arc<AtomicBool>,
    max_silence: Option<(Duration, Pin<Box<Sleep>>)>,
}

/// Returns both ends of a connection.
pub fn connection() -> (Wire, Wire) {
    let (one, other) = duplex(1 << 12);
    let is_reset = Arc::new(AtomicBool::new(false));
    let wire = |stream| Wire { stream, is_reset: Arc::clone(&is_reset), max_silence: None };
    (wire(one), wire(other))
}

impl Wire {
    /// Makes reading fail after this time without a byte in either direction.
    pub fn with_max_silence(mut self, time: Duration) -> Self {
        self.max_silence = Some((time, Box::pin(sleep(time))));
        self
    }

    /// Closes the connection. The peer gets an error instead of the bytes that it has not read.
    pub fn reset(self) {
        self.is_reset.store(true, Ordering::Relaxed);
    }
}

impl AsyncRead for Wire {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.is_reset.load(Ordering::Relaxed) {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if let Some((time, end)) = &mut self.max_silence {
            if read.is_ready() {
                end.as_mut().reset(Instant::now() + *time);
            } else if end.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(ErrorKind::TimedOut.into()));
            }
        }
        read
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        // A slow reader can keep a connection from its pool for long. The next request must not inherit that silence.
        if let (Poll::Ready(_), Some((time, end))) = (&written, &mut self.max_silence) {
            end.as_mut().reset(Instant::now() + *time);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Connection for Wire {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}
