//! Work that has been chosen, and waits for a [permit](crate::protocol::permits).
//!
//! The flight keeps its lease meanwhile, so other replicas follow as usual. The caller may still leave, and the next one takes its place.

use super::{
    CallerAnswer, CallerId, Flight, Instant, Output, Uncoordinated,
    phase::{Leading, Others, Phase},
};

impl Flight {
    /// Returns the caller whose work starts with the next permit.
    pub fn next_queued(&self) -> Option<CallerId> {
        if let Phase::Leading(leading) = &self.phase { leading.queued.first().copied() } else { None }
    }

    /// Returns the time until which callers receive a stored record instead of waiting for the work.
    pub fn serves_stale_until(&self) -> Option<Instant> {
        if let Phase::Leading(Leading { others: Others::Stale(until), .. }) = self.phase { Some(until) } else { None }
    }

    /// Returns whether there is work, and none of it has started.
    pub fn is_all_queued(&self) -> bool {
        matches!(&self.phase, Phase::Leading(leading) if !leading.queued.is_empty() && leading.queued == leading.runners)
    }

    /// Returns when to ask the store again, if the work is queued without a lease. A queue can outlast an outage by far.
    pub(super) fn begins_again_at(&self) -> Option<Instant> {
        let Phase::Leading(Leading { lease: Err(Uncoordinated::Unavailable), started, .. }) = self.phase else {
            return None;
        };
        self.is_all_queued().then(|| started.after(self.timing.trust))
    }

    pub(super) fn queued(&mut self, caller: CallerId) {
        if let Phase::Leading(leading) = &mut self.phase
            && leading.runners.contains(&caller)
        {
            leading.queued.insert(caller);
        }
    }

    pub(super) fn permitted(&mut self, now: Instant) {
        let is_first = self.is_all_queued();
        let Phase::Leading(leading) = &mut self.phase else { return };
        // The renewals have failed, so another replica may be running the job.
        if let Some(lease) = leading.lease.ok().filter(|lease| is_first && leading.is_job && lease.until <= now) {
            self.outputs.push_back(Output::GiveBack { attempt: lease.attempt });
            return self.lead_uncoordinated(now, Uncoordinated::Unavailable);
        }

        let Some(caller) = leading.queued.pop_first() else { return };
        leading.overdue_at = now.after(self.timing.max_work);
        if is_first {
            leading.started = now;
            leading.detached_until = leading.detached_until.map(|_| now.after(self.timing.detached));
            // Everybody who has arrived by now may receive the result of work without a lease.
            leading.before_start = if leading.lease.is_ok() { 0 } else { self.joins };
        }
        self.outputs.push_back(Output::Work { caller });
    }

    pub(super) fn recalled(&mut self) {
        if self.is_all_queued() && self.led_under() == Some(Err(Uncoordinated::Unavailable)) {
            self.answer_all(CallerAnswer::Stale);
            self.become_idle();
        }
    }

    /// Sends all callers to another flight, whose result can be stored. Nothing is lost, because no work has started.
    pub(super) fn start_over(&mut self) {
        if let Phase::Leading(Leading { lease: Ok(lease), .. }) = self.phase {
            self.outputs.push_back(Output::GiveBack { attempt: lease.attempt });
        }
        self.leave_table();
        self.answer_all(CallerAnswer::Outdated);
        self.become_idle();
    }
}
