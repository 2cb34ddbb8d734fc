//! Informational responses, such as 103 Early Hints, on their way from the upstream to one client.
//!
//! They do not pass through the layer, so it can neither store nor share them.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};

use http::{HeaderMap, Response, StatusCode, Version, header::CONTENT_LENGTH};

use crate::hop;

/// Later informational responses to a request are dropped, so that an upstream cannot fill the memory.
const MAX_PER_REQUEST: usize = 16;

/// The informational responses for one HTTP/1 connection or one HTTP/2 stream. A single task reads and finishes it.
#[derive(Clone, Default)]
pub struct Queue(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The number of final responses so far, which is also the number of the current request.
    request: u64,
    /// The number of informational responses to the current request.
    accepted: usize,
    responses: VecDeque<Response<()>>,
    reader: Option<Waker>,
}

impl Queue {
    /// Returns the sender for the current request.
    pub fn sender(&self) -> Sender {
        Sender { queue: self.clone(), request: self.lock().request }
    }

    /// Returns the next informational response.
    pub fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Response<()>> {
        let mut state = self.lock();
        if let Some(response) = state.responses.pop_front() {
            // `finish_after` may be waiting in the same task.
            cx.waker().wake_by_ref();
            return Poll::Ready(response);
        }
        state.reader.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        Poll::Pending
    }

    /// Returns the final response once the queue is empty, and disables the senders of its request.
    pub async fn finish_after<T>(&self, response: impl Future<Output = T>) -> T {
        let response = response.await;
        poll_fn(|_| {
            let mut state = self.lock();
            if !state.responses.is_empty() {
                return Poll::Pending;
            }
            state.request += 1;
            state.accepted = 0;
            Poll::Ready(())
        })
        .await;
        response
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no code panics with this lock")
    }
}

/// The sender of the informational responses to one request.
#[derive(Clone)]
pub struct Sender {
    queue: Queue,
    request: u64,
}

impl Sender {
    /// Forwards an informational response, unless the client has its final response, as during a background refresh.
    pub fn send(&self, status: StatusCode, version: Version, headers: &HeaderMap) {
        // These two concern a single connection.
        if matches!(status, StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS) {
            return;
        }
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.headers_mut() = headers.clone();
        hop::remove_connection_headers(response.headers_mut());
        // RFC 9110, section 8.6. A client could take the start of the final response for a body.
        hop::retain(response.headers_mut(), |name| name != CONTENT_LENGTH);
        hop::add_via(response.headers_mut(), version);

        let mut state = self.queue.lock();
        if state.request == self.request && state.accepted < MAX_PER_REQUEST {
            state.accepted += 1;
            state.responses.push_back(response);
            if let Some(reader) = &state.reader {
                reader.wake_by_ref();
            }
        }
    }
}
