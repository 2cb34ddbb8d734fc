//! The place of a flight's work in the queue for a permit.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::time::Instant;

use super::{
    call::Call,
    limiter::{ExecutionPermit, Limiter, Turn},
};
use crate::{group::answer::Uncoordinated, protocol::permits::Priority};

/// How the work of one caller waits for a permit.
#[derive(Clone)]
pub(super) struct Queueing {
    limiter: Arc<Limiter>,
    arrival: Instant,
    /// The end of the `wait_timeout`, at which the work starts without a permit. `None` if the caller is refused instead.
    starts_by: Option<Instant>,
    max_queued: usize,
    refuses: bool,
    is_nested: bool,
}

/// The place of a flight in the queue. It is kept if the work of another caller replaces the first one.
#[derive(Default)]
pub(super) struct Admission {
    turn: Option<(Turn, Priority)>,
    /// When to poll again even if no permit arrives.
    pub(super) due: Option<Instant>,
}

impl Queueing {
    /// Returns `None` if the work needs no permit.
    pub(super) fn new(call: &Call, is_nested: bool) -> Option<Box<Self>> {
        let limiter = Arc::clone(call.own_limiter()?);
        let refuses = call.refuses();
        let starts_by = call.time_left().filter(|_| !refuses).and_then(|left| Instant::now().checked_add(left));
        let arrival = call.arrival();
        let max_queued = call.options.max_waiters;
        Some(Box::new(Self { limiter, arrival, starts_by, max_queued, refuses, is_nested }))
    }

    pub(super) fn limiter(&self) -> &Arc<Limiter> {
        &self.limiter
    }
}

impl Admission {
    /// Polls for the permit of this work, or for the reason why it does not run. Until `refreshes_until`, nobody waits for it.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        work: &Queueing,
        refreshes_until: Option<Instant>,
    ) -> Poll<Result<ExecutionPermit, Uncoordinated>> {
        let now = Instant::now();
        let refreshes_until = refreshes_until.filter(|until| *until > now);
        let priority = match refreshes_until {
            Some(_) => Priority::Refresh,
            None if work.is_nested => Priority::Nested,
            None => Priority::Client,
        };

        if self.turn.as_ref().is_none_or(|(_, queued_with)| *queued_with != priority) {
            // Work that only changes its priority is in the queue already.
            let max_queued = if self.turn.is_some() { usize::MAX } else { work.max_queued };
            let Some(turn) = work.limiter.enqueue(priority, work.arrival, max_queued) else {
                let reason = Uncoordinated::Overloaded;
                let is_refused = work.refuses || priority == Priority::Refresh;
                return Poll::Ready(if is_refused { Err(reason) } else { Ok(work.limiter.skip_queue(reason)) });
            };
            self.turn = Some((turn, priority));
        }

        self.due = refreshes_until.or(work.starts_by);
        let permit = match self.turn.as_mut().map(|(turn, _)| Pin::new(turn).poll(cx)) {
            Some(Poll::Ready(permit)) => permit,
            _ if self.due.is_some_and(|due| due <= now) => work.limiter.skip_queue(Uncoordinated::WaitTimeout),
            _ => return Poll::Pending,
        };
        *self = Self::default();
        Poll::Ready(Ok(permit))
    }
}
