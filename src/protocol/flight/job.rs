//! Jobs: work that must neither run twice nor stop halfway because its callers have left.
//!
//! Such a job keeps its lease, and no other work of its flight starts. It may hang, so it is cancelled after
//! [`Timing::detached`](super::Timing::detached). Callers that arrive after its own caller has left do not extend that time. Otherwise
//! a scheduler that times out and retries would keep a hung job alive for ever.

use core::time::Duration;

use super::{
    Flight, Instant,
    phase::{JobCallers, Leading, Phase},
};

/// The time without its callers after which a job is reported.
const SUSPICIOUS: Duration = Duration::from_secs(60);

impl Flight {
    /// Returns whether a job has started. The work of other strict callers, such as a warm-up, is only protected while they wait.
    pub fn runs_job(&self) -> bool {
        self.timing.is_job
            && matches!(&self.phase, Phase::Leading(leading) if leading.is_job && leading.queued.is_empty())
    }

    /// Returns whether a job still runs long after its callers have given up on it.
    pub fn may_job_hang(&self, now: Instant) -> bool {
        !self.is_refreshing() && self.job_abandoned_at().is_some_and(|left| now.since(left) >= SUSPICIOUS)
    }

    /// Returns when an abandoned job is cancelled.
    pub(super) fn job_deadline(&self) -> Option<Instant> {
        self.job_abandoned_at().map(|left| left.after(self.timing.detached))
    }

    fn job_abandoned_at(&self) -> Option<Instant> {
        if let Phase::Leading(Leading { job_callers: JobCallers::Left(at), .. }) = self.phase { Some(at) } else { None }
    }

    /// Starts the time limit of a job if its callers have left, or have received the stale record that it refreshes.
    pub(super) fn limit_abandoned_job(&mut self, now: Instant) {
        let is_refreshing = self.is_refreshing();
        let (true, Phase::Leading(leading)) = (self.runs_job(), &mut self.phase) else { return };
        let last = match leading.job_callers {
            JobCallers::Own if !leading.runners.iter().any(|runner| self.callers.contains_key(runner)) => self.joins,
            JobCallers::UpTo(last) => last,
            JobCallers::Own | JobCallers::Left(_) => return,
        };

        if !is_refreshing && self.callers.values().any(|caller| caller.strict && caller.position <= last) {
            leading.job_callers = JobCallers::UpTo(last);
        } else {
            leading.job_callers = JobCallers::Left(now);
            // A job is never overdue, so this timer only wakes the driver for its warning.
            leading.overdue_at = now.after(SUSPICIOUS);
        }
    }
}
