//! The permits and the queue of one limit on one replica.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{super::time, Grant, Leases, Reply, Report};

type Instant = time::Instant<time::Local>;

/// The distance between the ranks of two priorities: more than anybody waits.
const DAY: u64 = 24 * 3600 * 1_000_000;

/// A permit stays on its replica if the waiter there arrived at most this much after the oldest one elsewhere. That saves a round trip in
/// which the permit would be idle.
const SLACK: u64 = 100_000;

/// The greatest number of waiters in a report.
const MAX_RANKS: u64 = 128;

/// Who goes first. Within one priority, it is the earliest arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Priority {
    /// A part of work that has started.
    Nested,
    /// Work that a client waits for.
    Client,
    /// Work that nobody waits for.
    Refresh,
}

/// A place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    rank: u64,
    number: u64,
}

/// One replica's part of a limit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Share {
    limit: u64,
    leases: Leases,
    queue: BTreeSet<Ticket>,
    tickets: u64,
    /// The tickets that have received a permit, until they are polled.
    admitted: Vec<Ticket>,
    held: u64,
    seen: u64,
    /// The last known size of the fleet.
    replicas: u64,
    link: Link,
    /// Until then, other replicas may hold permits that the store does not know, so this one keeps to its share.
    careful_until: Instant,
    /// The last report.
    last: Sent,
    is_pending: bool,
    /// The number of waiters that the store knows.
    reported: u64,
    /// The store does not know something that it should.
    has_changed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sent {
    seq: u64,
    at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Link {
    /// No reply can be relied on: there was none yet, or the last one came after its lease.
    Unknown,
    Up {
        answered: Sent,
        /// No waiter elsewhere has a lower rank.
        rival: u64,
    },
    /// The store is unavailable, and the replica keeps to its share.
    Down,
}

impl Share {
    /// Returns the share of a replica that has not reported yet.
    pub fn new(limit: u64, leases: Leases) -> Self {
        Self {
            limit,
            leases,
            queue: BTreeSet::new(),
            tickets: 0,
            admitted: Vec::new(),
            held: 0,
            seen: 0,
            replicas: 1,
            link: Link::Unknown,
            careful_until: Instant::ZERO,
            last: Sent { seq: 0, at: Instant::ZERO },
            is_pending: false,
            reported: 0,
            has_changed: true,
        }
    }

    /// Returns the number of permits in the fleet.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Changes the number of permits in the fleet.
    pub fn set_limit(&mut self, limit: u64) {
        self.limit = limit;
        self.has_changed = true;
        self.admit_alone();
    }

    /// Returns the number of permits in use on this replica.
    pub fn held(&self) -> u64 {
        self.held
    }

    /// Returns the length of the queue on this replica.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Returns the number of permits that the replica gives itself, if it does without the store.
    pub fn alone(&self) -> Option<u64> {
        (self.link == Link::Down).then(|| self.fair_share())
    }

    /// Adds a waiter that arrived at `since`.
    pub fn enqueue(&mut self, priority: Priority, since: Instant) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket { rank: rank(priority, since), number: self.tickets };
        self.queue.insert(ticket);
        self.has_changed |= self.is_in_report(ticket);
        self.admit_alone();
        ticket
    }

    /// Removes a waiter. Returns `false` if it has a permit already.
    pub fn cancel(&mut self, ticket: Ticket) -> bool {
        self.has_changed |= self.is_in_report(ticket);
        self.queue.remove(&ticket)
    }

    /// Returns a ticket that has received a permit.
    pub fn poll_admitted(&mut self) -> Option<Ticket> {
        self.admitted.pop()
    }

    /// Takes a permit beyond the limit. The fleet then starts less work, until it is within the limit again.
    pub fn overdraw(&mut self) {
        self.held += 1;
        self.has_changed = true;
        if let Link::Up { rival, .. } = &mut self.link {
            *rival = 0;
        }
    }

    /// Returns a permit.
    pub fn release(&mut self, now: Instant) {
        self.held -= 1;
        self.has_changed = true;

        if let Link::Up { answered, rival } = self.link
            && self.is_valid(now, answered)
            && self.queue.first().is_some_and(|next| rival > 0 && next.rank <= rival + SLACK)
        {
            self.admit(now);
        }
        self.admit_alone();
    }

    /// Returns the report to send now, if one is due. There is one at a time, and each needs a call of [`replied`](Self::replied).
    pub fn poll_report(&mut self, now: Instant) -> Option<Report> {
        self.poll_timeout().filter(|due| *due <= now)?;
        self.last = Sent { seq: self.last.seq + 1, at: now };
        self.is_pending = true;
        self.has_changed = false;

        let wanted = self.room(now).min(self.report_length());
        let ranks = self.queue.iter().take(wanted as usize);
        let ranks: Vec<_> = ranks.map(|ticket| (ticket.rank + DAY).saturating_sub(now.as_micros())).collect();
        self.reported = ranks.len() as u64;
        let Self { limit, seen, held, leases, .. } = *self;
        Some(Report { seq: self.last.seq, limit, seen, held, ranks, leases })
    }

    /// Returns when the next report is due.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let is_idle = self.held == 0 && self.queue.is_empty();
        let pause = match self.link {
            // Each attempt would fail immediately.
            Link::Down => self.leases.short / 4,
            _ if self.has_changed => Duration::ZERO,
            _ if is_idle => self.leases.member / 3,
            _ => self.leases.short / 4,
        };
        (!self.is_pending).then(|| self.last.at.after(pause))
    }

    /// Handles the reply to the last report, or its failure.
    pub fn replied(&mut self, now: Instant, reply: Option<Reply>) {
        self.is_pending = false;
        let Some(Reply { grant, is_new, rival }) = reply else { return self.go_down() };
        if !self.is_valid(now, self.last) {
            // The store may have given these permits to others. A busy runtime causes this once, and a slow store each time.
            self.seen = self.seen.max(grant.granted);
            self.has_changed = true;
            return if let Link::Up { .. } = self.link { self.link = Link::Unknown } else { self.go_down() };
        }

        if self.link == Link::Down || is_new && self.last.seq > 1 {
            self.careful_until = now.after(self.leases.short);
        }
        // A waiter that the store did not know yet arrives later than this report.
        let later = rank(Priority::Client, self.last.at);
        let rival = rival.map_or(later, |rival| {
            if rival == 0 { 0 } else { (self.last.at.as_micros() + rival).saturating_sub(DAY).clamp(1, later) }
        });
        self.link = Link::Up { answered: self.last, rival };
        self.take(now, grant);
    }

    /// Handles a message.
    pub fn granted(&mut self, now: Instant, grant: Grant) {
        // A later reply includes the grants for older reports, unless the store has taken them back.
        let answered = if let Link::Up { answered, .. } = self.link { Some(answered) } else { None };
        let mut reports = answered.into_iter().chain(self.is_pending.then_some(self.last));
        if reports.any(|sent| sent.seq == grant.seq && self.is_valid(now, sent)) {
            self.take(now, grant);
        } else {
            self.replicas = self.replicas.max(grant.replicas);
        }
    }

    fn take(&mut self, now: Instant, grant: Grant) {
        // A store that has lost its data learns of the replicas one by one.
        let is_complete = now >= self.careful_until && self.link != Link::Down;
        self.replicas = grant.replicas.max(if is_complete { 1 } else { self.replicas });

        let new = grant.granted.saturating_sub(self.seen);
        self.seen += new;
        self.reported = self.reported.saturating_sub(new);
        let used = (0..new).take_while(|_| self.admit(now)).count() as u64;
        let needs_more = new > 0 && self.reported == 0 && !self.queue.is_empty();
        self.has_changed |= used < new || needs_more;
    }

    /// Gives a permit to the first waiter. Returns `false` if there is none, or no room for it.
    fn admit(&mut self, now: Instant) -> bool {
        let has_room = self.room(now) > 0;
        let next = has_room.then(|| self.queue.pop_first()).flatten();
        self.admitted.extend(next);
        self.held += u64::from(next.is_some());
        next.is_some()
    }

    fn go_down(&mut self) {
        self.link = Link::Down;
        self.admit_alone();
    }

    fn admit_alone(&mut self) {
        while self.link == Link::Down && self.admit(Instant::ZERO) {}
    }

    /// Returns how many more permits this replica may use.
    fn room(&self, now: Instant) -> u64 {
        let is_careful = self.link == Link::Down || now < self.careful_until;
        if is_careful { self.fair_share().saturating_sub(self.held) } else { u64::MAX }
    }

    fn fair_share(&self) -> u64 {
        (self.limit / self.replicas).max(1)
    }

    fn report_length(&self) -> u64 {
        self.limit.min(MAX_RANKS)
    }

    fn is_in_report(&self, ticket: Ticket) -> bool {
        self.queue.iter().take(self.report_length() as usize).any(|other| *other == ticket)
    }

    /// Returns whether the store cannot have ended the lease of this report yet.
    fn is_valid(&self, now: Instant, sent: Sent) -> bool {
        now.since(sent.at) < self.leases.short
    }
}

fn rank(priority: Priority, since: Instant) -> u64 {
    since.as_micros() + priority as u64 * DAY
}
