//! A request that is submitted to a flight as its work. The flight takes it if it leads, and otherwise its caller takes it back.

use std::{
    future::poll_fn,
    mem,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{HeaderMap, Method, request::Parts};
use tokio::sync::oneshot;

use super::delegate::Delegated;
use crate::{
    engine::{Call, WaiterHandle},
    key::Key,
    middleware::{
        body::reply_body::Reply,
        inner::{AnyError, InnerRequest},
        outcome::Outcome,
        response::{cache_status::Forwarded, stored::StoredResponse},
    },
    sync::lock,
};

/// What a caller keeps while its request is in a flight.
pub(super) struct Submission {
    /// Its place in the flight, once that has answered. The request's own work continues as long as it is kept.
    pub(super) waiter: Option<WaiterHandle<StoredResponse>>,
    /// The variant whose flight this is.
    pub(super) key: Key,
    pub(super) call: Call,
    pub(super) request: Arc<SubmittedRequest>,
    /// The engine shares stored responses only. If the request leads, its own response arrives here, with its extensions and its stream.
    pub(super) own_answer: OwnAnswer,
}

impl Submission {
    /// Waits for the answer of the request's own work. That work may still depend on this request for being polled.
    pub(super) async fn own_response(&mut self) -> Option<LeaderAnswer> {
        let mut answer = pin!(self.own_answer.wait());
        poll_fn(|cx| {
            if let Some(waiter) = &mut self.waiter {
                waiter.poll_own_work(cx);
            }
            answer.as_mut().poll(cx)
        })
        .await
    }
}

/// The answer of a request's own work. Several steps of a miss may ask for it, whereas a bare receiver panics if it is awaited after it
/// has delivered its value or reported its end.
pub(super) struct OwnAnswer(pub(super) oneshot::Receiver<LeaderAnswer>);

impl OwnAnswer {
    /// Returns the answer if it has arrived.
    pub(super) fn take(&mut self) -> Option<LeaderAnswer> {
        self.0.try_recv().ok()
    }

    /// Returns `None` if the work ends without an answer, or if an earlier step has taken it.
    pub(super) async fn wait(&mut self) -> Option<LeaderAnswer> {
        if self.0.is_terminated() { None } else { (&mut self.0).await.ok() }
    }
}

/// The answer to the client of the leader. It is sent before the flight ends, and before the body is complete.
pub(super) enum LeaderAnswer {
    /// Boxed, because the channel of every waiting request has room for it.
    Response(Result<Box<LeaderResponse>, AnyError>),
    /// An inner layer handles the request.
    Delegated(Delegated),
}

/// The response for the client of the leader.
pub(super) struct LeaderResponse {
    pub(super) response: Reply,
    /// The time for which the response is fresh in the cache.
    pub(super) fresh: Duration,
    /// The outcome, if the request did not simply lead.
    pub(super) outcome: Option<Outcome>,
    pub(super) forwarded: Forwarded,
}

/// A request, until the flight or its caller takes it.
pub(super) struct SubmittedRequest(Mutex<State>);

enum State {
    /// Its work may still run. That can be so after the caller has its answer: a stale hit leaves the work to a refresh.
    Offered(Box<InnerRequest>),
    /// Its work was dropped before it ran.
    Unneeded(Box<InnerRequest>),
    /// The flight has sent the request, which had these headers.
    Sent(Arc<HeaderMap>),
    Reclaimed,
}

impl SubmittedRequest {
    pub(super) fn new(request: Box<InnerRequest>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State::Offered(request))))
    }

    /// Returns whether the request may receive a response, or `None` if it was reclaimed.
    pub(super) fn selects(&self, response: &StoredResponse) -> Option<bool> {
        match &*lock(&self.0) {
            State::Offered(request) | State::Unneeded(request) => Some(response.serves(&request.head.headers)),
            State::Sent(headers) => Some(response.serves(headers)),
            State::Reclaimed => None,
        }
    }

    /// Calls `inspect` with the head of a request that was not sent.
    pub(super) fn inspect<T>(&self, inspect: impl FnOnce(&Parts) -> T) -> Option<T> {
        match &*lock(&self.0) {
            State::Offered(request) | State::Unneeded(request) => Some(inspect(&request.head)),
            State::Sent(_) | State::Reclaimed => None,
        }
    }

    /// Adds `Range` and `If-Range` to a `GET` that was not sent yet. Returns `false` for any other request.
    pub(super) fn ask_for_range(&self, range: HeaderMap) -> bool {
        match &mut *lock(&self.0) {
            State::Offered(request) | State::Unneeded(request) if request.head.method == Method::GET => {
                request.head.headers.extend(range);
                true
            }
            _ => false,
        }
    }

    /// Takes the request for the flight, with a copy of its headers, unless the caller has reclaimed it.
    pub(super) fn take(&self) -> Option<(Box<InnerRequest>, Arc<HeaderMap>)> {
        let mut state = lock(&self.0);
        let State::Offered(request) = &*state else { return None };
        let headers = Arc::new(request.head.headers.clone());
        match mem::replace(&mut *state, State::Sent(Arc::clone(&headers))) {
            State::Offered(request) => Some((request, headers)),
            _ => unreachable!("the lock is held since the request was found offered"),
        }
    }

    /// Notes that the work of the request is gone, so that no flight can send the request any longer.
    pub(super) fn withdraw_offer(&self) {
        let mut state = lock(&self.0);
        *state = match mem::replace(&mut *state, State::Reclaimed) {
            State::Offered(request) => State::Unneeded(request),
            other => other,
        };
    }

    /// Like [`reclaim`](Self::reclaim), but leaves the request to a refresh that has yet to send it.
    pub(super) fn reclaim_if_unneeded(&self) -> Option<Box<InnerRequest>> {
        let is_unneeded = matches!(*lock(&self.0), State::Unneeded(_));
        if is_unneeded { self.reclaim() } else { None }
    }

    /// Takes the request back for the caller, unless the flight has sent it.
    pub(super) fn reclaim(&self) -> Option<Box<InnerRequest>> {
        let mut state = lock(&self.0);
        match mem::replace(&mut *state, State::Reclaimed) {
            State::Offered(request) | State::Unneeded(request) => Some(request),
            gone => {
                *state = gone;
                None
            }
        }
    }
}
