//! One more execution beside one that may hang, so that a retry does not wait for it too.
//!
//! A caller that leaves marks the flight, here and in the store. A caller that arrives after that, once the flight has taken
//! [`HEDGE_AFTER`], wants a *hedge*. The driver waits until there is room for one, and the store grants one per flight. A hedge on another
//! replica shares the lease and the fence of the leader, so the first result is stored and ends the flight for both.

use core::time::Duration;

use super::{
    super::lease::{Fence, HEDGE_AFTER},
    Attempt, CallerAnswer, CallerId, Flight, Instant, Output, Uncoordinated,
    phase::{Hedge, Leading, Lease, Others, Phase},
};

/// A retry can be this much faster than the news that its client has given up.
const OVERTAKES: Duration = Duration::from_millis(100);

impl Flight {
    /// Returns whether a hedge waits for [`Input::RoomForHedge`](super::Input::RoomForHedge).
    pub fn wants_hedge(&self) -> bool {
        let is_wanted = match self.hedge() {
            None | Some(Hedge::GivenUp) => self.waiting_retry().is_some() && self.hedgeable().is_some(),
            Some(hedge) => hedge == Hedge::Wanted,
        };
        is_wanted && self.has_caller_for_hedge()
    }

    /// Returns the [retry](super::Input::Retry) whose work would be the hedge.
    pub fn waiting_retry(&self) -> Option<CallerId> {
        self.retry.filter(|retry| self.callers.contains_key(retry) && !self.is_running(*retry))
    }

    /// Returns whether a hedge waits for the answer of the store.
    pub fn awaits_hedge(&self) -> bool {
        matches!(self.hedge(), Some(Hedge::Asked { .. }))
    }

    /// Returns whether the work of this caller is a hedge.
    pub fn is_hedge(&self, caller: CallerId) -> bool {
        let Phase::Leading(Leading { lease, hedged, .. }) = self.phase else { return false };
        lease.is_ok_and(|lease| lease.is_hedge) || hedged.is_some_and(|first| first != caller)
    }

    /// Returns whether a notice has said that the other one of two executions has stored its result.
    pub fn is_outrun(&self) -> bool {
        self.landed.is_some_and(|(landed, _)| self.led_under() == Some(Ok(landed)))
    }

    /// Returns whether a caller has given up on work that began while the store was unavailable.
    pub fn may_hang_without_store(&self) -> bool {
        let is_silent = matches!(&self.phase, Phase::Leading(leading) if leading.announced.by.is_empty());
        is_silent && self.is_cut_off() && self.hedge.is_some() && !self.left_table
    }

    /// Sends the callers of such work to a flight with a lease.
    ///
    /// A hedge would have no lease either, so it would ignore the cache, and miss the invalidations of other replicas.
    pub(super) fn return_to_store(&mut self, now: Instant) {
        if !self.may_hang_without_store() {
            return;
        }

        self.supersede();
        self.answer(self.callers_where(|id, _| !self.is_running(id)), CallerAnswer::Outdated);
        self.detach_if_unawaited(now);
    }

    /// Returns the fence of the flight that callers wait for, if it can have a hedge. Work without a lease has [`Fence::NONE`].
    fn hedgeable(&self) -> Option<Fence> {
        if !self.timing.hedges && self.waiting_retry().is_none() || self.left_table {
            return None;
        }
        match &self.phase {
            Phase::Leading(Leading { lease, runners, queued, announced, others, is_job: false, .. }) => {
                let is_silent = runners.len() == 1 && queued.is_empty() && announced.by.is_empty();
                match lease {
                    _ if !is_silent || *others == Others::Released => None,
                    Ok(lease) => Some(lease.fence),
                    Err(reason) => {
                        matches!(reason, Uncoordinated::Unavailable | Uncoordinated::Poisoned).then_some(Fence::NONE)
                    }
                }
            }
            Phase::Following { flight, .. } | Phase::Beginning { followed: Some(flight), .. } => {
                self.offer.is_none_or(|offer| offer.fence != flight.fence).then_some(flight.fence)
            }
            _ => None,
        }
    }

    fn hedge(&self) -> Option<Hedge> {
        self.hedge.filter(|(fence, _)| self.hedgeable() == Some(*fence)).map(|(_, hedge)| hedge)
    }

    fn set_hedge(&mut self, hedge: Hedge) {
        self.hedge = self.hedgeable().map(|fence| (fence, hedge));
    }

    /// A second execution is ruled out for strict callers.
    fn has_caller_for_hedge(&self) -> bool {
        self.callers.keys().any(|caller| !self.is_running(*caller)) && !self.has_strict_callers()
    }

    fn has_new_caller(&self, now: Instant, within: Duration) -> bool {
        self.callers.values().next_back().is_some_and(|last| now.since(last.joined) <= within)
    }

    /// Notes that a waiting caller leaves. Its retry may reach another replica.
    pub(super) fn give_up(&mut self, now: Instant) {
        if let (Some(fence), None) = (self.hedgeable(), self.hedge()) {
            self.set_hedge(Hedge::GivenUp);
            self.outputs.extend((fence > Fence::NONE).then_some(Output::GiveUp { fence }));
            if self.has_new_caller(now, OVERTAKES) {
                self.arrived(now);
            }
        }
    }

