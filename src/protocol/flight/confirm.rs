//! Which callers may receive a result, and what happens to the others when it is superseded.
//!
//! A notice about an invalidation can arrive after the writer has its acknowledgement, so its absence proves nothing. A caller is
//! *confirmed* for a record or a flight once a command that was sent after the caller joined has found it current. From then on, it may
//! receive this result or any later one, whatever happens to the key.

use super::{
    super::lease::Reason,
    Attempt, CallerAnswer, CallerId, Flight, Instant, Joins, Output, Uncoordinated,
    phase::{Caller, Confirmation, Leading, Lease, Others, Phase, Renewal, SupersededWork},
};

impl Flight {
    /// Returns the waiting callers with this property.
    pub(super) fn callers_where(&self, has: impl Fn(CallerId, &Caller) -> bool) -> Vec<CallerId> {
        self.callers.iter().filter(|(id, caller)| has(**id, caller)).map(|(id, _)| *id).collect()
    }

    /// Returns the position of the last caller that may receive the result of the flight that is led or followed.
    pub(super) fn entitled(&self) -> Joins {
        match &self.phase {
            Phase::Leading(Leading { confirmation: Confirmation::Waived, .. }) => self.joins,
            Phase::Leading(leading) => self.confirmed.max(leading.before_start),
            _ => self.confirmed,
        }
    }

    /// Gives the stale record or the open announcement to the callers that are confirmed, and asks the store about the others.
    pub(super) fn serve_early(&mut self, now: Instant) {
        let entitled = self.entitled();
        let Phase::Leading(leading) = &mut self.phase else { return };
        if leading.confirmation == Confirmation::Urgent {
            leading.confirmation = Confirmation::Deferred;
        }
        let is_stale = matches!(leading.others, Others::Stale(until) if until > now);
        if !is_stale && leading.announced.open.is_none() {
            return;
        }

        // Strict callers do not take an announcement, but wait until the result is stored. Runners have their own work, and take no
        // stale record either: another thread may have seen the window end, and chosen one, after `now` was read.
        let runners = leading.runners.clone();
        let takes = |id: &CallerId, caller: &Caller| (is_stale || !caller.strict) && !runners.contains(id);
        let served = self.callers.iter().filter(|(id, caller)| takes(id, caller) && caller.position <= entitled);
        let served: Vec<_> = served.map(|(id, _)| *id).collect();
        if !is_stale {
            leading.announced.audience.extend(&served);
        }
        self.answer(served, if is_stale { CallerAnswer::Stale } else { CallerAnswer::Announced });

        if self.callers.iter().any(|(id, caller)| takes(id, caller)) {
            self.confirm(now);
        }
    }

    /// Renews the lease now, because callers wait for nothing else. A renewal that is on its way is followed by another one.
    pub(super) fn confirm(&mut self, now: Instant) {
        let Phase::Leading(Leading { lease: Ok(lease), confirmation, .. }) = &mut self.phase else { return };
        *confirmation = Confirmation::Urgent;
        if !matches!(lease.renewal, Renewal::Sent(_)) {
            self.renew(now);
        }
    }

    /// Renews the lease of running work by this time if a caller is unconfirmed. Until then, an invalidation would make it wait twice.
    pub(super) fn confirm_by(&mut self, deadline: Instant) {
        if self.joins > self.confirmed
            && !self.is_all_queued()
            && let Phase::Leading(Leading { lease: Ok(Lease { renewal: Renewal::Due(due), .. }), .. }) = &mut self.phase
        {
            *due = deadline.min(*due);
        }
    }

    /// The same after a pause, so that a hot key costs only a few renewals per second.
    pub(super) fn confirm_soon(&mut self, now: Instant) {
        self.confirm_by(now.after(self.timing.first_lease / 3));
    }

    /// Stops asking a store that does not answer.
    pub(super) fn waive_confirmation(&mut self, now: Instant) {
        if let Phase::Leading(leading) = &mut self.phase {
            leading.confirmation = Confirmation::Waived;
            self.serve_early(now);
        }
    }

