//! The permits and the queue of one limit on one replica.

use core::time::Duration;

use super::{
    super::time,
    messages::{Claim, DAY, FURTHER, Grant, Leases, OUT_OF_ORDER, Reply, Report},
    overload::Others,
    queue::{Demand, Lane, Priority, Queue, Ticket},
};

type Instant = time::Instant<time::Local>;

/// The greatest number of waiters in a report.
const MAX_RANKS: u64 = 128;

/// The time over which a replica averages its use of the limit.
const LATELY: Duration = Duration::from_secs(1);

/// After a grant, a replica keeps its permits for this many round trips. A permit is idle while it moves, which then costs about 5 %.
const TURN_ROUND_TRIPS: u32 = 20;

/// The longest such turn, because the waiters of other replicas lose that time.
const MAX_TURN: Duration = Duration::from_millis(250);

/// One replica's part of a limit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Share {
    limit: u64,
    leases: Leases,
    queue: Queue,
    /// The tickets that have received a permit, until they are polled.
    admitted: Vec<Ticket>,
    held: u64,
    /// Idle permits that the store counts as held. The next work takes one without a report.
    kept: u64,
    /// Work that returns its permit before this time closely follows other work, so more is likely to come.
    busy_until: Instant,
    seen: u64,
    /// The last known size of the fleet.
    replicas: u64,
    link: Link,
    /// The permits that the store counts for this replica, and for the whole fleet.
    own_use: MovingAverage,
    fleet_use: MovingAverage,
    /// Until then, other replicas may hold permits that the store does not know, so this one keeps to its share.
    careful_until: Instant,
    /// Until then, it passes its permits to its own waiters, unless others have a better priority.
    turn_until: Instant,
    /// The last report.
    last: Sent,
    /// It has no reply yet.
    is_pending: bool,
    /// The number of waiters that the store knows.
    reported: u64,
    /// The store does not know something that it should.
    has_changed: bool,
    /// A permit was taken beyond the limit after the last report, so its reply cannot show that.
    has_overdrawn: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sent {
    seq: u64,
    at: Instant,
    held: u64,
    seen: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Link {
    /// No reply can be relied on: there was none yet, or the last one came after its lease.
    Unknown,
    Up {
        answered: Sent,
        round_trip: Duration,
        rival: Option<Claim>,
        /// The fleet exceeds its limit, so no permit is passed on.
        is_overdrawn: bool,
    },
    /// The store is unavailable, and the replica keeps to its share.
    Down,
}

/// One permit in an average. A coarser unit would round away the change between two reports that are only microseconds apart.
const PERMIT: i64 = 1_000_000;

/// A number of permits over time, scaled by [`PERMIT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct MovingAverage {
    /// The moving average until `since`.
    lately: i64,
    present: i64,
    since: Instant,
}

impl MovingAverage {
    const ZERO: Self = Self { lately: 0, present: 0, since: Instant::ZERO };

    /// Sets the number from `now` on. `None` keeps the average as it is.
    fn set(&mut self, now: Instant, permits: Option<u64>) {
        let weight = now.since(self.since).min(LATELY).as_micros() as i64;
        let lately = self.lately + (self.present - self.lately).saturating_mul(weight) / LATELY.as_micros() as i64;
        let present = permits.map_or(lately, |permits| PERMIT.saturating_mul(permits.try_into().unwrap_or(i64::MAX)));
        *self = Self { lately, present, since: now };
    }
}

impl Share {
    /// Returns the share of a replica that has not reported yet.
    pub fn new(limit: u64, leases: Leases) -> Self {
        Self {
            limit,
            leases,
            queue: Queue::default(),
            admitted: Vec::new(),
            held: 0,
            kept: 0,
            busy_until: Instant::ZERO,
            seen: 0,
            replicas: 1,
            link: Link::Unknown,
            own_use: MovingAverage::ZERO,
            fleet_use: MovingAverage::ZERO,
            careful_until: Instant::ZERO,
            turn_until: Instant::ZERO,
            last: Sent { seq: 0, at: Instant::ZERO, held: 0, seen: 0 },
            is_pending: false,
            reported: 0,
            has_changed: true,
            has_overdrawn: false,
        }
    }

    /// Returns the number of permits in the fleet.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Changes the number of permits in the fleet.
    pub fn set_limit(&mut self, now: Instant, limit: u64) {
        self.has_changed |= limit != self.limit;
        self.limit = limit;
        self.admit_alone(now);
    }

