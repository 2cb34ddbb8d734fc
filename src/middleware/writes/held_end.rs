//! A body that holds back its last frame until its write has invalidated. If it is dropped first, the invalidation runs in a task.

use std::{
    mem,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::{runtime::Handle as Runtime, time::Instant};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tower::BoxError;

use super::{
    affected::Affected,
    call::conclude,
    ending::{End, ReadAhead},
    open::KeepOpen,
};
use crate::{middleware::body::frames::AnyBody, semantics::write_outcome::WriteOutcome};

type Step<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The body of a write that may commit after its head.
pub(super) struct HeldEnd {
    pub(super) body: ReadAhead,
    /// What the first frame waits for, unless it is the last. It may open the write.
    pub(super) first: Option<Step<Option<Arc<KeepOpen>>>>,
    pub(super) open: Option<Arc<KeepOpen>>,
    affected: Arc<Affected>,
    /// `None` for a gRPC call, whose trailers have it.
    outcome: Option<WriteOutcome>,
    conclusion: Option<Step<()>>,
    /// The server has polled it, or asked for its end.
    is_taken: AtomicBool,
    has_ended: bool,
    _attached: TaskTrackerToken,
}

impl HeldEnd {
    pub(super) fn new(body: ReadAhead, affected: &Arc<Affected>, outcome: Option<WriteOutcome>) -> Self {
        let _attached = affected.context.engine.attach_write();
        let (first, open, conclusion, is_taken) = Default::default();
        Self {
            body,
            first,
            open,
            affected: Arc::clone(affected),
            outcome,
            conclusion,
            has_ended: false,
            is_taken,
            _attached,
        }
    }

    /// Returns a body that is complete, so that the write needs no further invalidation.
    pub(super) fn release(mut self) -> ReadAhead {
        self.has_ended = true;
        mem::replace(&mut self.body, ReadAhead::new(AnyBody::default(), None))
    }

    /// Decides what remains to be done, now that the body has ended or is dropped.
    fn end(&mut self) {
        if mem::replace(&mut self.has_ended, true) {
            return;
        }
        let end = self.body.end.take().filter(|_| *self.is_taken.get_mut()).unwrap_or(End::Abandoned);
        let is_complete = matches!(end, End::Complete { .. });
        let is_open = self.open.as_ref().is_some_and(|open| open.is_open());
        if is_complete && is_open && self.outcome.is_some() {
            return;
        }

        let (affected, outcome, open) = (Arc::clone(&self.affected), self.outcome, self.open.clone());
        self.conclusion = Some(Box::pin(async move {
            match outcome {
                None => conclude(&affected, end).await,
                Some(outcome) if !is_open => affected.settle(outcome).await,
                Some(_) => {}
            }
            // The handler or its middleware may go on without the body, and commit later.
            if outcome.is_some() && !is_complete {
                affected.invalidate(WriteOutcome::Unknown).await;
            }
            // The stamp must precede the close.
            drop(open);
        }));
    }
}

impl Body for HeldEnd {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        *this.is_taken.get_mut() = true;
        // One frame further than needed, because a client may act on a last line without waiting for the end behind it.
        let has_more = |this: &Self| !this.has_ended && this.body.end.is_none();
        while has_more(this) && this.body.frames.len() < 2 && this.body.poll_read(cx).is_ready() {}
        if has_more(this) {
            if this.body.frames.is_empty() {
                return Poll::Pending;
            }
            if let Some(first) = &mut this.first {
                this.open = ready!(first.as_mut().poll(cx));
                this.first = None;
            }
            return Poll::Ready(this.body.frames.pop_front());
        }

        this.first = None;
        this.end();
        if let Some(conclusion) = &mut this.conclusion {
            ready!(conclusion.as_mut().poll(cx));
            this.conclusion = None;
        }
        Pin::new(&mut this.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.is_taken.store(true, Ordering::Relaxed);
        // A server does not wait for an empty body, so its conclusion follows the drop.
        let is_empty = self.body.is_complete() && self.body.read == 0;
        (is_empty || self.has_ended && self.conclusion.is_none()) && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for HeldEnd {
    fn drop(&mut self) {
        if let Some(open) = self.open.as_ref().filter(|_| self.has_ended && self.conclusion.is_none()) {
            open.read_at.get_or_init(Instant::now);
        }
        self.end();
        if let Some(conclusion) = self.conclusion.take()
            && Runtime::try_current().is_ok()
        {
            self.affected.context.engine.process_state().spawn_write(conclusion);
        }
    }
}