    /// Lets the running work end for its confirmed callers, here and on other replicas. Its result is not stored, and all other callers
    /// start another flight.
    pub(super) fn supersede(&mut self) {
        if self.is_all_queued() {
            return self.start_over();
        }

        let joins = self.joins;
        let confirmed = self.confirmed;
        let Phase::Leading(leading) = &mut self.phase else { return };
        let lease = core::mem::replace(&mut leading.lease, Err(Uncoordinated::Superseded));
        if lease.is_err() && leading.confirmation == Confirmation::Waived {
            leading.before_start = joins;
        }
        leading.confirmation = Confirmation::Deferred;
        leading.others = Others::Wait;
        let entitled = confirmed.max(leading.before_start);

        if let Ok(Lease { attempt, fence, .. }) = lease {
            self.handover = Some(SupersededWork { attempt, fence, due: None });
            self.outputs.push_back(Output::KeepFollowers { attempt });
        }
        self.leave_table();
        // A strict caller is refused when the work ends. In another flight, its work would run beside this one.
        let late =
            self.callers_where(|id, caller| caller.position > entitled && !caller.strict && !self.is_running(id));
        self.answer(late, CallerAnswer::Outdated);
    }

    /// Sends callers to another flight who would wait for a body in vain, because nothing can confirm them for work without a lease.
    pub(super) fn release_late(&mut self) {
        let Phase::Leading(Leading {
            lease: Err(Uncoordinated::Poisoned | Uncoordinated::WaitTimeout | Uncoordinated::Unavailable),
            announced,
            ..
        }) = &self.phase
        else {
            return;
        };
        if announced.by.is_empty() {
            return;
        }

        let entitled = self.entitled();
        let late = self.callers_where(|id, caller| caller.position > entitled && !self.is_running(id));
        if !late.is_empty() {
            self.leave_table();
            self.answer(late, CallerAnswer::Outdated);
        }
    }

    /// Keeps waiting for a superseded flight of another replica, if callers are confirmed for it. Otherwise frequent writes would send
    /// them from one flight to the next for ever.
    pub(super) fn follow_superseded(&mut self, now: Instant) {
        if self.superseded == self.followed {
            return;
        }

        // Strict callers need a result that is stored.
        let others = self.callers_where(|_, caller| caller.position > self.confirmed || caller.strict);
        if others.len() < self.callers.len() {
            self.superseded = self.followed;
            self.leave_table();
            self.answer(others, CallerAnswer::Outdated);
        }
        self.begin(now);
    }

    pub(super) fn awaited(&mut self, now: Instant, attempt: Attempt, is_awaited: Option<bool>) {
        let Some(handover) = self.handover.as_mut().filter(|handover| handover.attempt == attempt) else { return };
        match is_awaited {
            Some(false) => self.handover = None,
            Some(true) => handover.due = Some(now.after(self.timing.first_lease / 3)),
            None => handover.due = Some(now.after(self.timing.first_lease / 6)),
        }
    }

    /// Tells the replicas that wait for superseded work that it has ended with an error that cannot be shared.
    pub(super) fn hand_over_error(&mut self) {
        let Some(SupersededWork { attempt, .. }) = self.handover.take() else { return };
        self.outputs.retain(|output| *output != Output::KeepFollowers { attempt });
        self.outputs.push_back(Output::Abort { attempt, reason: Reason::ERROR });
    }

    /// Tells the replicas that wait for superseded work that it has ended, with its result or without.
    pub(super) fn end_handover(&mut self, has_result: bool) {
        let Some(SupersededWork { attempt, fence, .. }) = self.handover.take() else { return };
        self.outputs.retain(|output| *output != Output::KeepFollowers { attempt });
        self.outputs.push_back(if has_result {
            Output::HandOver { attempt, fence }
        } else {
            Output::GiveBack { attempt }
        });
    }
}
