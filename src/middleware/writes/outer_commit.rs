//! The response to a write whose transaction may belong to outer middleware, which commits after the layer has returned the response.
//!
//! A reader could cache the old page between the layer's invalidation and that commit. The server takes the body only after all
//! middleware has returned, so that is the moment to invalidate again.

use std::{
    cell::RefCell,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::{runtime::Handle as Runtime, task::JoinHandle};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tower::BoxError;

use super::{
    affected::{Affected, Unsettled},
    ending::ReadAhead,
};
use crate::{middleware::body::frames::AnyBody, semantics::write_outcome::WriteOutcome};

/// A body that invalidates when it is first polled or asked for its end, and holds back its frames until that is done.
///
/// A server does not wait for an empty body, so the head may precede the invalidation.
pub(super) struct AfterOuterCommit {
    stage: RefCell<Stage>,
    _attached: TaskTrackerToken,
}

struct Stage {
    body: AnyBody,
    /// `None` once the body is taken.
    untaken: Option<Untaken>,
    invalidation: Option<JoinHandle<()>>,
}

struct Untaken {
    write: Unsettled,
    outcome: WriteOutcome,
    declared_length: Option<u64>,
}

impl AfterOuterCommit {
    pub(super) fn new(
        body: AnyBody,
        declared_length: Option<u64>,
        affected: &Arc<Affected>,
        outcome: WriteOutcome,
    ) -> Self {
        let untaken = Some(Untaken { write: Unsettled::new(affected), outcome, declared_length });
        let stage = RefCell::new(Stage { body, untaken, invalidation: None });
        Self { stage, _attached: affected.context.engine.attach_write() }
    }
}

impl Stage {
    fn take(&mut self) {
        if self.untaken.is_some()
            && let Ok(runtime) = Runtime::try_current()
            && let Some(Untaken { write, outcome, declared_length }) = self.untaken.take()
        {
            let affected = write.take();
            if outcome == WriteOutcome::Succeeded && !self.body.is_end_stream() {
                let mut body = ReadAhead::new(mem::take(&mut self.body), declared_length);
                body.read_available();
                self.body = body.invalidating_unless_complete(&affected);
            }

            let tasks = affected.context.engine.tasks().clone();
            self.invalidation = Some(tasks.spawn_on(async move { affected.settle(outcome).await }, &runtime));
        }
    }
}

impl Body for AfterOuterCommit {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let stage = self.stage.get_mut();
        stage.take();
        if let Some(invalidation) = &mut stage.invalidation {
            let _ = ready!(Pin::new(invalidation).poll(cx));
            stage.invalidation = None;
        }
        Pin::new(&mut stage.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        let mut stage = self.stage.borrow_mut();
        stage.take();
        stage.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.stage.borrow().body.size_hint()
    }
}
