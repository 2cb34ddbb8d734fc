//! An empty body of the type that the inner service takes, for a request that the layer sends again.

use std::{any::Any, convert::Infallible};

use bytes::Bytes;
use http_body::Body;
use http_body_util::{
    Empty, Full,
    combinators::{BoxBody, UnsyncBoxBody},
};
use tower::BoxError;

use super::incoming::empty_incoming;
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
    fill::<BoxBody<Bytes, hyper::Error>>(&mut body);
    fill::<UnsyncBoxBody<Bytes, hyper::Error>>(&mut body);
    fill_with(&mut body, empty_incoming);
    body
}

fn fill<T: Body<Data = Bytes> + Default + 'static>(body: &mut dyn Any) {
    fill_with(body, || Some(T::default()));
}

/// Fills an `Option` of `T`, or of the body that a layer with a body key makes of `T`.
fn fill_with<T: Body<Data = Bytes> + 'static>(body: &mut dyn Any, new: fn() -> Option<T>) {
    if let Some(body) = body.downcast_mut::<Option<T>>() {
        *body = new();
    } else if let Some(body) = body.downcast_mut::<Option<RequestBody<T>>>() {
        *body = new().map(RequestBody::untouched);
    }
}
