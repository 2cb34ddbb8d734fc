//! The way of any work through the queue for a permit, within a flight or outside.

use std::{
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, timeout_at};

use super::{
    call::{Call, CallKind},
    limiter::{ExecutionPermit, Limiter, Turn},
};
use crate::protocol::{
    flight::Uncoordinated,
    permits::{Lane, Priority, Ticket},
};

/// The time after which a refresh no longer yields to all misses.
const REFRESH_YIELDS: Duration = Duration::from_secs(1);

/// The length of a queue above which its keys keep no leases, so that the load on the store does not grow with it.
const LONG_QUEUE: usize = 1024;

/// The time for which a key in a long queue keeps its lease. The newest keys run by then, and the first renewal is not due yet.
const PARK_AFTER: Duration = Duration::from_millis(200);

/// How the work of one caller waits for a permit.
#[derive(Clone)]
pub(super) struct Queueing {
    limiter: Arc<Limiter>,
    priority: Priority,
    lane: Lane,
    pub(super) arrival: Instant,
    /// The end of the `wait_timeout`.
    pub(super) deadline: Option<Instant>,
    max_queued: usize,
    /// Beyond these two bounds, the caller is refused. Otherwise its work starts without a permit.
    refuses: bool,
    /// The caller waits for its work even if that is a refresh.
    is_borrowed: bool,
}

/// The place of some work in the queue. A flight keeps it if the work of another caller replaces the first caller's.
#[derive(Default)]
pub(super) struct Admission {
    place: Option<Place>,
    /// The ticket of its last place.
    pub(super) ticket: Option<Ticket>,
    /// When to poll again even if no permit arrives.
    pub(super) due: Option<Instant>,
}

struct Place {
    turn: Turn,
    queued_at: Instant,
    /// The arrival by which the queue orders it.
    earliest: Instant,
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
    /// A client has just given up on its key.
    pub(super) is_retry: bool,
}

/// A client that waits for work outside a flight. Dropping it tells the queue that it has given up, unless it was [served](Self::served).
pub(super) struct WaitingClient<'a> {
    work: &'a Queueing,
    ticket: Option<Ticket>,
}

impl Wanted {
    const ONCE: Self = Self { waiting: 1, joined: 1, refreshes_until: None, is_retry: false };
}

impl Queueing {
    /// Returns `None` if the work needs no permit.
    pub(super) fn new(call: &Call, is_nested: bool) -> Option<Box<Self>> {
        let limiter = Arc::clone(call.own_limiter()?);
        let refuses = call.refuses();
        let deadline = call.time_left().and_then(|left| Instant::now().checked_add(left));
        if deadline.is_some() && !refuses {
            limiter.warn_of_bypass();
        }

        let priority = if is_nested { Priority::Nested } else { Priority::Client };
        let lane = if call.kind == CallKind::Bypass { Lane::Bypass } else { Lane::Miss };
        let arrival = call.arrival();
        let max_queued = call.options.max_waiters;
        let is_borrowed = call.kind == CallKind::Borrowed;
        Some(Box::new(Self { limiter, priority, lane, arrival, deadline, max_queued, refuses, is_borrowed }))
    }

    /// Returns the same for work that waits until a permit is free which no client needs.
    pub(super) fn for_spare_permit(&self) -> Self {
        Self { priority: Priority::Refresh, deadline: None, max_queued: usize::MAX, ..self.clone() }
    }

    pub(super) fn has_queue(&self) -> bool {
        self.limiter.has_queue()
    }

    /// Returns whether a flight of another replica that has ended after this time was probably still queued: it was parked, or its clients
    /// have left. The store does not say why a flight ends, but it counts real failures itself.
    pub(super) fn suspects_queue(&self, followed_for: Duration) -> bool {
        followed_for < PARK_AFTER * 3 / 2 || self.limiter.queued() > 0
    }

    /// Notes that the caller has given up on the work with this ticket.
    pub(super) fn note_departure(&self, ticket: Ticket) {
        if self.priority == Priority::Client {
            self.limiter.note_departure(ticket, self.arrival.elapsed());
        }
    }

    /// Waits for the permit of work outside a flight, or returns why it does not run. Calls `queued` once it has its place.
    pub(super) async fn permit(
        &self,
        queued: impl FnOnce(),
    ) -> Result<(ExecutionPermit, WaitingClient<'_>), Uncoordinated> {
        let mut admission = Admission::default();
        let has_place = admission.enter(self, self.priority, Wanted::ONCE).is_some();
        // Dropped before the place, so that the queue still has a client when it learns of the departure.
        let client = WaitingClient { work: self, ticket: admission.ticket };
        queued();

        let turn = poll_fn(|cx| admission.poll(cx, self, Wanted::ONCE));
        let permit = match self.deadline {
            _ if !has_place => self.beyond_queue(self.priority, Uncoordinated::Overloaded),
            None => turn.await,
            Some(deadline) => {
                let late = |_| self.beyond_queue(self.priority, Uncoordinated::WaitTimeout);
                timeout_at(deadline, turn).await.unwrap_or_else(late)
            }
        };
        Ok((permit?, client))
    }

