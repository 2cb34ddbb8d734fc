//! The waiters of one limit on one replica, and which of them receives the next permit.
//!
//! Nobody knows when a client will give up. In a queue that does not drain, the oldest waiter is the most likely to leave before its work
//! has ended, so serving it first serves nobody. Such a *standing* queue is served newest first. While nobody leaves, that holds only
//! for clients who can still have a quick answer. The others are served in order, so that the oldest do not wait until they give up too.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::{super::time, DAY};

type Instant = time::Instant<time::Local>;

/// A queue stands if a client has been in it for this long. Until then, the order of arrival keeps the longest wait short.
const STANDING: Duration = Duration::from_secs(1);

/// It also stands for this long after a client has left, which is the only sign of timeouts below [`STANDING`].
const AFTER_DEPARTURE: Duration = Duration::from_secs(5);

/// One of this many permits goes to the oldest client, so that nobody starves.
const OLDEST_TURN: u8 = 25;

/// Fewer departures are ordinary disconnects, and no reason for a warning.
const MANY_DEPARTURES: u8 = 25;

/// Who goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// A part of work that has started.
    Nested,
    /// Work that a client waits for.
    Client,
    /// Work that nobody waits for.
    Refresh,
}

/// What work would serve. Among clients, the greatest demand goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Demand {
    /// The number of its callers.
    pub callers: u64,
    /// The arrival of the latest one.
    pub latest: Instant,
}

/// A place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Waiter {
    priority: Priority,
    /// The arrival of its first caller, who may have waited for something else before.
    arrival: Instant,
    queued_at: Instant,
    demand: Demand,
}

/// Clients that have left, each within [`AFTER_DEPARTURE`] of the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Departures {
    first: Instant,
    last: Instant,
    /// Only those that were still in the queue.
    count: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Queue {
    waiters: BTreeMap<Ticket, Waiter>,
    by_arrival: BTreeSet<(Priority, Instant, Ticket)>,
    /// Only clients.
    by_demand: BTreeSet<(Demand, Ticket)>,
    tickets: u64,
    departures: Option<Departures>,
    /// The number of permits in a row that have passed over the oldest client.
    passed_over: u8,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns the priority of the next waiter.
    pub(super) fn priority(&self) -> Option<Priority> {
        self.by_arrival.first().map(|(priority, ..)| *priority)
    }

    /// Returns the ranks of the waiters in microseconds, from the lowest.
    pub(super) fn ranks(&self) -> impl Iterator<Item = u64> {
        self.by_arrival.iter().map(|(priority, arrival, _)| arrival.as_micros() + *priority as u64 * DAY)
    }

    pub(super) fn push(&mut self, now: Instant, priority: Priority, arrival: Instant) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let demand = Demand { callers: 1, latest: arrival };
        self.insert(ticket, Waiter { priority, arrival, queued_at: now, demand });
        ticket
    }

    /// Changes a waiter, unless it has its permit.
    pub(super) fn update(&mut self, now: Instant, ticket: Ticket, priority: Priority, demand: Demand) {
        let Some(waiter) = self.remove(ticket) else { return };
        // A refresh waits by design, which must not make the queue stand.
        let queued_at = if priority == waiter.priority { waiter.queued_at } else { now };
        self.insert(ticket, Waiter { priority, queued_at, demand, ..waiter });
    }

    /// Removes a waiter that gives up, and returns its priority. Returns `None` if it has its permit.
    pub(super) fn leave(&mut self, now: Instant, ticket: Ticket) -> Option<Priority> {
        let priority = self.remove(ticket)?.priority;
        if priority == Priority::Client {
            self.note_departure(now, 1);
        }
        Some(priority)
    }

    /// The clients of running work have left. As a queue grows, that happens well before the first one leaves the queue itself.
    pub(super) fn abandon(&mut self, now: Instant) {
        if self.priority() == Some(Priority::Client) {
            self.note_departure(now, 0);
        }
    }

    fn note_departure(&mut self, now: Instant, from_queue: u8) {
        let (first, count) = self.departures(now).map_or((now, 0), |earlier| (earlier.first, earlier.count));
        self.departures = Some(Departures { first, last: now, count: count.saturating_add(from_queue) });
    }

    /// Removes the waiter that receives the next permit.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Ticket> {
        let &(priority, _, oldest) = self.by_arrival.first()?;
        let mut next = oldest;
        if priority == Priority::Client {
            if let Some(&(demand, wanted)) = self.by_demand.last()
                && (demand.callers > 1 || self.prefers(now, demand))
                && self.passed_over + 1 < OLDEST_TURN
            {
                next = wanted;
            }
            self.passed_over = if next == oldest { 0 } else { self.passed_over + 1 };
        }
        self.remove(next).map(|_| next)
    }

    /// Returns whether the newest client goes before the oldest.
    fn prefers(&self, now: Instant, newest: Demand) -> bool {
        self.departures(now).is_some() || self.has_old_client(now) && now.since(newest.latest) < STANDING
    }

    /// Returns whether the queue stands for a better reason than a few clients that have changed their minds.
    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        let is_lasting = |left: Departures| {
            let time = left.last.since(left.first);
            time >= STANDING && left.count >= MANY_DEPARTURES
        };
        self.has_old_client(now) || !self.is_empty() && self.departures(now).is_some_and(is_lasting)
    }

    fn has_old_client(&self, now: Instant) -> bool {
        let clients = (Priority::Client, Instant::ZERO, Ticket(0))..(Priority::Refresh, Instant::ZERO, Ticket(0));
        let oldest = self.by_arrival.range(clients).next();
        oldest.is_some_and(|(.., ticket)| now.since(self.waiters[ticket].queued_at) >= STANDING)
    }

    fn departures(&self, now: Instant) -> Option<Departures> {
        self.departures.filter(|departures| now.since(departures.last) < AFTER_DEPARTURE)
    }

    fn insert(&mut self, ticket: Ticket, waiter: Waiter) {
        self.waiters.insert(ticket, waiter);
        self.by_arrival.insert((waiter.priority, waiter.arrival, ticket));
        if waiter.priority == Priority::Client {
            self.by_demand.insert((waiter.demand, ticket));
        }
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Waiter> {
        let waiter = self.waiters.remove(&ticket)?;
        self.by_arrival.remove(&(waiter.priority, waiter.arrival, ticket));
        self.by_demand.remove(&(waiter.demand, ticket));
        Some(waiter)
    }
}