    /// Returns whether the store may still count this replica.
    pub fn is_member(&self, now: Instant) -> bool {
        (self.last.at..self.last.at.after(self.leases.member)).contains(&now)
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
        (self.link == Link::Down).then(|| self.own_share())
    }

    /// Returns whether the queue has been standing for long enough to warn of it.
    pub fn is_overloaded(&self, now: Instant) -> bool {
        self.is_informed(now) && self.queue.is_standing(now)
    }

    /// Returns `false` after a pause of the process, whose waiters are then old although permits may be free.
    fn is_informed(&self, now: Instant) -> bool {
        match self.link {
            Link::Up { answered, .. } => self.is_valid(now, answered),
            Link::Down => true,
            Link::Unknown => false,
        }
    }

    /// Adds a waiter whose caller arrived at `since`.
    pub fn enqueue(&mut self, now: Instant, priority: Priority, lane: Lane, since: Instant) -> Ticket {
        let had_changed = self.has_changed;
        let has_kept = self.has_kept(now);
        let ticket = self.change_queue(now, |queue| queue.push(now, priority, lane, since));
        if has_kept && self.admit(now) {
            self.kept -= 1;
            self.has_changed = had_changed;
        }
        self.admit_alone(now);
        ticket
    }

    /// Changes what a waiter would serve.
    pub fn update(&mut self, now: Instant, ticket: Ticket, priority: Priority, demand: Demand) {
        self.change_queue(now, |queue| queue.update(now, ticket, priority, demand));
    }

    /// Moves a waiter to the place of a caller who arrived earlier.
    pub fn backdate(&mut self, now: Instant, ticket: Ticket, arrival: Instant) {
        self.change_queue(now, |queue| queue.backdate(ticket, arrival));
    }

    /// Removes a waiter, and returns its priority. Returns `None` if it has a permit already.
    pub fn cancel(&mut self, now: Instant, ticket: Ticket) -> Option<Priority> {
        self.change_queue(now, |queue| queue.leave(ticket))
    }

    /// Notes that a client has given up on the work with this ticket, after it has `waited`.
    pub fn note_departure(&mut self, now: Instant, ticket: Ticket, waited: Duration) {
        self.change_queue(now, |queue| queue.note_departure(now, ticket, waited));
    }

    /// Notes that work has held its permit for this time.
    pub fn note_work(&mut self, time: Duration) {
        self.queue.note_work(time);
    }

    /// Returns a ticket that has received a permit.
    pub fn poll_admitted(&mut self) -> Option<Ticket> {
        self.admitted.pop()
    }

    /// Takes a permit beyond the limit. The fleet then starts less work, until it is within the limit again.
    pub fn overdraw(&mut self) {
        self.held += 1;
        self.has_overdrawn = true;
        self.has_changed = true;
        if let Link::Up { is_overdrawn, .. } = &mut self.link {
            *is_overdrawn = true;
        }
    }

    /// Returns a permit.
    pub fn release(&mut self, now: Instant) {
        self.held -= 1;
        let is_busy = now < self.busy_until;
        self.busy_until = now.after(self.heartbeat() / 2);
        if is_busy && self.kept < self.max_kept(now) {
            self.kept += 1;
            return;
        }
        self.has_changed = true;

        // A permit that stays here saves a round trip in which it would be idle.
        if let Link::Up { answered, rival, is_overdrawn: false, .. } = self.link
            && self.is_valid(now, answered)
            && rival.is_none_or(|rival| self.goes_before(now, rival, answered.at))
        {
            self.admit(now);
        }
        self.admit_alone(now);
    }

    /// Notes that no further work is expected, so that the next report returns the kept permits.
    pub fn rest(&mut self) {
        self.busy_until = Instant::ZERO;
        self.has_changed |= self.kept > 0;
    }

    /// Returns how many idle permits this replica may keep: none if it knows of a waiter, or if the store may have taken them back.
    ///
    /// It learns of another replica's waiters only with its next heartbeat. Until then, those have at least half of the limit.
    fn max_kept(&self, now: Instant) -> u64 {
        let Link::Up { answered, .. } = self.link else { return 0 };
        if self.is_uncontended(now) && self.is_valid(now, answered) { self.limit / 2 / self.replicas } else { 0 }
    }

