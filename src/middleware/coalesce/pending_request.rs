//! A request that a flight or its caller can send.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard},
};

use http::{HeaderMap, Request};

use super::ranges::part_index::PartRequest;
use crate::sync::lock;

/// A request and its inner service. They are large, so a waiting request has them on the heap.
pub(in crate::middleware) struct Call<S, B> {
    pub(in crate::middleware) inner: S,
    pub(in crate::middleware) request: Request<B>,
    /// Only for a request whose range is part of its key.
    pub(in crate::middleware) part: Option<Box<PartRequest>>,
}

impl<S, B> Call<S, B> {
    pub(in crate::middleware) fn new(inner: S, request: Request<B>) -> Box<Self> {
        Box::new(Self { inner, request, part: None })
    }
}

/// A call, until one of two parties takes it.
///
/// The flight takes it when the request leads. The caller takes it back to bypass, or to try another key.
pub(super) struct PendingRequest<S, B>(Mutex<State<S, B>>);

/// A call, and a copy of its headers.
type SentCall<S, B> = (Box<Call<S, B>>, Arc<HeaderMap>);

enum State<S, B> {
    Waiting(Box<Call<S, B>>),
    /// The flight has sent the request, which had these headers.
    Sent(Arc<HeaderMap>),
    Reclaimed,
}

impl<S, B> PendingRequest<S, B> {
    pub(super) fn new(call: Box<Call<S, B>>) -> Self {
        Self(Mutex::new(State::Waiting(call)))
    }

    fn state(&self) -> MutexGuard<'_, State<S, B>> {
        lock(&self.0)
    }

    /// Passes the headers to `read`, unless the request was reclaimed.
    pub(super) fn headers<T>(&self, read: impl FnOnce(&HeaderMap) -> T) -> Option<T> {
        match &*self.state() {
            State::Waiting(call) => Some(read(call.request.headers())),
            State::Sent(headers) => Some(read(headers)),
            State::Reclaimed => None,
        }
    }

    /// Takes the request for the flight, unless the caller has reclaimed it.
    pub(super) fn send(&self) -> Option<SentCall<S, B>> {
        let mut state = self.state();
        let State::Waiting(call) = &*state else { return None };
        let headers = Arc::new(call.request.headers().clone());
        match mem::replace(&mut *state, State::Sent(Arc::clone(&headers))) {
            State::Waiting(call) => Some((call, headers)),
            State::Sent(_) | State::Reclaimed => unreachable!("the lock is held since the request was found waiting"),
        }
    }

    /// Takes the request back for the caller, unless the flight has sent it.
    pub(super) fn try_reclaim(&self) -> Option<Box<Call<S, B>>> {
        match mem::replace(&mut *self.state(), State::Reclaimed) {
            State::Waiting(call) => Some(call),
            State::Sent(_) | State::Reclaimed => None,
        }
    }

    /// Takes the request back, after an answer that shows that its work has not started.
    pub(super) fn reclaim(&self) -> Box<Call<S, B>> {
        self.try_reclaim().expect("a flight returns a request only if it has not sent it")
    }
}
