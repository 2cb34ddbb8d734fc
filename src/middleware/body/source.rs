//! A body of the inner service, as the source of a spool.

use std::{sync::Arc, thread};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::{
    sync::oneshot,
    task::coop::consume_budget,
    time::{Instant, timeout_at},
};
use tower::BoxError;

use super::{
    frames::{AnyBody, content},
    reply_body::{ReplyBody, Rest},
    spool::{Hold, MAX_IDLE, Spool},
    storage::Space,
};

/// A body that is read into a spool.
///
/// If it is dropped before the body ends, the leader's client receives the rest directly.
pub(super) struct Source {
    /// `None` after the end.
    pub(super) body: Option<AnyBody>,
    pub(super) spool: Arc<Spool>,
    /// The number of bytes so far.
    pub(super) length: u64,
    pub(super) declared_length: Option<u64>,
    /// The time since which the next frame is awaited.
    pub(super) asked_at: Option<Instant>,
    client: Client,
}

/// The leader's client.
enum Client {
    /// It has no body yet, and will receive this error.
    Expected(Option<BoxError>),
    /// The way for the part that the spool lacks.
    Reading(oneshot::Sender<Rest>),
}

impl Source {
    pub(super) fn new(body: AnyBody, declared_length: Option<u64>) -> (Self, Hold) {
        let hold = Hold::new(body.size_hint());
        let spool = Arc::clone(hold.spool());
        (
            Self {
                body: Some(body),
                spool,
                length: 0,
                declared_length,
                asked_at: None,
                client: Client::Expected(None),
            },
            hold,
        )
    }

    /// Returns the body for the leader's client.
    pub(super) fn client(&mut self, hold: &Hold) -> ReplyBody {
        let (sender, rest) = oneshot::channel();
        match std::mem::replace(&mut self.client, Client::Expected(None)) {
            Client::Expected(Some(error)) => drop(sender.send(Err(error))),
            _ => self.client = Client::Reading(sender),
        }
        ReplyBody::led(hold.leader(), rest)
    }

    /// Passes what the body has returned to the spool.
    pub(super) fn accept(&mut self, frame: Option<Result<Frame<Bytes>, BoxError>>) {
        let Some(body) = &self.body else { return };
        self.asked_at = None;
        match frame.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(chunk))) => {
                self.length += chunk.len() as u64;
                self.spool.push(chunk, body.size_hint());
                // A client that has received the declared length may leave before another poll returns the end.
                if body.is_end_stream() {
                    self.end();
                }
            }
            Some(Ok(Err(frame))) => {
                frame.into_trailers().into_iter().for_each(|trailers| self.spool.push_trailers(trailers));
                // No server polls after trailers, and the body of a tonic stream that has failed would continue.
                self.end();
            }
            Some(Err(error)) => {
                self.body = None;
                self.stop(Err(error), SizeHint::new());
            }
            None => self.end(),
        }
    }

    fn end(&mut self) {
        self.body = None;
        if self.declared_length.is_none_or(|length| length == self.length) {
            self.spool.complete();
        } else {
            self.spool.stop(SizeHint::new());
        }
    }

    /// Fills the spool at the pace of its fastest reader, as long as it is shared.
    pub(super) async fn fill(mut self, space: Space) {
        let spool = Arc::clone(&self.spool);
        let fill = async {
            while let Some(body) = &mut self.body {
                spool.demand(&space).await;
                let deadline = *self.asked_at.get_or_insert_with(Instant::now) + MAX_IDLE;
                let frame = match timeout_at(deadline, content(body)).await {
                    Ok(frame) => frame,
                    Err(_) => {
                        spool.stall();
                        content(body).await
                    }
                };
                self.accept(frame);
                consume_budget().await;
            }
        };
        tokio::select! {
            biased;
            () = spool.until_unshared() => {}
            () = fill => {}
        }
    }

    /// Ends the spool. The leader's client can receive `rest` before any reader notices.
    ///
    /// After an error, `remaining` must be unknown: a server would declare a known size, and the client would take the received part
    /// for the whole.
    fn stop(&mut self, rest: Rest, remaining: SizeHint) {
        match std::mem::replace(&mut self.client, Client::Expected(None)) {
            Client::Reading(client) if self.spool.has_leader() => drop(client.send(rest)),
            _ => self.client = Client::Expected(rest.err()),
        }
        self.spool.stop(remaining);
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        let Some(body) = self.body.take() else { return };
        // A body that has panicked must not be polled again.
        if thread::panicking() {
            self.stop(Err("the body of the response panicked".into()), SizeHint::new());
        } else {
            let remaining = body.size_hint();
            self.stop(Ok(body), remaining);
        }
    }
}
