//! The place of a flight's work in the queue for a permit.

use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    call::Call,
    limiter::{ExecutionPermit, Limiter, Turn},
};
use crate::{group::answer::Uncoordinated, protocol::permits::Priority};

/// The time after which a refresh no longer yields to all misses.
const REFRESH_YIELDS: Duration = Duration::from_secs(1);

/// The time for which a key in a long queue keeps its lease. The newest keys run by then, and the first renewal is not due yet.
const PARK_AFTER: Duration = Duration::from_millis(200);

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
    place: Option<Place>,
    /// When to poll again even if no permit arrives.
    pub(super) due: Option<Instant>,
}

struct Place {
    turn: Turn,
    queued_at: Instant,
    /// The time at which the last caller has joined the flight.
    latest: Instant,
    /// What the queue knows about the flight.
    known: (Priority, Wanted),
}

/// Who wants the work of a flight.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Wanted {
    /// The callers that wait for it.
    pub(super) waiting: u64,
    /// All callers so far, including those that have received a stale value.
    pub(super) joined: u64,
    /// Until then, callers receive a stored value instead of waiting.
    pub(super) refreshes_until: Option<Instant>,
}

impl Queueing {
    /// Returns `None` if the work needs no permit.
    pub(super) fn new(call: &Call, is_nested: bool) -> Option<Box<Self>> {
        let limiter = Arc::clone(call.own_limiter()?);
        let refuses = call.refuses();
        let starts_by = call.time_left().filter(|_| !refuses).and_then(|left| Instant::now().checked_add(left));
        if starts_by.is_some() {
            limiter.warn_of_bypass();
        }

        let arrival = call.arrival();
        let max_queued = call.options.max_waiters;
        Some(Box::new(Self { limiter, arrival, starts_by, max_queued, refuses, is_nested }))
    }

    /// Returns whether another replica has probably parked a flight that ended after this time. The store does not say why one ends, but it
    /// counts real failures itself.
    pub(super) fn suspects_parking(&self, followed_for: Duration) -> bool {
        followed_for < PARK_AFTER * 3 / 2 || self.limiter.has_long_queue()
    }

    pub(super) fn limiter(&self) -> &Arc<Limiter> {
        &self.limiter
    }
}

impl Admission {
    /// Polls for the permit of this work, or for the reason why it does not run.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        work: &Queueing,
        mut wanted: Wanted,
    ) -> Poll<Result<ExecutionPermit, Uncoordinated>> {
        let now = Instant::now();
        wanted.refreshes_until.take_if(|until| *until <= now);
        let mut priority = match wanted.refreshes_until {
            Some(_) => Priority::Refresh,
            None if work.is_nested => Priority::Nested,
            None => Priority::Client,
        };

        let place = match &mut self.place {
            Some(place) => place,
            None => {
                let Some(turn) = work.limiter.enqueue(priority, work.arrival, work.max_queued) else {
                    let reason = Uncoordinated::Overloaded;
                    let is_refused = work.refuses || priority == Priority::Refresh;
                    return Poll::Ready(if is_refused { Err(reason) } else { Ok(work.limiter.skip_queue(reason)) });
                };
                let known = (priority, Wanted { waiting: 1, joined: 1, ..wanted });
                self.place.insert(Place { turn, queued_at: now, latest: work.arrival, known })
            }
        };

        if wanted.joined > place.known.1.joined {
            place.latest = now;
        }
        // A value that is still in demand must not grow old behind a queue that never drains.
        if priority == Priority::Refresh && place.latest >= place.queued_at + REFRESH_YIELDS {
            priority = Priority::Client;
        }
        if mem::replace(&mut place.known, (priority, wanted)) != (priority, wanted) {
            let callers = if wanted.refreshes_until.is_some() { wanted.joined } else { wanted.waiting };
            place.turn.update(priority, callers, place.latest);
        }

        self.due = wanted.refreshes_until.or(work.starts_by);
        let permit = match Pin::new(&mut place.turn).poll(cx) {
            Poll::Ready(permit) => permit,
            Poll::Pending if self.due.is_some_and(|due| due <= now) => {
                work.limiter.skip_queue(Uncoordinated::WaitTimeout)
            }
            Poll::Pending => return Poll::Pending,
        };
        *self = Self::default();
        Poll::Ready(Ok(permit))
    }

    /// Returns whether queued work should give up its lease, because the queue is long.
    pub(super) fn should_park(&mut self, work: &Queueing) -> bool {
        let Some(place) = &self.place else { return false };
        let at = place.latest.max(place.queued_at) + PARK_AFTER;
        self.has_reached(at) && work.limiter.has_long_queue()
    }

    /// Returns whether an early refresh should give up. Callers cannot join it, so it could never move up for them.
    pub(super) fn ends_early_refresh(&mut self) -> bool {
        let Some(place) = &self.place else { return false };
        place.known.1.refreshes_until.is_none() || self.has_reached(place.queued_at + REFRESH_YIELDS)
    }

    /// Returns whether this time has come, and otherwise asks to be polled then.
    fn has_reached(&mut self, at: Instant) -> bool {
        let has_reached = at <= Instant::now();
        if !has_reached {
            self.due = Some(self.due.map_or(at, |due| due.min(at)));
        }
        has_reached
    }
}
