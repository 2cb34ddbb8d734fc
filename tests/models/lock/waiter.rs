//! A waiting contender, which acts like the real `Acquisition` between its attempts.

use core::mem;

use super::{
    contender::Driver,
    event::Event,
    mutation::Mutation,
    world::{EarlierAttempt, Fault, Message, PendingRequest, Phase, Waiting},
};
use crate::{
    explore::Broken,
    protocol::{
        lock::Grant,
        quorum::{GrantWait, LockValidity},
        time::Instant,
    },
};

impl Driver<'_> {
    /// Returns the result of the last attempt if the next one may not be sent.
    pub(super) fn earlier(&mut self) -> EarlierAttempt {
        let Phase::Waiting(Waiting { undone, granted, fence, .. }) = *self.phase() else {
            return EarlierAttempt::default();
        };
        let may = self.world.budget(self.setup, Fault::Unsent) > 0;
        if may { EarlierAttempt { placed: !(undone | granted), granted, fence } } else { EarlierAttempt::default() }
    }

    /// Handles a message. A contender that cannot use it may try again, as at any other time.
    pub fn receive_grant(&mut self, message: Message) -> Result<(), Broken> {
        let now = self.world.now();
        let Message { node, grant, .. } = message;
        let Phase::Waiting(mut waiting) = *self.phase() else { return Ok(()) };
        if !self.is_current(grant, waiting.seq) {
            return Ok(());
        }
        if waiting.undone & 1 << node != 0 && !self.is(Mutation::AcceptsUndoneGrants) {
            self.trail.saw(Event::UndoneGrant);
            return Ok(());
        }
        waiting.granted |= 1 << node;
        waiting.fence = waiting.fence.max(grant.fence);
        *self.phase() = Phase::Waiting(waiting);
        if !self.is_quorum(waiting.granted) {
            return Ok(());
        }
        let Waiting { seq, sent, lease, fence, .. } = waiting;
        let validity = if self.is(Mutation::CountsFromMessage) {
            LockValidity::of_grants(now, now, lease)
        } else if self.is(Mutation::HoldsWhatIsOver) {
            LockValidity::of_attempt(sent, sent, lease)
        } else {
            LockValidity::of_grants(now, sent, lease)
        };
        let Some(validity) = validity else {
            self.trail.saw(Event::TooOldGrant);
            return Ok(());
        };
        self.trail.saw(Event::HeldByGrants);
        self.begin(validity, seq, fence)
    }

    /// Counts the messages that arrived during an attempt together with its answers, before anything is undone.
    pub(super) fn count_early_grants(&mut self, request: &mut PendingRequest) -> Option<LockValidity> {
        if !self.setup.messages_arrive {
            return None;
        }
        let who = self.who;
        let (come, others): (Vec<_>, Vec<_>) =
            mem::take(&mut self.world.messages.0).into_iter().partition(|message| message.to == who);
        self.world.messages.0 = others;
        for Message { node, grant, .. } in come {
            if self.is_current(grant, request.seq) {
                request.granted |= 1 << node;
                request.refused &= !(1 << node);
                request.fence = request.fence.max(grant.fence);
            }
        }
        if !self.is_quorum(request.granted) {
            return None;
        }
        let validity = LockValidity::of_attempt(self.world.now(), request.sent, request.lease)?;
        self.trail.saw(Event::HeldByEarlyGrants);
        Some(validity)
    }

    /// Returns whether a message belongs to the last attempt.
    fn is_current(&mut self, grant: Grant, seq: u64) -> bool {
        let is_of_last = grant.seq == seq || self.is(Mutation::AcceptsOlderGrants);
        let is_current = Some(grant.ticket) == self.ticket() && is_of_last;
        if !is_current {
            self.trail.saw(Event::OlderGrant);
        }
        is_current
    }

    /// Gives up, during an attempt or while waiting.
    pub fn leave(&mut self) {
        // An undo in progress also leaves the queue.
        let (seq, undone) = match *self.phase() {
            Phase::Waiting(waiting) => (waiting.seq, waiting.undone),
            Phase::Acquiring(request) => (request.seq, 0),
            Phase::Idle | Phase::Holding(_) | Phase::Crashed => return,
        };
        let ticket = self.ticket();
        *self.phase() = Phase::Idle;
        if !self.is(Mutation::LeavesSilently) {
            self.undo_on(!undone, seq, ticket);
        }
    }

    /// Counts like the real contender.
    fn is_quorum(&self, granted: u8) -> bool {
        let mut wait = GrantWait::new(self.setup.nodes.len(), Instant::ZERO);
        let nodes = (0..self.setup.nodes.len()).filter(|node| granted & 1 << node != 0);
        nodes.fold(false, |_, node| wait.add_grant(Instant::ZERO, node))
    }
}
