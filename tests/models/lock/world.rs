//! The state of the model: nodes with their own clocks, two contenders, and the requests and messages between them.

use core::time::Duration;

use super::mutation::Mutation;
use crate::{
    explore::Air,
    protocol::{
        lease::{Fence, Inbox},
        lock::{Grant, Lock, LockWaiter},
        quorum::{LockValidity, QuorumVotes, RequestedLease, Vote},
        time::{Instant, Local, Store},
    },
    shared::Shared,
};

/// The step of all clocks.
pub(super) const TICK: Duration = Duration::from_millis(100);

/// A lease of three ticks. One is reserved for drift.
pub(super) const LONG: RequestedLease = RequestedLease { ttl: Duration::from_millis(300), drift: TICK };

/// A lease that shortens `LONG`.
pub(super) const SHORT: RequestedLease = RequestedLease { ttl: Duration::from_millis(200), drift: TICK };

pub(super) const STATE_RETENTION: Duration = Duration::from_secs(60);

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    /// A request arrives after its sender has given up, and after newer requests.
    Late,
    /// A request or the message of a grant is lost.
    Lose,
    /// A request has its effect, and the answer is lost.
    LoseReply,
    /// A request is not sent because the connection is down, and its sender knows it.
    Unsent,
    /// A request or the message of a grant arrives twice. The second time may be at any later time.
    Repeat,
    /// An answer arrives after its receiver has given up.
    LateReply,
    /// The inbox of a waiting contender is unreachable when the lock is source to it.
    Unreachable,
    /// A contender stops permanently. Its requests stay in flight.
    Crash,
    /// The clock of a node advances one tick too far.
    Fast,
    /// The clock of a node steps back by four ticks.
    StepBack,
}

/// A configuration.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    /// The ticks by which the clock of each node is ahead.
    pub nodes: &'static [u64],
    /// The ticks after which no contender begins an attempt.
    pub horizon: u64,
    /// The number of attempts of each contender.
    pub attempts: [u8; 2],
    /// The number of extensions and of shorter leases of each contender.
    pub extensions: [u8; 2],
    pub shortenings: [u8; 2],
    /// True if a refused contender waits for a grant.
    pub waits: bool,
    /// The contenders that raise their fence after an acquisition.
    pub raises_fence: [bool; 2],
    /// The contenders whose requests are never late.
    pub prompt: [bool; 2],
    /// True if a waiting contender counts the answers of all nodes before it accepts a refusal.
    pub patient: bool,
    /// True if messages in flight arrive by the end of an attempt. Otherwise they arrive later.
    pub messages_arrive: bool,
    /// True if a contender may also give up during an attempt.
    pub cancels: bool,
    /// Groups of faults, and how often each group may happen. A kind of fault is in at most one group.
    pub faults: &'static [(&'static [Fault], u8)],
    pub mutation: Option<Mutation>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub lock: Lock<usize>,
    pub now: Instant<Store>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Op {
    Acquire { waiter: Option<LockWaiter> },
    Extend(Duration),
    Raise(Fence),
    Release { undo: bool, ticket: Option<u64> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub from: usize,
    pub node: usize,
    pub seq: u64,
    pub op: Op,
    /// True if its sender has given up.
    pub late: bool,
    /// True if it arrives for the second time. Its answer has no receiver.
    pub repeated: bool,
}

/// The answer of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Reply {
    pub to: usize,
    pub node: usize,
    pub seq: u64,
    pub op: Op,
    pub vote: Vote,
    pub fence: Fence,
}

/// The message of a grant. It may arrive at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Message {
    pub to: usize,
    pub node: usize,
    pub grant: Grant,
}

/// A request to all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingRequest {
    pub op: Op,
    pub seq: u64,
    pub sent: Instant<Local>,
    pub lease: RequestedLease,
    pub votes: QuorumVotes,
    /// Bit sets of nodes: without an answer, refused, granted.
    pub open: u8,
    pub refused: u8,
    pub granted: u8,
    pub fence: Fence,
    /// The nodes to which it was not sent, and the result of the attempt before.
    pub unsent: u8,
    pub earlier: EarlierAttempt,
}

/// Bit sets of the nodes that have queued the contender, and that have granted it the lock, in an earlier attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct EarlierAttempt {
    pub placed: u8,
    pub granted: u8,
    pub fence: Fence,
}

/// The state of a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holding {
    pub validity: LockValidity,
    /// The number of the attempt that acquired the lock.
    pub seq: u64,
    /// True if the holder has noticed the end of its validity.
    pub over: bool,
    /// Its request in progress. There is at most one.
    pub request: Option<PendingRequest>,
}

