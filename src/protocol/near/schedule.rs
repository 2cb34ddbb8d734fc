//! Decides when a replica with a lag asks for another proof.
//!
//! A proof costs a command, and is wasted unless a hit follows within the lag. No rate of requests shows whether one will, because they
//! can come in bursts. So each proof is paid in advance: by a near hit, which has saved a command, or by twelve reads from the store.
//! Proofs then add at most a twelfth to the commands that the replica would send without copies. The exception is a near hit that would
//! have shared its command with a batch of other reads. Such a batch has at least five commands, so its proof adds at most a fifth.

use core::time::Duration;

use super::{BOUND, ProofKind};
use crate::protocol::time::{Instant, Local};

/// The number of reads from the store that pay for one proof.
const PRICE: u8 = 12;

/// Replies within this time count as one read, because they may have shared a command.
const SAME_BATCH: Duration = Duration::from_millis(1);

/// After proofs have been late for this long, only the periodic ones are sent, until one of them is in time.
const GIVE_UP: Duration = Duration::from_millis(250);

const NEVER: Instant<Local> = Instant::from_micros(u64::MAX);

/// The requested proofs of one replica.
#[derive(Clone, Debug)]
pub struct ProofSchedule {
    lag: Duration,
    /// The time between two proofs. The rest of the lag is for a hit that requests the next one, and for its round trip.
    interval: Duration,
    due: Instant<Local>,
    credit: u8,
    next_batch: Instant<Local>,
    /// The arrival of the first proof that was late, unless a later one was in time.
    late_since: Option<Instant<Local>>,
    /// The time from then until the last arrival. It is zero after a single late proof.
    late_for: Duration,
}

impl ProofSchedule {
    /// Returns the schedule of a replica that has had no hits yet.
    pub fn new(lag: Duration) -> Self {
        let never_asked = Instant::ZERO;
        Self {
            lag,
            interval: lag / 2,
            due: never_asked,
            credit: 0,
            next_batch: never_asked,
            late_since: None,
            late_for: Duration::ZERO,
        }
    }

    /// Notes a near hit. Returns whether to send a proof.
    pub fn hit(&mut self, now: Instant<Local>) -> bool {
        // With late proofs, a hot key would need reads in between as well, and nothing would be saved.
        if self.late_for.is_zero() {
            self.credit = PRICE;
        }
        self.spend(now)
    }

    /// Returns the time before which further hits change nothing, so that they need not be noted.
    pub fn ignores_hits_until(&self) -> Instant<Local> {
        match (self.late_for, self.credit) {
            (Duration::ZERO, PRICE) => self.due,
            (Duration::ZERO, _) => Instant::ZERO,
            _ => NEVER,
        }
    }

    /// Notes that the store has answered with a fresh record. Returns whether to send a proof.
    pub fn read(&mut self, now: Instant<Local>) -> bool {
        if now >= self.next_batch && self.late_for < GIVE_UP {
            self.next_batch = now.after(SAME_BATCH);
            self.credit = PRICE.min(self.credit + 1);
        }
        self.spend(now)
    }

    /// Notes the arrival of a proof. Returns whether all proofs have been late for so long that the operator should know.
    pub fn arrived(&mut self, kind: ProofKind, sent: Instant<Local>, now: Instant<Local>) -> bool {
        let round_trip = now.since(sent);
        self.interval = self.lag.saturating_sub(3 * round_trip).clamp(self.lag / 2, self.lag * 3 / 4);
        self.due = self.due.max(sent.after(self.interval));
        if kind == ProofKind::Periodic {
            // Rare reads must not save up for a proof that no hit will use.
            self.credit = 0;
        }

        let is_late = round_trip > self.lag / 2;
        self.late_since = is_late.then(|| self.late_since.unwrap_or(now));
        self.late_for = now.since(self.late_since.unwrap_or(now));
        self.late_for >= BOUND
    }

    fn spend(&mut self, now: Instant<Local>) -> bool {
        let is_due = self.credit == PRICE && now >= self.due;
        if is_due {
            self.credit = 0;
            self.due = now.after(self.interval);
        }
        is_due
    }
}