    /// Notes that a caller has arrived who waits for the work of this replica.
    pub(super) fn arrived(&mut self, now: Instant) {
        if self.hedge() == Some(Hedge::GivenUp)
            && matches!(&self.phase, Phase::Leading(leading) if now.since(leading.started) >= HEDGE_AFTER)
        {
            self.set_hedge(Hedge::Wanted);
        }
    }

    /// Notes a retry, unless it is about to receive the stale record.
    pub(super) fn retried(&mut self, now: Instant, caller: CallerId) {
        if self.serves_stale_until().is_none_or(|until| until <= now) {
            self.retry = Some(caller);
        }
    }

    /// Notes what the store says about the flight that this begin is about to follow. It counts for new callers, and for those whose own
    /// begin was just too early, which is one check ago.
    pub(super) fn given_up(&mut self, now: Instant, attempt: Attempt, fence: Fence) {
        let is_current = matches!(self.phase, Phase::Beginning { attempt: current, .. } if current == attempt);
        let is_open = self.hedge.is_none_or(|(known, hedge)| known != fence || hedge == Hedge::GivenUp);
        let is_new = self.asked > self.confirmed || self.has_new_caller(now, self.timing.trust / 2 + OVERTAKES);
        if is_current && is_open && is_new {
            self.hedge = Some((fence, Hedge::Wanted));
        }
    }

    pub(super) fn ask_for_hedge(&mut self, now: Instant) {
        let Some(fence) = self.hedgeable().filter(|_| self.wants_hedge()) else { return };
        let attempt = match &self.phase {
            Phase::Leading(Leading { lease: Ok(lease), .. }) => lease.attempt,
            Phase::Leading(_) => return self.run_hedge(now),
            _ => {
                self.attempts = self.attempts.wrapping_add(1);
                self.attempts
            }
        };
        self.set_hedge(Hedge::Asked { attempt, sent: now, joins: self.joins, may_inherit: false });
        self.outputs.push_back(Output::Hedge { attempt, fence });
    }

    pub(super) fn hedged(&mut self, now: Instant, attempt: Attempt, is_granted: Option<bool>) {
        let Some((fence, Hedge::Asked { attempt: asked, sent, joins, may_inherit })) = self.hedge else { return };
        if asked != attempt {
            return;
        }

        let can_start = self.awaits_hedge() && self.has_caller_for_hedge();
        if can_start && is_granted == Some(true) {
            self.confirmed = self.confirmed.max(joins);
        }
        let leads = self.led_under().is_some();
        self.hedge = Some((fence, Hedge::Spent));
        match is_granted {
            _ if !can_start => {}
            // Without the store, each replica runs its own work anyway.
            Some(true) | None if leads => self.run_hedge(now),
            Some(true) => {
                if let Phase::Beginning { attempt, sent, .. } = self.phase {
                    self.abandoned = Some((attempt, sent));
                }
                self.awaited = None;
                let lease = Lease { is_hedge: true, ..self.lease(attempt, fence, 0, sent) };
                self.lead(now, Ok(lease), Others::Wait);
                self.set_hedge(Hedge::Spent);
                if may_inherit {
                    self.renew(now);
                }
            }
            None => self.set_hedge(Hedge::GivenUp),
            Some(false) => {}
        }
        self.retry.take_if(|_| can_start);
    }

    /// Follows the other one of two executions, if it is the first to offer its result as a stream. The work here continues for its own caller.
    pub(super) fn yield_to_offer(&mut self, now: Instant, fence: Fence) {
        let Phase::Leading(Leading { lease, announced, others: Others::Wait, .. }) = &self.phase else {
            return;
        };
        let is_rival = match lease {
            Ok(lease) => lease.fence == fence,
            Err(reason) => *reason == Uncoordinated::WaitTimeout && self.followed == fence,
        };
        if !is_rival || !announced.by.is_empty() || self.has_strict_callers() {
            return;
        }

        self.withdraw_unstarted();
        self.release_runners();
        self.followed = self.followed.max(fence);
        self.outputs.push_back(Output::Release);
        self.next(now);
    }

    /// Ends the flight for a hedge on another replica too, after a body has stalled.
    ///
    /// An abort alone would pass the lease to that hedge. It has not finished during the stall, so it may hang, and cannot be hedged.
    pub(super) fn end_for_hedge(&mut self, now: Instant) {
        if let Phase::Leading(Leading { lease: Ok(lease), started, .. }) = self.phase
            && self.timing.hedges
            && now.since(started) >= HEDGE_AFTER
        {
            self.outputs.push_back(Output::KeepFollowers { attempt: lease.attempt });
        }
    }

    /// Like [`release_runners`](Self::release_runners), but for those that may receive the result of the other one of two executions.
    pub(super) fn release_unconfirmed_runners(&mut self) {
        if let Phase::Leading(Leading { runners, .. }) = &self.phase {
            self.callers
                .retain(|id, caller| !runners.contains(id) || caller.position <= self.confirmed && !caller.strict);
        }
    }

    /// Runs the work of another caller beside the one of this replica.
    fn run_hedge(&mut self, now: Instant) {
        self.set_hedge(Hedge::Spent);
        let Some(caller) = self.choose(now, 1, Fence::NONE).pop_first() else { return };
        if let Phase::Leading(leading) = &mut self.phase {
            leading.hedged = leading.runners.first().copied();
        }
        self.run_also(now, caller);
    }
}