/// A refused attempt of a waiting contender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Waiting {
    pub seq: u64,
    pub sent: Instant<Local>,
    pub lease: RequestedLease,
    /// Bit sets of the nodes that are undoing the attempt, and that have granted the lock since.
    pub undone: u8,
    pub granted: u8,
    pub fence: Fence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Idle,
    Acquiring(PendingRequest),
    Waiting(Waiting),
    Holding(Holding),
    Crashed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Contender {
    pub phase: Phase,
    pub seq: u64,
    /// The number of the last attempt that acquired the lock.
    pub held: u64,
    /// New for every acquisition.
    pub ticket: u64,
    pub attempts: u8,
    pub extensions: u8,
    pub shortenings: u8,
}

/// The way in which a node's holder received the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum GrantSource {
    /// By its own request.
    Request,
    /// By a release. The message is in flight or has arrived.
    Message,
    /// By a release, and the message was lost.
    LostMessage,
}

/// Facts that only the checker knows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CheckerState {
    /// By node and contender: the number of the newest request that had an effect.
    pub newest: Vec<[u64; 2]>,
    /// By node: the way in which its holder received the lock.
    pub source: Vec<GrantSource>,
    /// The greatest fence that all later ones must exceed.
    pub fence: Fence,
    /// The last holder and its fence.
    pub last: Option<(usize, Fence)>,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct World {
    pub ticks: u64,
    pub nodes: Shared<Vec<Node>>,
    pub contenders: [Contender; 2],
    pub requests: Air<Request>,
    pub replies: Air<Reply>,
    pub messages: Air<Message>,
    /// The remaining faults of each group.
    pub faults: Vec<u8>,
    pub checker: Shared<CheckerState>,
}

impl Waiting {
    pub fn new(request: PendingRequest, undone: u8) -> Self {
        let PendingRequest { seq, sent, lease, .. } = request;
        Self { seq, sent, lease, undone, granted: 0, fence: Fence::NONE }
    }
}

impl World {
    pub fn new(setup: &Setup) -> Self {
        let now = |ahead: &u64| Instant::ZERO.after(TICK * (10 + *ahead as u32));
        let contender = |who| Contender {
            phase: Phase::Idle,
            seq: 0,
            held: 0,
            ticket: who as u64,
            attempts: setup.attempts[who],
            extensions: setup.extensions[who],
            shortenings: setup.shortenings[who],
        };
        let nodes: Vec<_> = setup.nodes.iter().map(|ahead| Node { lock: Lock::default(), now: now(ahead) }).collect();
        Self {
            ticks: 0,
            nodes: nodes.into(),
            contenders: [0, 1].map(contender),
            requests: Air(Vec::new()),
            replies: Air(Vec::new()),
            messages: Air(Vec::new()),
            faults: setup.faults.iter().map(|(_, budget)| *budget).collect(),
            checker: Shared::from(CheckerState {
                newest: vec![[0; 2]; setup.nodes.len()],
                source: vec![GrantSource::Request; setup.nodes.len()],
                fence: Fence::NONE,
                last: None,
            }),
        }
    }

    /// Returns the time on the clock of the contenders, which is independent of those of the nodes.
    pub fn now(&self) -> Instant<Local> {
        Instant::ZERO.after(TICK * (1000 + self.ticks as u32))
    }

    /// Returns how often this fault may still happen.
    pub fn budget(&self, setup: &Setup, fault: Fault) -> u8 {
        setup.faults.iter().position(|(group, _)| group.contains(&fault)).map_or(0, |group| self.faults[group])
    }

    pub fn spend(&mut self, setup: &Setup, fault: Fault, times: u8) {
        let group = setup.faults.iter().position(|(group, _)| group.contains(&fault));
        self.faults[group.expect("the fault has a budget")] -= times;
    }

    /// Returns whether no fault has happened.
    pub fn is_free_of_faults(&self, setup: &Setup) -> bool {
        setup.faults.iter().map(|(_, budget)| budget).eq(&self.faults)
    }

    /// Returns the contenders that hold the lock.
    pub fn holders(&self) -> impl Iterator<Item = usize> {
        let sure = |phase: &Phase| matches!(phase, Phase::Holding(holding) if holding.validity.is_valid(self.now()));
        (0..2).filter(move |who| sure(&self.contenders[*who].phase))
    }
}

/// Returns the contender with this ticket.
pub(super) fn owner(ticket: u64) -> usize {
    ticket as usize % 2
}

pub(super) fn waiter(ticket: u64) -> LockWaiter {
    LockWaiter { ticket, inbox: Inbox([owner(ticket) as u8; 12]) }
}
