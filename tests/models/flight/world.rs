//! The state of the model: one store, two replicas, a few callers, and the network between them.

use core::time::Duration;
use std::collections::BTreeSet;

use super::mutation::Mutation;
use crate::{
    explore::Air,
    protocol::{
        flight::{Attempt, CallerId, Flight, Input, Joins, Timing, WorkOutcome},
        lease::{Begin, Begun, Fence, Inbox, Lifetimes, Notice, Owner, Reason, Uncacheable},
        store::Slot,
        time::{Instant, Local, Store},
    },
    shared::Shared,
};

/// One second on the only clock of the model, in microseconds.
pub(super) const S: u64 = 1_000_000;

pub(super) const TIMING: Timing = Timing {
    lease: Duration::from_secs(6),
    first_lease: Duration::from_secs(3),
    trust: Duration::from_secs(8),
    budget: Duration::from_secs(1),
    max_work: Duration::from_secs(2000),
    detached: Duration::from_secs(3),
    refresh: Duration::from_secs(3),
    is_job: false,
    shares_failures: false,
    hedges: false,
    is_borrowed: false,
};

/// The limits of a job, which can outlast both `max_work` and its first lease.
pub(super) const JOB: Timing = Timing {
    max_work: Duration::from_secs(1),
    detached: Duration::from_secs(5),
    refresh: Duration::from_secs(5),
    is_job: true,
    ..TIMING
};

pub(super) const STATE_RETENTION: Duration = Duration::from_secs(60);

/// The fence of the initial record, which is stored after a second.
pub(super) const FIRST: Fence = Fence(S);

/// The caller whose work stored the initial record.
pub(super) const BEFORE: CallerId = 99;

/// A fault, or an event that no replica causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    /// A request is lost, and its sender knows that it did not run.
    Refuse,
    /// The store has no memory for a begin, and still accepts invalidations.
    Full,
    /// A request is lost, and its sender does not know whether it ran.
    Lose,
    /// The sender stops waiting for an answer. The request may still arrive.
    GiveUp,
    /// A notice is lost.
    LoseNotice,
    /// A notice arrives twice.
    CopyNotice,
    /// A replica dies. Its requests stay in the network.
    Crash,
    /// A timer fires late.
    Oversleep,
    EvictState,
    EvictRecord,
    Flush,
    Invalidate,
    /// A caller leaves.
    Leave,
    /// A caller does not want to wait any longer.
    LosePatience,
    /// The same, but only while the caller follows another replica.
    FollowerLosesPatience,
    /// Too much work runs without a caller.
    NoRoom,
}

/// The history of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Past {
    Nothing,
    /// Failures in a row.
    Failures(u32),
    /// Dead leaders in a row.
    Dead(u32),
    /// A result that could not be shared.
    Suspect,
    /// A stale record.
    Stale,
    /// A fresh record.
    Fresh,
}

/// One configuration of the model.
#[derive(Clone, Debug)]
pub(super) struct Setup {
    /// The replica of each caller, and whether it is strict.
    pub callers: &'static [(usize, bool)],
    /// The number of callers at the end of the list that only refresh the first record early.
    pub refreshers: usize,
    pub outcomes: &'static [WorkOutcome],
    pub lifetimes: Lifetimes,
    /// The time in seconds after which there are no new callers and no faults, and time waits for the network.
    pub horizon: u64,
    /// The resolution of arrival times, in seconds.
    pub beat: u64,
    /// Time waits for requests and replies. Notices may still be late.
    pub prompt: bool,
    /// Time waits for notices as well.
    pub punctual: bool,
    /// Each execution takes exactly a second, so that waits can be counted in executions.
    pub timed: bool,
    /// A notice contains the record.
    pub inline: bool,
    /// Every notice is lost.
    pub deaf: bool,
    /// Work can announce its result before its end, and offer it to the other replica.
    pub streams: bool,
    /// Work waits for a permit, which comes at any time. Without a store, a copy for outages may answer its callers instead.
    pub limited: bool,
    /// Queued work may give up its lease at any time, once in a run.
    pub parks: bool,
    /// A flight that a caller has left can have a hedge, for which there is room at any time.
    pub hedges: bool,
    /// The last caller is a retry.
    pub retries: bool,
    /// Work ends when its caller leaves.
    pub borrows: bool,
    /// The work of strict callers is a job. Each replica may have one such caller.
    pub jobs: bool,
    /// The time limit of work, or `None` if all work ends earlier.
    pub max_work: Option<Duration>,
    /// The kinds of faults, and how many of them may happen.
    pub faults: &'static [(&'static [Fault], u8)],
    pub past: Past,
    pub mutation: Option<Mutation>,
}

impl Setup {
    pub fn invalidates(&self) -> bool {
        self.faults.iter().any(|(kinds, _)| kinds.contains(&Fault::Invalidate))
    }

    /// Returns whether this caller only refreshes the first record early.
    pub fn is_refresher(&self, caller: usize) -> bool {
        caller + self.refreshers >= self.callers.len()
    }
}

