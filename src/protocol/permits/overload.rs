//! The evidence that the order of arrival fails.
//!
//! A long queue is none, because a burst that the database can work off has one too. It takes clients who give up, or a queue that keeps
//! growing.

use core::time::Duration;

use super::super::time;

type Instant = time::Instant<time::Local>;

/// A queue stands if a client has been in it for this long. It is also the time in which growth is measured, and for which a departure counts.
pub(super) const SECOND: Duration = Duration::from_secs(1);

/// A replica with little traffic sees too few departures per second. So a departure also counts until this many clients have arrived
/// after it, for at most [`LONGEST_MEMORY`].
const LATER_ARRIVALS: u8 = 16;

const LONGEST_MEMORY: Duration = Duration::from_secs(10);

/// Clients give up if more than one of this many leaves. Fewer are ordinary disconnects.
pub(super) const ONE_OF: u64 = 8;

/// The losses of four clients who have arrived close together.
const MANY_LOSSES: u64 = 3 * ONE_OF + 1;

/// An overload lasts if a standing queue has grown in this many seconds in a row.
const GROWING_SECONDS: u8 = 3;

/// The rest of the fleet, as of the last reply. The queue of one replica among many is too short to tell growth from chance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Others {
    pub(super) replicas: u64,
    pub(super) queued: u64,
}

/// Who waits on this replica.
pub(super) struct Waiting {
    pub(super) clients: usize,
    /// One of them has waited for a second.
    pub(super) has_old_client: bool,
    /// Many of them are keys with several callers.
    pub(super) has_many_hot_keys: bool,
}

/// What one queue has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct OverloadSigns {
    departures: Option<Departures>,
    /// `None` unless the queue stands.
    growth: Option<Growth>,
    is_lasting: bool,
    /// The longest time for which a permit was held since the queue was last empty.
    longest_work: Option<Duration>,
}

/// Clients that have left, each while the one before still counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Departures {
    last: Instant,
    /// The clients that have arrived since, up to [`LATER_ARRIVALS`].
    arrivals: u8,
    /// The work that has started since.
    started: u64,
    /// The position of the last one among all arrivals.
    position: u64,
    /// Rises by [`ONE_OF`] with each of them, and falls by one with each client who has arrived between two of them.
    losses: u64,
    /// The losses have reached [`MANY_LOSSES`].
    are_many: bool,
    /// The moving average of their waits.
    patience: Duration,
}

/// The growth of a standing queue. Clients who have left count as if they still waited, except among many hot keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Growth {
    /// The start of the present second.
    since: Instant,
    /// The length of all queues in the fleet at that time.
    length: u64,
    /// The work that has started on this replica since.
    started: u64,
    /// The clients that have given up on it since.
    lost: u64,
    /// The seconds in a row before it in which the queue has grown.
    seconds: u8,
    /// In the second before it, more clients have arrived than were served.
    fell_behind: bool,
}

impl OverloadSigns {
    /// Notes that the client with this position among all arrivals has left, after it has `waited`.
    ///
    /// `ahead` is the number of clients before it in the queue, if they are few.
    pub(super) fn note_departure(&mut self, now: Instant, position: u64, ahead: Option<u64>, waited: Duration) {
        let first =
            Departures { last: now, arrivals: 0, started: 0, position, losses: 0, are_many: false, patience: waited };
        let before = self.departures(now).unwrap_or(first);

        // An invalidation queues clients again in any order, so their positions can overstate how many have arrived in between.
        let by_queue = ahead.map_or(u64::MAX, |ahead| before.started + ahead + 1);
        let losses = before.losses.saturating_sub(position.abs_diff(before.position).min(by_queue)) + ONE_OF;
        let are_many = before.are_many || losses >= MANY_LOSSES;
        let patience = (3 * before.patience + waited) / 4;
        self.departures = Some(Departures { losses, are_many, patience, ..first });

        if let Some(growth) = &mut self.growth {
            growth.lost += u64::from(are_many);
        }
    }

