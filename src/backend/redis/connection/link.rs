//! The stream below a connection for commands. It shows when the server has closed it, and when it has fallen silent.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep},
};

use crate::sync::lock;

/// The size of a write after which the reply is late because the command is still on its way.
const UPLOAD: usize = 64 * 1024;

/// The stream of a connection. Dropping it closes the connection.
///
/// A link without a stream belongs to a connection that the client library has made, and reports nothing.
#[derive(Debug)]
pub(crate) struct Link {
    created: Instant,
    activity: Arc<Activity>,
    driver: Option<AbortHandle>,
}

#[derive(Debug, Default)]
struct Activity {
    silence: Mutex<Option<Silence>>,
    silence_began: Notify,
    closed: Notify,
    bytes: AtomicU64,
    sent: AtomicU64,
    ended: AtomicU64,
}

/// What has passed a connection so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// The bytes that have arrived.
    pub(crate) bytes: u64,
    /// The round trips that have begun, and those that have ended.
    pub(crate) sent: u64,
    pub(crate) ended: u64,
}

/// A round trip, until it is dropped.
pub(crate) struct Command<'a>(pub(crate) &'a Link);

/// Bytes were sent, and none have arrived since.
#[derive(Clone, Copy, Debug)]
struct Silence {
    since: Instant,
    is_uploading: bool,
}

/// A stream that reports to its link.
pub(crate) struct Observed<S> {
    stream: S,
    activity: Arc<Activity>,
    has_written: bool,
}

impl Link {
    pub(crate) fn new() -> Self {
        Self { created: Instant::now(), activity: Arc::default(), driver: None }
    }

    pub(crate) fn age(&self) -> Duration {
        self.created.elapsed()
    }

    pub(crate) fn traffic(&self) -> Traffic {
        let Activity { bytes, sent, ended, .. } = &*self.activity;
        let [bytes, sent, ended] = [bytes, sent, ended].map(|count| count.load(Ordering::Relaxed));
        Traffic { bytes, sent, ended }
    }

    pub(crate) fn count_command(&self) -> Command<'_> {
        self.activity.sent.fetch_add(1, Ordering::Relaxed);
        Command(self)
    }

    pub(crate) fn observe<S>(&self, stream: S) -> Observed<S> {
        Observed { stream, activity: Arc::clone(&self.activity), has_written: false }
    }

    /// Starts the task that sends the commands and receives the replies. It ends with the stream.
    pub(crate) fn drive(&mut self, driver: impl Future<Output = ()> + Send + 'static) {
        let activity = Arc::clone(&self.activity);
        let task = tokio::spawn(async move {
            driver.await;
            activity.closed.notify_one();
        });
        self.driver = Some(task.abort_handle());
    }

    /// Closes the connection. Its commands in flight fail.
    pub(crate) fn close(&self) {
        self.driver.iter().for_each(AbortHandle::abort);
    }

    /// Waits until the server has closed the connection. Only one task may wait.
    pub(crate) async fn closed(&self) {
        self.activity.closed.notified().await;
    }

    pub(crate) fn is_silent_since(&self, since: Instant) -> bool {
        lock(&self.activity.silence).is_some_and(|silence| silence.since <= since)
    }

    /// Waits until no byte has arrived for `patience` after a command, or for `upload_patience` after a large one. Returns when that was sent.
    pub(crate) async fn silent_for(&self, patience: Duration, upload_patience: Duration) -> Instant {
        loop {
            let silence = *lock(&self.activity.silence);
            let Some(silence) = silence else {
                self.activity.silence_began.notified().await;
                // Otherwise each command would wake this task.
                sleep(patience).await;
                continue;
            };

            let waited = silence.since.elapsed();
            let limit = if silence.is_uploading { upload_patience } else { patience };
            if waited >= limit {
                return silence.since;
            }
            sleep((limit - waited).min(patience)).await;
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

impl Drop for Command<'_> {
    fn drop(&mut self) {
        self.0.activity.ended.fetch_add(1, Ordering::Relaxed);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // A server with too many clients says so unasked. The client library would drop that, unless it is the reply to a command.
        if !self.has_written {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.activity.bytes.fetch_add((buffer.filled().len() - before) as u64, Ordering::Relaxed);
        *lock(&self.activity.silence) = None;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !std::mem::replace(&mut self.has_written, true) {
            // The same task reads.
            cx.waker().wake_by_ref();
        }

        let mut silence = lock(&self.activity.silence);
        if silence.is_none() {
            self.activity.silence_began.notify_one();
        }
        let began = silence.get_or_insert_with(|| Silence { since: Instant::now(), is_uploading: false });
        began.is_uploading |= bytes.len() > UPLOAD;
        drop(silence);
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// Fails if an idle connection counts as dropped, or if the first command after the drop waits for longer than the patience.
    #[tokio::test(start_paused = true)]
    async fn silent_drop_is_noticed_after_the_patience() {
        const PATIENCE: Duration = Duration::from_millis(125);

        // The shorter pause ends while the link still looks at the answered command.
        for idle in [Duration::from_millis(100), Duration::from_secs(600)] {
            let link = Link::new();
            let (client, mut server) = duplex(64);
            let mut client = link.observe(client);
            let commands = async {
                client.write_all(b"GET").await.unwrap();
                server.write_all(b"+").await.unwrap();
                client.read_u8().await.unwrap();
                sleep(idle).await;
                client.write_all(b"GET").await.unwrap();
            };

            tokio::join!(link.silent_for(PATIENCE, Duration::from_secs(1)), commands);
            assert_eq!(link.age(), idle + PATIENCE);
        }
    }
}
