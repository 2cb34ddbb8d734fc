//! Reporting the end of the flight to the store.

use super::{
    super::lease::{Completed, Reason},
    Attempt, CallerAnswer, Flight, Instant, Origin, Output, Uncoordinated,
    phase::{Leading, Lease, Others, Phase, Settle, Settling, Unconfirmed},
};

impl Flight {
    /// Ends the lease. The next begin waits for the answer, or the store would answer that this replica still leads.
    pub(super) fn settle(&mut self, now: Instant, lease: Lease, with: Settle) {
        let waits = !self.callers.is_empty();
        let releases = matches!(with, Settle::Abort(Reason::Uncacheable(_)))
            && matches!(self.phase, Phase::Leading(Leading { others: Others::Released, .. }));
        self.phase = Phase::Settling(Settling {
            attempt: lease.attempt,
            with,
            // The store may have extended the lease although the answer was lost.
            until: now.after(self.timing.lease),
            retry_at: None,
            tries: 0,
            landing: Vec::new(),
            unconfirmed: None,
            patience: waits.then(|| now.after(self.timing.budget)),
            releases,
        });
        self.send_settle();
    }

    pub(super) fn send_settle(&mut self) {
        let Phase::Settling(Settling { attempt, with, tries, .. }) = &mut self.phase else { return };
        *tries += 1;
        let attempt = *attempt;
        self.outputs.push_back(match *with {
            Settle::Complete { fence, for_waiters } => Output::Complete { attempt, fence, for_waiters },
            Settle::Abort(reason) => Output::Abort { attempt, reason },
        });
    }

    pub(super) fn completed(&mut self, now: Instant, attempt: Attempt, completed: Option<Completed>) {
        let Phase::Settling(settling) = &mut self.phase else { return };
        let Settle::Complete { fence, .. } = settling.with else { return };
        if settling.attempt != attempt {
            return;
        }
        let Some(completed) = completed else {
            self.serve_unconfirmed();
            return self.settle_again(now);
        };

        let landing = core::mem::take(&mut settling.landing);
        match completed {
            Completed::Stored => {
                self.serve_unconfirmed();
                self.answer(landing, CallerAnswer::Value(Origin::Landed));
            }
            Completed::Superseded => {
                if let Some(Unconfirmed { mut callers, .. }) = settling.unconfirmed.take() {
                    callers.extend(self.callers.keys());
                    self.leave_table();
                    self.answer(callers, CallerAnswer::Outdated);
                }
                self.answer(landing, CallerAnswer::Refused(Uncoordinated::Superseded));
                self.outputs.push_back(Output::HandOver { attempt, fence });
            }
        }
        self.next(now);
    }

    pub(super) fn unstorable(&mut self, now: Instant, attempt: Attempt) {
        let Phase::Settling(settling) = &mut self.phase else { return };
        if settling.attempt != attempt {
            return;
        }

        let landing = core::mem::take(&mut settling.landing);
        self.serve_unconfirmed();
        self.answer(landing, CallerAnswer::Refused(Uncoordinated::Superseded));
        self.next(now);
    }

    /// Gives the result to the callers that waited for its completion: it has confirmed them, or the store does not answer.
    pub(super) fn serve_unconfirmed(&mut self) {
        if let Phase::Settling(settling) = &mut self.phase
            && let Some(Unconfirmed { callers, runner, .. }) = settling.unconfirmed.take()
        {
            self.answer(callers, CallerAnswer::Value(Origin::Computed(runner)));
        }
    }

    pub(super) fn aborted(&mut self, now: Instant, attempt: Attempt, done: bool) {
        let Phase::Settling(settling) = &self.phase else { return };
        if settling.attempt != attempt || !matches!(settling.with, Settle::Abort(_)) {
            return;
        }
        if done { self.next(now) } else { self.settle_again(now) }
    }

    /// Retries with growing delays, as long as the request can succeed.
    fn settle_again(&mut self, now: Instant) {
        let Phase::Settling(settling) = &mut self.phase else { return };
        // The budget may be longer than the lease.
        let delay =
            self.timing.budget.min(self.timing.first_lease) / 4 * 2_u32.saturating_pow(settling.tries.min(8) - 1);
        let retry_at = now.after(delay);
        if retry_at < settling.until {
            settling.retry_at = Some(retry_at);
        } else {
            let landing = core::mem::take(&mut settling.landing);
            self.answer(landing, CallerAnswer::Refused(Uncoordinated::Unavailable));
            self.next(now);
        }
    }
}