    pub(super) fn note_arrival(&mut self) {
        if let Some(departures) = &mut self.departures {
            departures.arrivals = (departures.arrivals + 1).min(LATER_ARRIVALS);
        }
    }

    /// Notes that work has received a permit.
    pub(super) fn note_start(&mut self) {
        if let Some(departures) = &mut self.departures {
            departures.started += 1;
        }
        if let Some(growth) = &mut self.growth {
            growth.started += 1;
        }
    }

    pub(super) fn note_work(&mut self, time: Duration) {
        self.longest_work = self.longest_work.max(Some(time));
    }

    /// Notes who waits now.
    pub(super) fn note_length(&mut self, now: Instant, waiting: Waiting, others: Others) {
        let Waiting { clients, has_old_client, has_many_hot_keys } = waiting;
        // Overload ends only a second after the last departure. A proxy can hide that clients have left, so new clients could
        // otherwise wait behind requests that nobody wants.
        if clients == 0 && self.departures.is_none_or(|departures| now.since(departures.last) >= SECOND) {
            *self = Self { departures: self.departures(now), ..Self::default() };
            return;
        }

        let length = clients as u64 + others.queued;
        if length == 0 || !has_old_client && self.patience(now).is_none() {
            self.growth = None;
            return;
        }

        let next = Growth { since: now, length, started: 0, lost: 0, seconds: 0, fell_behind: false };
        let growth = self.growth.get_or_insert(next);
        if now.since(growth.since) >= SECOND {
            // Arrivals are random, so a queue also grows a little by chance.
            let replicas = others.replicas + 1;
            let by_chance = growth.length + (growth.started * replicas).isqrt() / 2;
            let fell_behind = length + growth.lost * replicas > by_chance;
            // A queue of hot keys limits itself, because a longer wait lets each execution serve more callers. Newest first would take
            // that away, and keep the overload going by itself.
            let has_grown = if has_many_hot_keys { length > by_chance } else { fell_behind };
            let seconds = if has_grown { growth.seconds.saturating_add(1) } else { 0 };
            *growth = Growth { seconds, fell_behind, ..next };
            self.is_lasting |= seconds >= GROWING_SECONDS;
        }
    }

    /// Returns whether more work keeps arriving than can start, or has done so since the queue was last empty.
    pub(super) fn is_lasting(&self) -> bool {
        self.is_lasting
    }

    /// Returns whether clients give up, and the queue has grown in the last second.
    pub(super) fn keeps_losing_clients(&self, now: Instant) -> bool {
        self.patience(now).is_some() && self.growth.is_some_and(|growth| growth.fell_behind)
    }

    /// Returns the wait after which a client is unlikely to be there when its work ends. `None` without evidence.
    pub(super) fn too_long(&self, now: Instant) -> Option<Duration> {
        // The last quarter is left for the work. That is too little for slow work, so a growing queue leaves it up to half.
        let is_growing = self.growth.is_some_and(|growth| growth.seconds > 0) && !self.is_lasting;
        let work =
            if is_growing { self.longest_work.map_or(Duration::MAX, |time| time * 3 / 2) } else { Duration::ZERO };
        let latest_start = |patience: Duration| patience - work.clamp(patience / 4, patience / 2);
        self.patience(now).map(latest_start).or(self.is_lasting.then_some(SECOND))
    }

    /// Returns whether a client has waited for about as long as others did when they left.
    pub(super) fn is_about_to_leave(&self, now: Instant, waited: Duration) -> bool {
        self.patience(now).is_some_and(|patience| waited < patience * 5 / 4)
    }

    fn patience(&self, now: Instant) -> Option<Duration> {
        self.departures(now).filter(|departures| departures.are_many).map(|departures| departures.patience)
    }

    fn departures(&self, now: Instant) -> Option<Departures> {
        self.departures.filter(|departures| {
            now.since(departures.last) < if departures.arrivals < LATER_ARRIVALS { LONGEST_MEMORY } else { SECOND }
        })
    }
}