    fn has_kept(&self, now: Instant) -> bool {
        (1..=self.max_kept(now)).contains(&self.kept)
    }

    /// Returns whether nobody is known to wait for a permit, on any replica.
    fn is_uncontended(&self, now: Instant) -> bool {
        self.queue.is_empty()
            && now >= self.careful_until
            && matches!(self.link, Link::Up { rival: None, is_overdrawn: false, .. })
    }

    /// Returns whether this replica has its turn, or would receive the next permit from the pool. The claim is that of the time `asked`.
    fn goes_before(&self, now: Instant, rival: Claim, asked: Instant) -> bool {
        let Some((priority, arrival)) = self.queue.claims(now).next() else { return false };
        let wins_among_equals = match rival.waited.filter(|_| self.queue.is_in_order(now)) {
            _ if now < self.turn_until => true,
            Some(waited) => arrival <= asked.before(waited),
            // A replica without any permit wins a tie, or it could starve.
            None => self.held <= rival.held && rival.held > 0,
        };
        (priority as u64) < rival.priority || priority as u64 == rival.priority && wins_among_equals
    }

    /// Returns the report to send now, if one is due. There is one at a time, and each needs a call of [`replied`](Self::replied).
    pub fn poll_report(&mut self, now: Instant) -> Option<Report> {
        self.poll_timeout().filter(|due| *due <= now)?;
        Some(self.report(now))
    }

    fn report(&mut self, now: Instant) -> Report {
        self.kept = if now < self.busy_until { self.kept.min(self.max_kept(now)) } else { 0 };
        self.last = Sent { seq: self.last.seq + 1, at: now, held: self.held + self.kept, seen: self.seen };
        self.is_pending = true;
        self.has_changed = false;
        self.has_overdrawn = false;

        let wanted = self.room(now).min(self.report_length());
        let present = now.as_micros() + if self.queue.is_in_order(now) { 0 } else { OUT_OF_ORDER };
        let mut ranks: Vec<_> =
            self.queue.claims(now).take(wanted as usize).map(|claim| rank(present, claim)).collect();
        self.reported = ranks.len() as u64;

        // The pool may grant a permit for this rank too, so there must be room for one.
        let further = self.queue.len() as u64 - self.reported;
        ranks.extend((further > 0 && self.room(now) > wanted).then_some(FURTHER + further));

        let Sent { seq, held, seen, .. } = self.last;
        Report { seq, limit: self.limit, seen, held, ranks, leases: self.leases }
    }

