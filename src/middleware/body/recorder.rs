//! Records the body of a response for the cache, while its clients read it.

use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll, thread};

use http_body::Body;
use tokio::{
    runtime::Handle,
    time::{Instant, timeout},
};

use super::{
    frames::{AnyBody, within},
    reply_body::ReplyBody,
    source::Source,
    spool::{CompleteBody, Hold},
    storage::{Space, Storage},
};
use crate::{engine::Reservation, middleware::config::Config, semantics::grpc::message::MessagePrefix};

/// A body that is read as fast as possible, up to the limits of the cache.
///
/// When this is dropped, the body continues at the pace of its clients.
pub(crate) struct Recording<'a> {
    config: &'a Config,
    storage: &'a Arc<Storage>,
    /// `None` while this is dropped.
    open: Option<(Source, Hold)>,
    /// Counts the recorded bytes until the recording ends. A client that does not read must not use up the budget: afterwards
    /// the body is memory of its response, like one that the inner service returns as a whole.
    reservation: Reservation,
    prefix: MessagePrefix,
    /// The time of the first pause.
    paused_at: Option<Instant>,
}

/// The result of recording a body.
#[derive(Debug)]
pub(crate) enum Recorded {
    Complete(CompleteBody),
    /// The body is too large or too slow to be cached.
    OverLimit,
    /// The body broke off, or its length is not the declared one.
    Broken,
    /// The budgets of all responses together leave no room for it.
    NoRoom,
}

/// Returns the length that a body has at least.
pub(crate) fn least_length(body: &AnyBody, declared_length: Option<u64>) -> u64 {
    declared_length.unwrap_or_default().max(body.size_hint().lower())
}

impl<'a> Recording<'a> {
    pub(crate) fn new(
        config: &'a Config,
        storage: &'a Arc<Storage>,
        body: AnyBody,
        declared_length: Option<u64>,
    ) -> Self {
        let open = Some(Source::new(body, declared_length));
        let reservation = storage.recorded.reserve_nothing();
        Self { config, storage, open, reservation, prefix: MessagePrefix::default(), paused_at: None }
    }

    fn open(&mut self) -> &mut (Source, Hold) {
        self.open.as_mut().expect("only `drop` takes it")
    }

    /// Returns a hold on the spool.
    pub(crate) fn hold(&mut self) -> Hold {
        self.open().1.clone()
    }

    /// Returns whether the length of the body is declared.
    pub(crate) fn has_length(&mut self) -> bool {
        self.open().0.declared_length.is_some()
    }

    /// Records the part that is available without waiting, so that the client receives a short body as a whole.
    pub(crate) async fn start(&mut self) -> Option<Recorded> {
        let available = {
            let mut reading = pin!(self.read());
            poll_fn(|cx| Poll::Ready(reading.as_mut().poll(cx))).await
        };
        if let Poll::Ready(recorded) = available { Some(recorded) } else { None }
    }

    /// Returns the body for the leader's client.
    pub(crate) fn client(&mut self, recorded: Option<&Recorded>) -> ReplyBody {
        if let Some(Recorded::Complete((data, trailers))) = recorded {
            return ReplyBody::complete(data.clone(), trailers.clone());
        }
        let (source, hold) = self.open();
        source.client(hold)
    }

    /// Records the rest, however slowly the clients read it. Cancel safe.
    pub(crate) async fn finish(&mut self) -> Recorded {
        let waited = self.paused_at.get_or_insert_with(Instant::now).elapsed();
        let time_left = self.config.limits.body_timeout.saturating_sub(waited);
        timeout(time_left, self.read()).await.unwrap_or(Recorded::OverLimit)
    }

    /// Reads until the body ends or exceeds a limit. If the future is dropped, everything that was read is in the spool.
    async fn read(&mut self) -> Recorded {
        let Config { semantics, limits, .. } = self.config;
        let (source, hold) = self.open.as_mut().expect("only `drop` takes it");
        loop {
            if source.length > semantics.max_length(limits, &self.prefix) {
                return Recorded::OverLimit;
            }
            let Some(body) = &mut source.body else {
                return if source.spool.is_stopped() { Recorded::Broken } else { Recorded::Complete(hold.join()) };
            };
            source.asked_at.get_or_insert_with(Instant::now);
            let Some(frame) = within(semantics.idle_timeout(limits, &self.prefix, source.length), body).await else {
                return Recorded::OverLimit;
            };

            let chunk = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            chunk.iter().for_each(|chunk| self.prefix.push(chunk));
            let fits = chunk.is_none_or(|chunk| self.reservation.grow(chunk.len(), limits.max_buffered));
            // Also if it does not fit, because it has left the body.
            source.accept(frame);
            if !fits {
                return Recorded::NoRoom;
            }
        }
    }
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        let Some((source, hold)) = self.open.take() else { return };
        drop(hold);
        if source.body.is_some()
            && !source.spool.is_unshared()
            && !thread::panicking()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(source.fill(Space::new(self.storage, &self.config.limits)));
        }
    }
}

#[cfg(test)]
mod tests;
