//! Applies the rules for a gRPC call before its client receives the status.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use tokio::runtime::Handle as Runtime;
use tower::BoxError;

use super::target::Target;
use crate::{middleware::body::frames::AnyBody, semantics::grpc::response::is_server_failure};

type Next = Option<Result<Frame<Bytes>, BoxError>>;

/// Returns a reply that purges the targets of its call before it ends.
pub(super) async fn purge_before_status(target: Arc<Target>, response: Response<AnyBody>) -> Response<AnyBody> {
    target.context.config.inspect_method(&target.head);
    if response.status().is_server_error() || is_server_failure(response.headers()) {
        target.doubt(&HeaderMap::new(), None).await;
        return response;
    }
    if !response.status().is_success() || is_failure(response.headers()) {
        return response;
    }
    // No trailers will follow.
    if response.headers().contains_key("grpc-status") || response.body().is_end_stream() {
        target.purge_by_rules().await;
        return response;
    }
    response.map(|body| Purging { body, has_data: false, state: State::Open(target) }.boxed_unsync())
}

fn is_failure(fields: &HeaderMap) -> bool {
    fields.get("grpc-status").is_some_and(|code| code != "0")
}

/// A body that holds back its end until the purge is done. A streaming handler can write until then.
struct Purging {
    body: AnyBody,
    /// A stream that fails after some messages may have applied a part of its writes.
    has_data: bool,
    state: State,
}

enum State {
    Open(Arc<Target>),
    /// Returns the end of the body after the purge.
    Ending(Pin<Box<dyn Future<Output = Next> + Send>>),
    Ended,
}

impl Body for Purging {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Next> {
        let this = self.get_mut();
        loop {
            match &mut this.state {
                State::Open(target) => {
                    let next = ready!(Pin::new(&mut this.body).poll_frame(cx));
                    let frame = next.as_ref().and_then(|next| next.as_ref().ok());
                    if frame.is_some_and(Frame::is_data) {
                        this.has_data = true;
                        return Poll::Ready(next);
                    }
                    let trailers = frame.and_then(Frame::trailers_ref);
                    let may_have_succeeded = this.has_data || !trailers.is_some_and(is_failure);
                    let is_unknown = trailers.map_or(matches!(next, Some(Err(_))), is_server_failure);
                    let target = Arc::clone(target);
                    this.state = State::Ending(Box::pin(async move {
                        if may_have_succeeded {
                            target.purge_by_rules().await;
                        }
                        if is_unknown {
                            target.doubt(&HeaderMap::new(), None).await;
                        }
                        next
                    }));
                }
                State::Ending(end) => {
                    let next = ready!(end.as_mut().poll(cx));
                    this.state = State::Ended;
                    return Poll::Ready(next);
                }
                State::Ended => return Poll::Ready(None),
            }
        }
    }
}

/// The client has left before the status, and the call may have succeeded.
impl Drop for Purging {
    fn drop(&mut self) {
        if let State::Open(target) = &self.state
            && let Ok(runtime) = Runtime::try_current()
        {
            let changed = Arc::clone(target);
            runtime.spawn(target.context.engine.unfinished.track_future(async move {
                changed.purge_by_rules().await;
                // An upstream server learns of the cancellation later, and may commit until then.
                changed.doubt_later();
            }));
        }
    }
}
