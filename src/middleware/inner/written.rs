//! Makes the [`RecentWrite`] of a request the current one while its response is produced.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::Response;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use tower::BoxError;

use crate::{engine::RecentWrite, middleware::body::frames::AnyBody};

pub(super) async fn after_write<E>(
    written: RecentWrite,
    response: impl Future<Output = Result<Response<AnyBody>, E>>,
) -> Result<Response<AnyBody>, E> {
    let response = RecentWrite::scope(Some(written), response).await?;
    Ok(response.map(|body| AfterWrite { written, body }.boxed_unsync()))
}

/// A streamed body may query the database only when it is polled.
struct AfterWrite {
    written: RecentWrite,
    body: AnyBody,
}

impl Body for AfterWrite {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.written.during(|| Pin::new(&mut self.body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
