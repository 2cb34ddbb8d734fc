//! An empty body of the type that the inner service takes, for a request that the layer sends again.

use std::{any::Any, convert::Infallible};

use bytes::Bytes;
use http_body::Body;
use http_body_util::{
    Empty, Full,
    combinators::{BoxBody, UnsyncBoxBody},
};
use tower::BoxError;

use crate::middleware::body::request_body::RequestBody;

/// Returns an empty body, if `B` is one of the common types.
///
/// The services cannot require `B: Default`: hyper's `Incoming` does not implement it.
pub(crate) fn empty_body<B: 'static>() -> Option<B> {
    let mut body = None;
    #[cfg(feature = "axum")]
    fill::<axum::body::Body>(&mut body);
    fill::<Empty<Bytes>>(&mut body);
    fill::<Full<Bytes>>(&mut body);
    fill::<String>(&mut body);
    fill::<BoxBody<Bytes, BoxError>>(&mut body);
    fill::<BoxBody<Bytes, Infallible>>(&mut body);
    fill::<UnsyncBoxBody<Bytes, BoxError>>(&mut body);
    fill::<UnsyncBoxBody<Bytes, Infallible>>(&mut body);
    body
}

/// Fills an `Option` of `T`, or of the body that a layer with a body key makes of `T`.
fn fill<T: Body<Data = Bytes> + Default + 'static>(body: &mut dyn Any) {
    if let Some(body) = body.downcast_mut::<Option<T>>() {
        *body = Some(T::default());
    } else if let Some(body) = body.downcast_mut::<Option<RequestBody<T>>>() {
        *body = Some(RequestBody::untouched(T::default()));
    }
}