    /// Returns when the next report is due.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let pause = match self.link {
            // Each attempt would fail immediately.
            Link::Down => self.heartbeat(),
            _ if self.has_changed => Duration::ZERO,
            // Its share depends on the load of the fleet, so it must notice when that load ends or moves.
            _ if self.is_idle() && self.surplus() != 0 => self.leases.short / 2,
            _ if self.is_idle() => self.leases.member / 3,
            _ => self.heartbeat(),
        };
        (!self.is_pending).then(|| self.last.at.after(pause))
    }

    /// Returns the longest time between two reports of a replica with permits or waiters.
    fn heartbeat(&self) -> Duration {
        self.leases.short / 4
    }

    /// Stops waiting for the reply to the last report, which may still arrive. Until its first reply, a replica does not know its share.
    pub fn reply_is_late(&mut self, now: Instant) {
        if let Link::Up { .. } = self.link {
            self.go_down(now);
        }
    }

    /// Handles the reply to the last report, or its failure.
    pub fn replied(&mut self, now: Instant, reply: Option<Reply>) {
        self.is_pending = false;
        match reply {
            Some(reply) => self.apply_reply(now, reply),
            None => self.go_down(now),
        }
    }

    fn apply_reply(&mut self, now: Instant, reply: Reply) {
        let Reply { grant, is_new, used, queued_elsewhere, rival } = reply;
        if !self.is_valid(now, self.last) {
            // The store may have given these permits to others. A busy runtime causes this once, and a slow store each time.
            self.seen = self.seen.max(grant.granted);
            self.has_changed = true;
            return if let Link::Up { .. } = self.link { self.link = Link::Unknown } else { self.go_down(now) };
        }

        if self.link == Link::Down || is_new && self.last.seq > 1 {
            self.careful_until = now.after(2 * self.leases.short);
        }
        let is_overdrawn = used > self.limit || self.has_overdrawn;
        self.link = Link::Up { answered: self.last, round_trip: now.since(self.last.at), rival, is_overdrawn };
        self.queue.note_others(now, Others { replicas: grant.replicas.saturating_sub(1), queued: queued_elsewhere });

        // While replicas keep to their shares, what they hold says nothing about their traffic.
        let used = (now >= self.careful_until).then_some(used);
        // The previous heartbeat of an idle replica can be seconds old, so this one is the better estimate for the time since.
        if self.is_idle() && self.own_use.present == 0 {
            self.fleet_use.set(self.fleet_use.since, used);
        }
        self.fleet_use.set(now, used);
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
        if let (Link::Up { round_trip, .. }, 1..) = (self.link, used) {
            self.turn_until = now.after((TURN_ROUND_TRIPS * round_trip).min(MAX_TURN));
        }

        let needs_more = new > 0 && self.reported == 0 && !self.queue.is_empty();
        self.has_changed |= used < new || needs_more || self.kept > self.max_kept(now);

        // The store counts a permit from its grant until the report of its return. With `held` instead, each replica would ascribe its
        // own permits to the others while they travel, which is most of the time if the store is slow.
        if let Link::Up { answered, .. } = self.link {
            self.own_use.set(now, is_complete.then(|| answered.held.saturating_add(self.seen - answered.seen)));
        }
    }

    /// Gives a permit to the first waiter. Returns `false` if there is none, or no room for it.
    fn admit(&mut self, now: Instant) -> bool {
        let has_room = self.room(now) > 0;
        let next = has_room.then(|| self.queue.pop(now)).flatten();
        self.admitted.extend(next);
        self.held += u64::from(next.is_some());
        next.is_some()
    }

    fn go_down(&mut self, now: Instant) {
        self.link = Link::Down;
        self.queue.note_others(now, Others::default());
        self.admit_alone(now);
    }

    fn admit_alone(&mut self, now: Instant) {
        while self.link == Link::Down && self.admit(now) {}
    }

    /// Returns how many more permits this replica may use.
    fn room(&self, now: Instant) -> u64 {
        let is_careful = self.link == Link::Down || now < self.careful_until;
        if is_careful { self.own_share().saturating_sub(self.held) } else { u64::MAX }
    }

    /// Returns an equal part of the limit, plus or minus what this replica has lately used beyond the average.
    ///
    /// Rounded down, the shares of six replicas would use six of ten permits, and lose clients whom the database has room for.
    fn own_share(&self) -> u64 {
        self.limit.div_ceil(self.replicas).saturating_add_signed(self.surplus()).min(self.limit).max(1)
    }

    /// Returns how many more permits this replica has lately used than the average one. Over the fleet, these add up to about zero.
    fn surplus(&self) -> i64 {
        let surplus = self.own_use.lately - self.fleet_use.lately / self.replicas.cast_signed();
        // A half is rounded towards zero, also if the averages have not quite settled.
        (surplus + PERMIT * 499 / 1000 * surplus.signum()) / PERMIT
    }

    fn is_idle(&self) -> bool {
        self.held + self.kept == 0 && self.queue.is_empty()
    }

    fn report_length(&self) -> u64 {
        self.limit.min(MAX_RANKS)
    }

    /// Other changes in a long queue than these wait for the next report, which follows each permit and each heartbeat.
    fn change_queue<R>(&mut self, now: Instant, change: impl FnOnce(&mut Queue) -> R) -> R {
        let length = self.report_length();
        let known = |queue: &Queue| {
            (
                queue.claims(now).next().map(|(priority, _)| priority),
                length.min(queue.len() as u64),
                queue.is_in_order(now),
            )
        };
        let before = known(&self.queue);
        let result = change(&mut self.queue);
        self.has_changed |= known(&self.queue) != before;
        result
    }

    /// Returns whether the store cannot have ended the lease of this report yet.
    fn is_valid(&self, now: Instant, sent: Sent) -> bool {
        now.since(sent.at) < self.leases.short
    }
}

/// Returns the rank of a waiter, in microseconds from the `present`.
fn rank(present: u64, (priority, arrival): (Priority, Instant)) -> u64 {
    (arrival.as_micros() + (priority as u64 + 1) * DAY).saturating_sub(present)
}
