//! A body for tests.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;

use super::frames::AnyBody;

/// A body with these frames and this end. All frames are available at once.
pub(crate) struct TestBody {
    pub(crate) frames: VecDeque<Frame<Bytes>>,
    pub(crate) end: End,
    /// True if the body declares its length.
    pub(crate) has_length: bool,
    pub(crate) polls: Arc<AtomicUsize>,
}

/// The end of a body, after its frames.
#[derive(Clone, Copy)]
pub(crate) enum End {
    /// The body announces its end with the last frame, as in HTTP/2, and must not be polled again.
    Announced,
    /// Another poll returns `None`.
    Polled,
    Trailers,
    Error,
    /// No further frame arrives.
    Pause,
}

impl TestBody {
    pub(crate) fn of(chunks: impl IntoIterator<Item = &'static str>, end: End) -> Self {
        let frames = chunks.into_iter().map(|chunk| Frame::data(Bytes::from(chunk))).collect();
        Self { frames, end, has_length: false, polls: Arc::default() }
    }

    pub(crate) fn erased(self) -> AnyBody {
        self.map_err(Into::into).boxed_unsync()
    }
}

impl Body for TestBody {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, &'static str>>> {
        self.polls.fetch_add(1, Ordering::Relaxed);
        if let Some(frame) = self.frames.pop_front() {
            return Poll::Ready(Some(Ok(frame)));
        }
        let end = match self.end {
            End::Announced => panic!("a body must not be polled after its end"),
            End::Pause => return Poll::Pending,
            End::Polled => None,
            End::Trailers => Some(Ok(Frame::trailers(trailers()))),
            End::Error => Some(Err("gone")),
        };
        self.end = End::Polled;
        Poll::Ready(end)
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.end, End::Announced) && self.frames.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        let data = self.frames.iter().filter_map(Frame::data_ref);
        if self.has_length { SizeHint::with_exact(data.map(Bytes::len).sum::<usize>() as u64) } else { SizeHint::new() }
    }
}

/// The trailers of [`End::Trailers`].
pub(crate) fn trailers() -> HeaderMap {
    HeaderMap::from_iter([("x-sum".parse().unwrap(), "7".parse().unwrap())])
}
