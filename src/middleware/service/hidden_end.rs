//! Recognizes an empty request body behind a wrapper that does not forward `is_end_stream`, as in tower-http's request decompression.
//!
//! Neither headers nor a size hint prove that a body is empty: trailers may follow, or the stream may never end. So the body is polled
//! once, which is possible only if a frame can be put back into a body of the type that the inner service takes.

use std::any::{Any, type_name};

use bytes::Bytes;
use http::{Method, request::Parts};
use http_body::Body;
use tokio::runtime::Handle;

use crate::{
    engine::Mode,
    middleware::{
        body::request_body::RequestBody, context::Context, diagnostics::Obstacle, request::classify::announces_content,
    },
};

/// Returns whether the body of a read has ended, although it does not say so. Logs the remedy if its type hides the answer.
pub(super) fn has_hidden_end<B: Body + 'static>(context: &Context, head: &Parts, body: &mut B) -> bool {
    if !is_worth_polling(context, head, body.size_hint().lower()) {
        return false;
    }
    peek_in_place(body).unwrap_or_else(|| {
        context.diagnostics().on_obstacle(head, Obstacle::OpaqueBody(type_name::<B>()));
        false
    })
}

/// Wraps a body that is not part of the key, so that `is_end_stream` is true for an empty read. This works for any type of body.
pub(super) fn reveal_end<B: Body<Data = Bytes>>(context: &Context, head: &Parts, body: B) -> RequestBody<B> {
    if !body.is_end_stream() && is_worth_polling(context, head, body.size_hint().lower()) {
        RequestBody::peeked(body)
    } else {
        RequestBody::untouched(body)
    }
}

/// A poll has side effects: it sends `100 Continue`, and starts the timer of a body timeout, which panics without a runtime.
fn is_worth_polling(context: &Context, head: &Parts, min_length: u64) -> bool {
    matches!(head.method, Method::GET | Method::HEAD)
        && min_length == 0
        && context.config.rollout.mode() != Mode::Off
        && !announces_content(&head.headers)
        && Handle::try_current().is_ok()
}

/// Returns whether a body has ended, or `None` if it is not axum's.
#[cfg(feature = "axum")]
fn peek_in_place(body: &mut dyn Any) -> Option<bool> {
    use http_body_util::BodyExt;

    let body = body.downcast_mut::<axum::body::Body>()?;
    let peeked = RequestBody::peeked(std::mem::take(body));
    let has_ended = peeked.is_end_stream();
    if !has_ended {
        // `Body::new` wraps errors again, and axum's extractors would no longer find the one that means 413.
        *body = axum::body::Body::new(peeked.map_err(axum::Error::into_inner));
    }
    Some(has_ended)
}

#[cfg(not(feature = "axum"))]
fn peek_in_place(_: &mut dyn Any) -> Option<bool> {
    None
}
