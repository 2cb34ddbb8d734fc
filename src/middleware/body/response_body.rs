//! The body of responses, as the application sees it.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use pin_project::pin_project;
use tower::BoxError;

use super::{reply_body::ReplyBody, tap::Tap};

/// The body of a response from [`Singleflight`](super::super::Singleflight).
///
/// It fails if the inner service's body fails. A body that is [streamed to
/// followers](crate::middleware#large-and-streamed-responses) also fails if the stream is interrupted and another execution does
/// not produce the same bytes.
#[pin_project]
pub struct ResponseBody<B: Body>(#[pin] Kind<B>);

#[pin_project(project = KindProjection)]
enum Kind<B> {
    /// The body of the inner service, for a request that has bypassed the layer.
    Untouched(#[pin] B),
    /// The body of the inner service, while shadow mode observes it.
    Tapped(#[pin] B, Box<Tap>),
    Reply(ReplyBody),
}

impl<B: Body> ResponseBody<B> {
    pub(crate) fn untouched(body: B) -> Self {
        Self(Kind::Untouched(body))
    }

    pub(crate) fn tapped(body: B, tap: Box<Tap>) -> Self {
        Self(Kind::Tapped(body, tap))
    }

    pub(crate) fn reply(body: ReplyBody) -> Self {
        Self(Kind::Reply(body))
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>>> Body for ResponseBody<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.project().0.project() {
            KindProjection::Untouched(body) => body.poll_frame(cx).map_err(Into::into),
            KindProjection::Tapped(mut body, tap) => {
                let frame = ready!(body.as_mut().poll_frame(cx));
                tap.see(frame.as_ref(), body.is_end_stream());
                Poll::Ready(frame).map_err(Into::into)
            }
            KindProjection::Reply(body) => Pin::new(body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Kind::Untouched(body) | Kind::Tapped(body, _) => body.is_end_stream(),
            Kind::Reply(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Kind::Untouched(body) | Kind::Tapped(body, _) => body.size_hint(),
            Kind::Reply(body) => body.size_hint(),
        }
    }
}

/// Returns an empty body, for middleware that answers instead of the inner service.
impl<B: Body> Default for ResponseBody<B> {
    fn default() -> Self {
        Self::reply(ReplyBody::default())
    }
}

impl<B: Body> fmt::Debug for ResponseBody<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseBody").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;
    use crate::middleware::body::test_body::trailers;

    type TestBody = ResponseBody<Full<Bytes>>;

    #[test]
    fn untouched_body_keeps_its_size_hint() {
        let body = TestBody::untouched(Full::from("hello"));
        assert_eq!((body.size_hint().exact(), body.is_end_stream()), (Some(5), false));
        let body = TestBody::untouched(Full::default());
        assert_eq!((body.size_hint().exact(), body.is_end_stream()), (Some(0), true));
    }

    #[test]
    fn default_body_is_empty() {
        let body = TestBody::default();
        assert_eq!((body.size_hint().exact(), body.is_end_stream()), (Some(0), true));
    }

    #[tokio::test]
    async fn body_with_trailers_has_no_exact_length() {
        let mut body = TestBody::reply(ReplyBody::complete(Bytes::from_static(b"hello"), Some(trailers())));
        assert_eq!((body.size_hint().lower(), body.size_hint().exact()), (5, None));
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "hello");
        assert!(!body.is_end_stream());
        assert_eq!(body.frame().await.unwrap().unwrap().into_trailers().unwrap(), trailers());
        assert!(body.is_end_stream());
        assert!(body.frame().await.is_none());
    }
}
