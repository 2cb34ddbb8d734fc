//! The waiters of one limit on one replica, and which of them receives the next permit.
//!
//! They are served in the order of arrival, until there is [evidence](super::overload) that this fails. `docs/internals/permits.md` has the
//! rules.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::{
    super::time,
    overload::{ONE_OF, Others, OverloadSigns, SECOND, Waiting},
};

type Instant = time::Instant<time::Local>;

/// One of this many permits goes to the oldest client, so that nobody starves.
const OLDEST_TURN: u8 = 25;

/// The lanes take turns in a lasting overload. Work with several callers has two, because each of its permits serves more clients.
const TURNS: [Lane; 4] = [Lane::Shared, Lane::Miss, Lane::Shared, Lane::Bypass];

/// Work with several callers overtakes if it is at most one of this many waiters. More of it would starve the others, because a hot key
/// returns after each write.
const FEW_SHARED: u64 = 8;

/// Who goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// A part of work that has started.
    Nested,
    /// Work that a client waits for.
    Client,
    /// Work that should run only with a permit that no client needs.
    Refresh,
}

/// The kinds of work that clients wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// A miss with several callers.
    Shared,
    /// A miss with one caller.
    Miss,
    /// A read that bypasses the cache.
    Bypass,
    /// A miss with one caller, for a key that a client has just given up on.
    Retry,
}

/// What work would serve. Within its lane, the greatest demand goes first in a lasting overload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Demand {
    /// Its kind.
    pub lane: Lane,
    /// The number of its callers.
    pub callers: u64,
    /// The arrival of the latest one.
    pub latest: Instant,
}