/// The result of some work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Value {
    pub by: CallerId,
    /// The number of invalidations before the work began.
    pub epoch: u8,
    /// The start of the work, for a failure.
    pub failed_since: Option<u64>,
}

/// A record that reached a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Found {
    pub value: Value,
    pub fence: Fence,
    pub stored: u64,
    /// The time at which the store sent it.
    pub sent: u64,
    pub fresh: bool,
}

/// The address of a flight. A replica that restarts has another life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Address {
    pub replica: usize,
    pub life: u8,
    pub flight: u8,
}

impl Address {
    pub fn inbox(self) -> Inbox {
        inbox(self.replica, self.life)
    }

    pub fn owner(self, attempt: Attempt) -> Owner {
        let [replica, life, flight] = [self.replica as u128, self.life.into(), self.flight.into()];
        Owner((replica << 24 | life << 16 | flight << 8 | u128::from(attempt)) + 1)
    }
}

pub(super) fn inbox(replica: usize, life: u8) -> Inbox {
    Inbox([replica as u8, life, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Op {
    Begin { attempt: Attempt, followed: Fence, refreshes: Fence, is_superseded: bool },
    Renew { attempt: Attempt, asked: Joins },
    HandOver { attempt: Attempt, result: Option<(Fence, Value)> },
    Complete { attempt: Attempt, fence: Fence, lifetimes: Lifetimes, value: Value },
    Abort { attempt: Attempt, reason: Reason },
    GiveUp { fence: Fence },
    Hedge { attempt: Attempt, fence: Fence },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub from: Address,
    pub op: Op,
    /// No flight waits for the answer.
    pub orphan: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Response {
    pub to: Address,
    pub input: Input,
    /// The flight to follow can have a hedge.
    pub is_given_up: bool,
    /// The failures in a row before the flight to follow.
    pub failures: Option<u32>,
    pub found: Option<Found>,
}

/// A notice on its way to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Message {
    pub to: Inbox,
    pub notice: Notice,
    pub epoch: u8,
    pub found: Option<Found>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Work {
    pub caller: CallerId,
    pub epoch: u8,
    /// The start, if the work can fail or is timed.
    pub since: Option<u64>,
    pub has_announced: bool,
    /// When a job has to be cancelled, once its caller has left.
    pub deadline: Option<u64>,
}

/// A flight with the state of its driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holder {
    pub id: u8,
    pub flight: Flight,
    /// The record that the flight refreshes early, or [`Fence::NONE`].
    pub refreshes: Fence,
    pub works: Vec<Work>,
    /// The result of the last work.
    pub done: Option<Value>,
    /// The caller of the last work.
    pub ran: Option<CallerId>,
    /// The last record that the store sent.
    pub found: Option<Found>,
    /// The newest record within a notice.
    pub noticed: Option<Found>,
    /// The announcement of its own work.
    pub announced: Option<Value>,
    /// The newest offer of another flight that it knows.
    pub offer: Option<(Fence, Value)>,
    /// The last notice of a result.
    pub landed: Option<(Fence, u64)>,
    /// The next work has its permit.
    pub is_permitted: bool,
    /// Notices reach the flight.
    pub armed: bool,
    /// The store has not answered one of its requests in time.
    pub is_cut_off: bool,
    /// The notices since the last begin was sent.
    pub arming: Option<Vec<Message>>,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Replica {
    pub life: u8,
    /// The number of flights in this life.
    pub opened: u8,
    /// The flight that new callers join.
    pub table: Option<u8>,
    pub holders: Vec<Shared<Holder>>,
    /// The last invalidation that this replica was notified of.
    pub epoch: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Person {
    Away,
    Waiting { at: Address, joined: u64, arrival: Arrival, confirmation: Confirmation },
    Gone,
}

/// What had happened when a caller arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Arrival {
    /// The number of invalidations.
    pub epoch: u8,
    /// The last one that its replica was notified of.
    pub notified: u8,
    pub failures: u8,
}

/// Whether a caller is confirmed for a flight of another replica. Only punctual configurations follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Confirmation {
    None,
    Asked,
    Confirmed(Fence),
    /// That flight was invalidated while it ran.
    Owed,
}

/// The lease in the ledger of the checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LedgerLease {
    pub owner: Owner,
    pub inbox: Inbox,
    pub fence: Fence,
    pub until: u64,
    /// The owner that shares it.
    pub hedger: Option<Owner>,
}

impl LedgerLease {
    pub fn is_held_by(&self, owner: Owner) -> bool {
        self.owner == owner || self.hedger == Some(owner)
    }
}

/// The ledger of the checker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CheckerLedger {
    pub lease: Option<LedgerLease>,
    /// The greatest fence that was issued.
    pub fence: Fence,
    /// The greatest fence that was stored.
    pub stored: Fence,
    /// The inboxes that must be notified.
    pub waiting: BTreeSet<Inbox>,
    /// The number of invalidations.
    pub epoch: u8,
    /// The last owner that stored a record.
    pub completed: Option<Owner>,
    /// The time until which the key is uncacheable.
    pub uncacheable_until: u64,
    /// Some work had another outcome than a value.
    pub troubled: bool,
    /// The number of failures so far.
    pub failures: u8,
    /// The number of results so far that could not be shared.
    pub unshared: u8,
    /// The callers whose work has run.
    pub worked: BTreeSet<CallerId>,
    /// The flights that have started a hedge.
    pub hedged: BTreeSet<Fence>,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct World {
    pub has_parked: bool,
    pub now: u64,
    pub slot: Shared<Slot>,
    /// The payload of the stored record, and its lifetimes.
    pub payload: Option<(Found, Lifetimes)>,
    /// The results of superseded flights that replicas waited for.
    pub handed_over: Vec<Found>,
    /// The offers so far. Each can reach any flight at any time, or never, which covers every way of a notice and of an answer.
    pub offers: Vec<(Fence, Value)>,
    pub requests: Shared<Air<Request>>,
    pub responses: Shared<Air<Response>>,
    pub messages: Shared<Air<Message>>,
    pub replicas: [Replica; 2],
    pub callers: Vec<Person>,
    /// The remaining number of each group of faults.
    pub faults: Vec<u8>,
    pub ledger: Shared<CheckerLedger>,
}

impl World {
    pub fn new(setup: &Setup) -> Self {
        let replica = Replica { life: 0, opened: 0, table: None, holders: Vec::new(), epoch: 0 };
        let mut world = Self {
            has_parked: false,
            now: S,
            slot: Shared::default(),
            payload: None,
            handed_over: Vec::new(),
            offers: Vec::new(),
            requests: Air(Vec::new()).into(),
            responses: Air(Vec::new()).into(),
            messages: Air(Vec::new()).into(),
            replicas: [replica.clone(), replica],
            callers: vec![Person::Away; setup.callers.len()],
            faults: setup.faults.iter().map(|(_, left)| *left).collect(),
            ledger: Shared::default(),
        };
        world.live_through(setup);
        world
    }

    fn live_through(&mut self, setup: &Setup) {
        match setup.past {
            Past::Nothing => {}
            Past::Failures(count) => {
                for number in 0..count {
                    let owner = self.lead_before(number, TIMING.lease);
                    self.slot.abort(store_time(self.now), owner, Reason::Retry, STATE_RETENTION);
                }
                (self.ledger.troubled, self.ledger.failures) = (true, count as u8);
            }
            Past::Suspect => {
                let owner = self.lead_before(0, TIMING.lease);
                let result = Uncacheable { ttl: Duration::from_secs(3), waited: true, evicts: false };
                self.slot.abort(store_time(self.now), owner, Reason::Uncacheable(result), STATE_RETENTION);
                (self.ledger.troubled, self.ledger.unshared) = (true, 1);
            }
            Past::Dead(count) => {
                for number in 0..count {
                    self.lead_before(number, Duration::from_micros(1));
                    self.now += 1000;
                }
                self.ledger.troubled = true;
            }
            Past::Stale | Past::Fresh => {
                let (fence, _) = self.slot.put(store_time(self.now), setup.lifetimes, STATE_RETENTION);
                (self.ledger.fence, self.ledger.stored) = (fence, fence);
                let value = Value { by: BEFORE, epoch: 0, failed_since: None };
                let found = Found { value, fence, stored: self.now, sent: self.now, fresh: true };
                self.payload = Some((found, setup.lifetimes));
                let is_stale = setup.past == Past::Stale;
                self.now += if is_stale { setup.lifetimes.fresh.as_micros() as u64 } else { 1000 };
            }
        }
    }

    fn lead_before(&mut self, number: u32, lease: Duration) -> Owner {
        let owner = Owner(u128::MAX - u128::from(number));
        let begin = Begin { owner, lease, followed: Fence::NONE, refreshes: Fence::NONE, expects_record: true };
        let begun = self.slot.begin(store_time(self.now), inbox(9, 9), begin, STATE_RETENTION, |_| None);
        let Begun::Lead { fence, .. } = begun else { panic!("the history has no other leader") };
        self.ledger.fence = fence;
        owner
    }

    pub fn holder(&mut self, at: Address) -> Option<&mut Holder> {
        let replica = &mut self.replicas[at.replica];
        if replica.life != at.life {
            return None;
        }
        replica.holders.iter_mut().find(|holder| holder.id == at.flight).map(|holder| &mut **holder)
    }

    /// Returns whether a fault of one of these kinds has happened.
    pub fn suffered(&self, setup: &Setup, kinds: &[Fault]) -> bool {
        let groups = setup.faults.iter().zip(&self.faults);
        groups.into_iter().any(|((group, full), left)| left < full && group.iter().any(|fault| kinds.contains(fault)))
    }

    pub fn past_horizon(&self, setup: &Setup) -> bool {
        self.now >= S + setup.horizon * S
    }
}

pub(super) fn store_time(now: u64) -> Instant<Store> {
    Instant::from_micros(now)
}

/// The two clocks have different origins.
pub(super) fn local_time(now: u64) -> Instant<Local> {
    Instant::from_micros(now + LOCAL_OFFSET)
}

pub(super) const LOCAL_OFFSET: u64 = 500 * S;