    /// Refuses work that has reached a bound of the queue, or lets it start beyond the limit.
    fn beyond_queue(&self, priority: Priority, reason: Uncoordinated) -> Result<ExecutionPermit, Uncoordinated> {
        if self.refuses || priority == Priority::Refresh { Err(reason) } else { Ok(self.limiter.skip_queue(reason)) }
    }
}

impl WaitingClient<'_> {
    pub(super) fn served(mut self) {
        self.ticket = None;
    }
}

impl Drop for WaitingClient<'_> {
    fn drop(&mut self) {
        self.ticket.inspect(|ticket| self.work.note_departure(*ticket));
    }
}

impl Admission {
    /// Returns the place of this work, and takes one if it has none. Returns `None` if the queue is full.
    fn enter(&mut self, work: &Queueing, priority: Priority, wanted: Wanted) -> Option<&mut Place> {
        if self.place.is_none() {
            let turn = work.limiter.enqueue(priority, work.lane, work.arrival, work.max_queued)?;
            let known = (priority, Wanted { refreshes_until: wanted.refreshes_until, ..Wanted::ONCE });
            self.ticket = Some(turn.ticket());
            let queued_at = Instant::now();
            self.place = Some(Place { turn, queued_at, earliest: work.arrival, latest: work.arrival, known });
        }
        self.place.as_mut()
    }

    /// Polls for the permit of this work, or for the reason why it does not run.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        work: &Queueing,
        mut wanted: Wanted,
    ) -> Poll<Result<ExecutionPermit, Uncoordinated>> {
        let now = Instant::now();
        wanted.refreshes_until.take_if(|until| *until <= now);
        let mut priority = if wanted.refreshes_until.is_some() { Priority::Refresh } else { work.priority };
        let Some(place) = self.enter(work, priority, wanted) else {
            return Poll::Ready(work.beyond_queue(priority, Uncoordinated::Overloaded));
        };

        if wanted.joined > place.known.1.joined {
            place.latest = now;
        }
        if work.is_borrowed {
            priority = work.priority;
        }
        // A value that is still in demand must not grow old behind a queue that never drains.
        if priority == Priority::Refresh && place.latest >= place.queued_at + REFRESH_YIELDS {
            priority = Priority::Client;
        }
        if mem::replace(&mut place.known, (priority, wanted)) != (priority, wanted) {
            let callers = if wanted.refreshes_until.is_some() { wanted.joined } else { wanted.waiting };
            let lane = match callers {
                2.. => Lane::Shared,
                _ if wanted.is_retry => Lane::Retry,
                _ => work.lane,
            };
            place.turn.update(priority, lane, callers, place.latest);
        }

        // A caller that is refused at its deadline leaves by itself, and the next caller keeps the place.
        let deadline = if work.refuses { None } else { work.deadline };
        let due = wanted.refreshes_until.or(deadline);
        let permit = match Pin::new(&mut place.turn).poll(cx) {
            Poll::Ready(permit) => Ok(permit),
            Poll::Pending if due.is_some_and(|due| due <= now) => match wanted.waiting {
                // A refresh gives up its lease instead, so that callers on other replicas can apply their own timeouts.
                0 => Err(Uncoordinated::WaitTimeout),
                _ => work.beyond_queue(priority, Uncoordinated::WaitTimeout),
            },
            Poll::Pending => {
                self.due = due;
                return Poll::Pending;
            }
        };
        *self = Self { ticket: self.ticket, ..Self::default() };
        Poll::Ready(permit)
    }

    /// Moves queued work forward if one of its callers arrived before the one whose work was chosen.
    pub(super) fn backdate(&mut self, arrival: Instant) {
        if let Some(place) = self.place.as_mut().filter(|place| arrival < place.earliest) {
            place.earliest = arrival;
            place.turn.backdate(arrival);
        }
    }

    /// Returns whether queued work should give up its lease, because the queue is long.
    pub(super) fn should_park(&mut self, work: &Queueing) -> bool {
        let Some(place) = &self.place else { return false };
        let at = place.latest.max(place.queued_at) + PARK_AFTER;
        self.has_reached(at) && work.limiter.queued() > LONG_QUEUE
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
