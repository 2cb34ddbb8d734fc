//! The inner service, and where its types end.
//!
//! A local hit and a bypass keep the types of the application, and need no boxed future. Any other request becomes an [`InnerRequest`]. All
//! code behind that has no type parameters, so it is compiled once in this crate, and not again for each service of the application.

mod empty;
mod incoming;
mod written;

use std::{
    any::Any,
    future::poll_fn,
    marker::PhantomData,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use http::{Request, Response, request::Parts};
use http_body::Body;
use http_body_util::BodyExt;
use tower::{BoxError, Service};

use self::{empty::empty_body, written::after_write};
use super::{
    body::{frames::AnyBody, reply_body::Reply},
    extensions::note_body_type,
};
use crate::engine::RecentWrite;

/// A service that a layer can wrap. It takes request bodies of type `B`, and returns response bodies of type `R`.
pub(super) trait InnerService<B, R>:
    Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static> + Clone + Send + 'static
{
}

impl<S, B, R> InnerService<B, R> for S where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static, Error: Send + 'static>
        + Clone
        + Send
        + 'static
{
}

/// The body of a response from the inner service.
pub(super) trait InnerBody: Body<Data = Bytes, Error: Into<BoxError> + Send> + Send + 'static {}

impl<R: Body<Data = Bytes, Error: Into<BoxError> + Send> + Send + 'static> InnerBody for R {}

/// An error of the inner service. It only ever goes to the client of its own request, whose future knows its type.
pub(super) type AnyError = Box<dyn Any + Send>;

/// What the inner service returns.
pub(super) type InnerResult = Result<Response<AnyBody>, AnyError>;

/// A call of the inner service. It starts with its first poll.
pub(super) type InnerResponse = Pin<Box<dyn Future<Output = InnerResult> + Send>>;

/// What a client receives.
pub(super) type ReplyResult = Result<Reply, AnyError>;

/// The future of what a client receives.
pub(super) type PendingReply<'a> = Pin<Box<dyn Future<Output = ReplyResult> + Send + 'a>>;

/// A request together with the service that can answer it. It is always boxed, because it is large and often waits.
pub(crate) struct InnerRequest {
    pub(super) head: Parts,
    target: Box<dyn Target>,
}

/// A service, and the body of the request for it.
trait Target: Send {
    fn send(self: Box<Self>, head: Parts, is_sent: Option<Arc<AtomicBool>>) -> InnerResponse;
    fn with_empty_body(&self) -> Option<Box<dyn Target>>;
    fn copy(&self) -> Option<Box<dyn Target>>;
}

struct Typed<S, B, R> {
    service: S,
    body: B,
    copy_body: fn(&B) -> Option<B>,
    response: PhantomData<fn() -> R>,
}

impl InnerRequest {
    pub(super) fn new<B: Send + 'static, R: InnerBody>(
        service: impl InnerService<B, R>,
        head: Parts,
        body: B,
    ) -> Box<Self> {
        Self::copied_by(service, head, body, |_| empty_body())
    }

    /// Like [`new`](Self::new), for a request whose body is part of its key.
    pub(super) fn copied_by<B: Send + 'static, R: InnerBody>(
        service: impl InnerService<B, R>,
        head: Parts,
        body: B,
        copy_body: fn(&B) -> Option<B>,
    ) -> Box<Self> {
        Box::new(Self { head, target: Box::new(Typed { service, body, copy_body, response: PhantomData }) })
    }

    /// Returns a copy of a request that has a key, if its body can be copied.
    pub(super) fn copy(&self) -> Option<Box<Self>> {
        Some(Box::new(Self { target: self.target.copy()?, head: self.head.clone() }))
    }

    /// Waits until the service is ready, and calls it.
    pub(super) fn send(self) -> InnerResponse {
        let written = self.head.extensions.get::<RecentWrite>().copied();
        let response = self.target.send(self.head, None);
        match written {
            Some(written) => Box::pin(after_write(written, response)),
            None => response,
        }
    }

    /// Like [`send`](Self::send), and sets `is_sent` once the service has received the request.
    pub(super) fn send_noting(self, is_sent: Arc<AtomicBool>) -> InnerResponse {
        self.target.send(self.head, Some(is_sent))
    }

    /// Returns a copy without the body, if an empty body of its type can be made.
    pub(super) fn without_body(&self) -> Option<Box<Self>> {
        Some(Box::new(Self { target: self.target.with_empty_body()?, head: self.head.clone() }))
    }
}

impl<S: InnerService<B, R>, B: Send + 'static, R: InnerBody> Target for Typed<S, B, R> {
    fn send(self: Box<Self>, head: Parts, is_sent: Option<Arc<AtomicBool>>) -> InnerResponse {
        let Self { mut service, body, .. } = *self;
        Box::pin(async move {
            let erase = |error| Box::new(error) as AnyError;
            poll_fn(|cx| service.poll_ready(cx)).await.map_err(erase)?;
            if let Some(is_sent) = is_sent {
                is_sent.store(true, Ordering::Relaxed);
            }
            let response = service.call(Request::from_parts(head, body));
            drop(service);

            let (mut head, body) = response.await.map_err(erase)?.into_parts();
            note_body_type::<R>(&mut head.extensions);
            Ok(Response::from_parts(head, body.map_err(Into::into).boxed_unsync()))
        })
    }

    fn with_empty_body(&self) -> Option<Box<dyn Target>> {
        Some(Box::new(Self { body: empty_body()?, service: self.service.clone(), ..*self }))
    }

    fn copy(&self) -> Option<Box<dyn Target>> {
        Some(Box::new(Self { body: (self.copy_body)(&self.body)?, service: self.service.clone(), ..*self }))
    }
}