/// A place in the queue. Tickets are numbered in a row.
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Queue {
    waiters: BTreeMap<Ticket, Waiter>,
    by_arrival: BTreeSet<(Priority, Instant, Ticket)>,
    /// The number of waiters with [`Priority::Client`].
    clients: usize,
    /// Those of them that have not been set back for having waited too long.
    in_time: BTreeSet<(Instant, Ticket)>,
    /// The same ones.
    by_demand: BTreeSet<(Demand, Ticket)>,
    /// The clients of [`Lane::Shared`], by the time at which they were queued.
    shared: BTreeSet<(Instant, Ticket)>,
    tickets: u64,
    overload: OverloadSigns,
    others: Others,
    /// The time of the last permit for a client.
    last_start: Option<Instant>,
    /// The first and the last departure since then.
    unserved: Option<(Instant, Instant)>,
    /// The number of permits in a row that have passed over the oldest client.
    passed_over: u8,
    /// The next of the [`TURNS`].
    turn: usize,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns the priority and the arrival with which each of the next permits is claimed from the fleet.
    ///
    /// Retries, and clients that are set back, yield to the clients of other replicas too, unless that starves them.
    pub(super) fn claims(&self, now: Instant) -> impl Iterator<Item = (Priority, Instant)> {
        // A permit per second for each of many replicas could be the whole capacity of the database.
        let is_starved = self.last_start.is_none_or(|start| now.since(start).as_secs() >= self.others.replicas.max(1));
        let is_lasting = self.overload.is_lasting();
        let mut urgent = self.by_demand.iter().take_while(move |(demand, _)| !is_lasting || demand.lane != Lane::Retry);

        self.by_arrival.iter().enumerate().map(move |(place, &(priority, arrival, _))| {
            let yields = priority == Priority::Client && urgent.next().is_none() && !(is_starved && place == 0);
            (if yields { Priority::Refresh } else { priority }, arrival)
        })
    }

    /// Returns whether clients are served in the order of their arrival.
    pub(super) fn is_in_order(&self, now: Instant) -> bool {
        self.in_time.len() == self.clients && self.overload.too_long(now).is_none() && self.overtaker(now).is_none()
    }

    /// Returns whether clients have been waiting or leaving for long enough to warn of it.
    pub(super) fn is_standing(&self, now: Instant) -> bool {
        let is_stuck =
            self.unserved.is_some_and(|(first, last)| last.since(first) >= SECOND && now.since(last) < SECOND);
        let is_overloaded = is_stuck || self.overload.is_lasting() || self.overload.keeps_losing_clients(now);
        self.has_old_client(now) || self.clients > 0 && is_overloaded
    }

    pub(super) fn push(&mut self, now: Instant, priority: Priority, lane: Lane, arrival: Instant) -> Ticket {
        self.note_length(now);
        self.overload.note_arrival();
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let demand = Demand { lane, callers: 1, latest: arrival };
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

    /// Moves a waiter to the place of a caller who arrived earlier, unless it has its permit.
    pub(super) fn backdate(&mut self, ticket: Ticket, arrival: Instant) {
        if let Some(waiter) = self.remove(ticket) {
            self.insert(ticket, Waiter { arrival, ..waiter });
        }
    }

    /// Removes a waiter, and returns its priority. Returns `None` if it has its permit.
    pub(super) fn leave(&mut self, ticket: Ticket) -> Option<Priority> {
        self.remove(ticket).map(|waiter| waiter.priority)
    }

    /// Notes that a client has given up on the work with this ticket, whether that is queued or running.
    pub(super) fn note_departure(&mut self, now: Instant, ticket: Ticket, waited: Duration) {
        // Without a queue, no order could have served it.
        if self.clients > 0 || self.others.queued > 0 {
            let ahead = match self.waiters.contains_key(&ticket) {
                true => (0..ONE_OF).zip(self.clients()).find_map(|(ahead, client)| (client == ticket).then_some(ahead)),
                false => Some(0),
            };
            self.overload.note_departure(now, ticket.0, ahead, waited);
            self.unserved = Some((self.unserved.map_or(now, |(first, _)| first), now));
        }
    }

    pub(super) fn note_work(&mut self, time: Duration) {
        self.overload.note_work(time);
    }

    /// Notes what the store has said about the rest of the fleet.
    pub(super) fn note_others(&mut self, now: Instant, others: Others) {
        self.others = others;
        self.note_length(now);

        // Otherwise these clients would claim permits that other replicas have a better use for.
        while self.in_time.first().copied().is_some_and(|(_, oldest)| self.set_back_if_late(now, oldest)) {}
    }

    /// Removes the waiter that receives the next permit.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Ticket> {
        let &(priority, arrival, oldest) = self.by_arrival.first()?;
        let mut next = oldest;
        if priority == Priority::Client {
            self.note_length(now);
            self.overload.note_start();
            if self.overload.is_about_to_leave(now, now.since(arrival)) {
                next = self.next_in_time(now).or_else(|| self.clients().next_back()).unwrap_or(oldest);
            } else if self.passed_over + 1 < OLDEST_TURN {
                next = self.next_in_time(now).unwrap_or(oldest);
            }
            self.passed_over = if next == oldest { 0 } else { (self.passed_over + 1).min(OLDEST_TURN) };
            self.last_start = Some(now);
            self.unserved = None;
        }
        self.remove(next).map(|_| next)
    }

    /// Returns the next client that can still have its answer in time. Those before it are set back behind all such clients.
    fn next_in_time(&mut self, now: Instant) -> Option<Ticket> {
        loop {
            let ticket = match self.overtaker(now) {
                Some(ticket) => return Some(ticket),
                None if self.overload.is_lasting() => self.most_wanted()?,
                None => self.in_time.first()?.1,
            };
            if !self.set_back_if_late(now, ticket) {
                return Some(ticket);
            }
        }
    }

    fn set_back_if_late(&mut self, now: Instant, ticket: Ticket) -> bool {
        let Waiter { arrival, demand, .. } = self.waiters[&ticket];
        let is_late = self.overload.too_long(now).is_some_and(|too_long| now.since(demand.latest) >= too_long);
        if is_late {
            self.in_time.remove(&(arrival, ticket));
            self.by_demand.remove(&(demand, ticket));
        }
        is_late
    }

    /// Returns a hot key that has waited for a second among many cold ones, before there is evidence of a lasting overload.
    fn overtaker(&self, now: Instant) -> Option<Ticket> {
        let &(queued_at, ticket) = self.shared.first().filter(|_| !self.overload.is_lasting())?;
        (!self.has_many_hot_keys() && now.since(queued_at) >= SECOND).then_some(ticket)
    }

    fn has_many_hot_keys(&self) -> bool {
        let in_fleet = self.shared.len() as u64 * (self.others.replicas + 1);
        in_fleet * FEW_SHARED > self.clients as u64 + self.others.queued
    }

    /// Returns the greatest demand of the lane whose turn it is. Retries have no turn, or they would keep an overload going.
    fn most_wanted(&mut self) -> Option<Ticket> {
        for _ in TURNS {
            let lane = TURNS[self.turn];
            self.turn = (self.turn + 1) % TURNS.len();
            if let Some(ticket) = self.most_wanted_of(lane) {
                return Some(ticket);
            }
        }
        self.most_wanted_of(Lane::Retry)
    }

    fn most_wanted_of(&self, lane: Lane) -> Option<Ticket> {
        let end = (Demand { lane, callers: u64::MAX, latest: Instant::ZERO }, Ticket(0));
        let (demand, ticket) = self.by_demand.range(..end).next_back()?;
        (demand.lane == lane).then_some(*ticket)
    }

    fn note_length(&mut self, now: Instant) {
        let waiting = Waiting {
            clients: self.clients,
            has_old_client: self.has_old_client(now),
            has_many_hot_keys: self.has_many_hot_keys(),
        };
        self.overload.note_length(now, waiting, self.others);
    }

    fn has_old_client(&self, now: Instant) -> bool {
        self.clients().next().is_some_and(|oldest| now.since(self.waiters[&oldest].queued_at) >= SECOND)
    }

    /// Returns the clients in the order of arrival.
    fn clients(&self) -> impl DoubleEndedIterator<Item = Ticket> {
        let clients = (Priority::Client, Instant::ZERO, Ticket(0))..(Priority::Refresh, Instant::ZERO, Ticket(0));
        self.by_arrival.range(clients).map(|(.., ticket)| *ticket)
    }

    fn insert(&mut self, ticket: Ticket, waiter: Waiter) {
        self.waiters.insert(ticket, waiter);
        self.by_arrival.insert((waiter.priority, waiter.arrival, ticket));
        if waiter.priority == Priority::Client {
            self.clients += 1;
            self.in_time.insert((waiter.arrival, ticket));
            self.by_demand.insert((waiter.demand, ticket));
            self.shared.extend((waiter.demand.lane == Lane::Shared).then_some((waiter.queued_at, ticket)));
        }
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Waiter> {
        let waiter = self.waiters.remove(&ticket)?;
        self.by_arrival.remove(&(waiter.priority, waiter.arrival, ticket));
        self.clients -= usize::from(waiter.priority == Priority::Client);
        self.in_time.remove(&(waiter.arrival, ticket));
        self.by_demand.remove(&(waiter.demand, ticket));
        self.shared.remove(&(waiter.queued_at, ticket));
        Some(waiter)
    }
}
