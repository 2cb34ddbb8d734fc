//! A contender, which acts like the real `Acquisition` and `HeldLock`.

use core::mem;

use super::{
    event::{Event, Trail},
    mutation::Mutation,
    world::{
        EarlierAttempt, Holding, LONG, Op, PendingRequest, Phase, Reply, Request, SHORT, Setup, Waiting, World, waiter,
    },
};
use crate::{
    explore::Broken,
    protocol::{
        lease::Fence,
        quorum::{LockValidity, QuorumResult, QuorumVotes, RequestedLease, Vote},
    },
};

/// A contender, with everything that its actions need.
pub(super) struct Driver<'a> {
    pub world: &'a mut World,
    pub setup: &'a Setup,
    pub trail: &'a mut Trail,
    pub who: usize,
}

impl Driver<'_> {
    pub(super) fn is(&self, mutation: Mutation) -> bool {
        self.setup.mutation == Some(mutation)
    }

    pub(super) fn phase(&mut self) -> &mut Phase {
        &mut self.world.contenders[self.who].phase
    }

    fn next_seq(&mut self) -> u64 {
        let contender = &mut self.world.contenders[self.who];
        contender.seq += 1;
        contender.seq
    }

    fn send(&mut self, node: usize, seq: u64, op: Op) {
        self.world.requests.push(Request { from: self.who, node, seq, op, late: false, repeated: false });
    }

    /// Sends a request to all nodes.
    fn ask(&mut self, op: Op, lease: RequestedLease) -> PendingRequest {
        let seq = self.next_seq();
        let nodes = self.setup.nodes.len();
        (0..nodes).for_each(|node| self.send(node, seq, op));
        let votes = QuorumVotes::new(if self.is(Mutation::HalfIsEnough) { nodes - 1 } else { nodes });
        let drift = if self.is(Mutation::IgnoresDrift) { core::time::Duration::ZERO } else { lease.drift };
        let lease = RequestedLease { drift, ..lease };
        let sent = self.world.now();
        let open = (1 << nodes) - 1;
        let fence = Fence::NONE;
        PendingRequest {
            op,
            seq,
            sent,
            lease,
            votes,
            open,
            refused: 0,
            granted: 0,
            fence,
            unsent: 0,
            earlier: EarlierAttempt::default(),
        }
    }

    pub fn start(&mut self) {
        let contender = &mut self.world.contenders[self.who];
        contender.attempts -= 1;
        if contender.phase == Phase::Idle {
            contender.ticket += 2;
        }
        let waiter = self.ticket().map(waiter);
        let earlier = self.earlier();
        let request = PendingRequest { earlier, ..self.ask(Op::Acquire { waiter }, LONG) };
        *self.phase() = Phase::Acquiring(request);
    }

    /// Returns the ticket of a contender that waits.
    pub fn ticket(&self) -> Option<u64> {
        self.setup.waits.then(|| self.world.contenders[self.who].ticket)
    }

    /// Extends the lock with a lease that is [`LONG`] or [`SHORT`].
    pub fn extend(&mut self, lease: RequestedLease) {
        let contender = &mut self.world.contenders[self.who];
        let left = if lease == SHORT { &mut contender.shortenings } else { &mut contender.extensions };
        *left -= 1;
        let request = self.ask(Op::Extend(lease.ttl), lease);
        let early = !self.is(Mutation::ShortensWhenConfirmed);
        let Phase::Holding(holding) = self.phase() else { return };
        if early {
            holding.validity.start_extension(request.sent, request.lease);
        }
        holding.request = Some(request);
    }

    pub fn release(&mut self) {
        *self.phase() = Phase::Idle;
        // The number of its last request: a later acquisition is not released.
        let seq = self.world.contenders[self.who].seq;
        let ticket = self.ticket();
        (0..self.setup.nodes.len()).for_each(|node| self.send(node, seq, Op::Release { undo: false, ticket }));
    }

    /// Handles an answer.
    pub fn receive(&mut self, reply: Reply) -> Result<(), Broken> {
        if self.vote(reply.node, reply.seq, reply.vote, reply.fence)? {
            return Ok(());
        }
        let is_held = match *self.phase() {
            Phase::Crashed => return Ok(()),
            Phase::Holding(holding) => holding.seq == reply.seq,
            Phase::Idle | Phase::Acquiring(_) | Phase::Waiting(_) => false,
        };
        let Op::Acquire { waiter } = reply.op else { return Ok(()) };
        if reply.vote == Vote::Yes && !is_held {
            self.trail.saw(Event::LateGrant);
        }
        // A ticket that was queued late is removed as well.
        if (reply.vote == Vote::Yes || waiter.is_some()) && !is_held {
            let ticket = waiter.map(|waiter| waiter.ticket);
            // The contender has used this lock, so it is a release and not an undo.
            if self.world.contenders[self.who].held == reply.seq {
                self.send(reply.node, reply.seq, Op::Release { undo: false, ticket });
            } else {
                self.undo(reply.node, reply.seq, ticket);
            }
        }
        Ok(())
    }

    /// Handles a request that timed out.
    pub fn give_up(&mut self, node: usize, seq: u64) -> Result<(), Broken> {
        self.vote(node, seq, Vote::Unknown, Fence::NONE).map(|_| ())
    }

    /// Handles a request of an attempt that was not sent.
    pub fn unsent(&mut self, node: usize, seq: u64) -> Result<(), Broken> {
        if let Phase::Acquiring(request) = self.phase() {
            request.unsent |= 1 << node;
        }
        self.give_up(node, seq)
    }

    /// Uses the `seq` of the attempt: newer requests are not undone.
    pub(super) fn undo(&mut self, node: usize, seq: u64, ticket: Option<u64>) {
        let seq = if self.is(Mutation::UndoesWithFreshSeq) { self.next_seq() } else { seq };
        self.send(node, seq, Op::Release { undo: true, ticket });
    }

    /// Returns whether the request was still open.
    fn vote(&mut self, node: usize, seq: u64, vote: Vote, fence: Fence) -> Result<bool, Broken> {
        let request = match self.phase() {
            Phase::Acquiring(request) => request,
            Phase::Holding(Holding { request: Some(request), .. }) => request,
            Phase::Idle | Phase::Waiting(_) | Phase::Holding(_) | Phase::Crashed => return Ok(false),
        };
        if request.seq != seq || request.open & 1 << node == 0 {
            return Ok(false);
        }
        request.open &= !(1 << node);
        request.votes.count(vote);
        match vote {
            Vote::Yes => {
                request.granted |= 1 << node;
                request.fence = request.fence.max(fence);
            }
            Vote::No => request.refused |= 1 << node,
            Vote::Unknown => {}
        }
        let mut request = *request;
        let Some(result) = request.votes.result() else { return Ok(true) };
        let needs_more_answers = match request.op {
            // An extension waits until it is known whether it was refused.
            Op::Extend(_) => result == QuorumResult::Mixed,
            Op::Acquire { waiter: Some(_) } => result != QuorumResult::Reached && self.setup.patient,
            Op::Acquire { waiter: None } | Op::Raise(_) | Op::Release { .. } => false,
        };
        if request.open != 0 && needs_more_answers {
            return Ok(true);
        }
        if self.is(Mutation::CountsFromDecision) {
            request.sent = self.world.now();
        }
        match *self.phase() {
            Phase::Holding(holding) => {
                let holding = self.decided(Holding { request: None, ..holding }, request, result)?;
                *self.phase() = Phase::Holding(holding);
            }
            _ => self.acquired(request, result)?,
        }
        Ok(true)
    }

    fn acquired(&mut self, mut request: PendingRequest, result: QuorumResult) -> Result<(), Broken> {
        let now = self.world.now();
        // The contender stays queued on nodes that it did not ask. A grant to an earlier attempt must be released.
        request.refused |= request.unsent & request.earlier.placed;
        let outdated = request.unsent & request.earlier.granted;
        if outdated != 0 {
            self.trail.saw(Event::Unsent);
        }
        if self.is(Mutation::CountsEarlierGrants) && outdated != 0 {
            request.granted |= outdated;
            request.fence = request.fence.max(request.earlier.fence);
        }
        let validity = match result {
            QuorumResult::Reached => LockValidity::of_attempt(now, request.sent, request.lease),
            QuorumResult::Refused | QuorumResult::Failed | QuorumResult::Mixed => None,
        };
        let Some(validity) = validity.or_else(|| self.count_early_grants(&mut request)) else {
            self.failed(request, result);
            return Ok(());
        };
        self.begin(validity, request.seq, request.fence)
    }

    /// The contender holds the lock from now on.
    pub(super) fn begin(&mut self, validity: LockValidity, seq: u64, fence: Fence) -> Result<(), Broken> {
        Broken::unless(validity.is_valid(self.world.now()), "L4", "an expired lock became valid")?;
        // Checked before the fences, which are wrong as well in this case.
        let is_free = self.world.holders().all(|other| other == self.who);
        Broken::unless(is_free, "L1", "a contender acquires the lock while another one holds it")?;
        let checker = &mut self.world.checker;
        let last = checker.last.replace((self.who, fence));
        // Equal tokens are one holder. It may receive the same fence while its last release is in flight.
        let is_last = last.is_some_and(|(who, _)| who == self.who);
        if last.is_some() && !is_last {
            self.trail.saw(Event::ChangedHands);
        }
        let single_node = self.setup.nodes.len() == 1;
        if single_node || self.setup.raises_fence != [false; 2] {
            let is_above = fence > checker.fence || is_last && fence == checker.fence;
            Broken::unless(is_above, "L2", "the fence of a holder is not greater than an earlier one")?;
        }
        if single_node {
            checker.fence = fence;
        }
        let request = (self.setup.raises_fence[self.who] && !single_node).then(|| self.ask(Op::Raise(fence), LONG));
        *self.phase() = Phase::Holding(Holding { validity, seq, over: false, request });
        self.world.contenders[self.who].held = seq;
        Ok(())
    }

    /// Gives up an attempt: undoes it on all nodes that did not refuse. A waiting contender stays queued on the others.
    fn failed(&mut self, request: PendingRequest, result: QuorumResult) {
        if result == QuorumResult::Reached {
            self.trail.saw(Event::LateQuorum);
        } else if request.fence > Fence::NONE && request.refused != 0 {
            self.trail.saw(Event::Split);
        }
        let ticket = self.ticket();
        let nodes = 0..self.setup.nodes.len();
        let undone = nodes.filter(|node| request.refused & 1 << node == 0).fold(0, |undone, node| undone | 1 << node);
        *self.phase() = if ticket.is_some() { Phase::Waiting(Waiting::new(request, undone)) } else { Phase::Idle };
        if !self.is(Mutation::UndoesNothing) {
            self.undo_on(undone, request.seq, ticket);
        }
    }

    /// Uses the `seq` of the attempt: newer requests are not undone.
    pub(super) fn undo_on(&mut self, nodes: u8, seq: u64, ticket: Option<u64>) {
        let nodes = (0..self.setup.nodes.len()).filter(|node| nodes & 1 << node != 0);
        nodes.for_each(|node| self.undo(node, seq, ticket));
    }

    /// Handles the result of a holder's request.
    fn decided(
        &mut self,
        mut holding: Holding,
        request: PendingRequest,
        result: QuorumResult,
    ) -> Result<Holding, Broken> {
        let now = self.world.now();
        let is_valid = holding.validity.is_valid(now);
        match request.op {
            // Counts only if the lock was valid all the time. Otherwise another holder may have had it, with a smaller
            // fence.
            Op::Raise(fence)
                if result == QuorumResult::Reached && (is_valid || self.is(Mutation::RaisesFenceTooLate)) =>
            {
                self.trail.saw(Event::FenceRaised);
                let checker = &mut self.world.checker;
                let is_least = checker.last.is_none_or(|(who, latest)| who == self.who || latest > fence);
                Broken::unless(is_least, "L2", "a later holder has a smaller fence")?;
                checker.fence = fence.max(checker.fence);
            }
            Op::Extend(ttl) => {
                let result = match result {
                    QuorumResult::Failed | QuorumResult::Mixed if self.is(Mutation::FailureCounts) => {
                        QuorumResult::Reached
                    }
                    result => result,
                };
                self.trail.saw(match result {
                    QuorumResult::Reached if !is_valid => Event::LateConfirmation,
                    QuorumResult::Reached if ttl == SHORT.ttl => Event::Shortened,
                    QuorumResult::Reached => Event::Extended,
                    QuorumResult::Refused => Event::ExtensionRefused,
                    QuorumResult::Failed | QuorumResult::Mixed => Event::ExtensionFailed,
                });
                if result == QuorumResult::Reached && self.is(Mutation::Revives) {
                    holding.validity =
                        LockValidity::of_attempt(now, request.sent, request.lease).unwrap_or(holding.validity);
                }
                holding.validity.finish_extension(now, request.sent, request.lease, result);
            }
            Op::Raise(_) | Op::Acquire { .. } | Op::Release { .. } => {}
        }
        Ok(holding)
    }

    /// Notices the end of the validity, which is final.
    pub fn notice_end(&mut self) -> Result<(), Broken> {
        let now = self.world.now();
        let Phase::Holding(holding) = self.phase() else { return Ok(()) };
        let is_valid = holding.validity.is_valid(now);
        let was_over = mem::replace(&mut holding.over, !is_valid);
        if !was_over && !is_valid {
            self.trail.saw(Event::Expired);
        }
        Broken::unless(!was_over || !is_valid, "L4", "a validity that had ended began again")
    }
}
