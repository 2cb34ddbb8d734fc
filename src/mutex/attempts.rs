//! Decides when a waiting caller makes its next attempt, and when it gives up.

use std::{sync::Arc, time::Duration};

use super::{
    config::Config,
    error::{LockError, Taken},
    local_queue::{FailedAttempt, Moment},
};
use crate::backend::Backoff;

/// The number of consecutive attempts that may fail because of nodes, unless `max_attempts` is set.
const MAX_FAILURES: u32 = 8;

/// The maximum random delay after the end of a lease, so that waiting contenders do not retry at the same time.
const EXPIRY_JITTER: Duration = Duration::from_millis(50);

/// The longest time between two requests of a waiter. No message tells it if a long lease is shortened or deleted, or its queue is evicted.
const MAX_SLEEP: Duration = Duration::from_secs(10);

/// Replaces [`MAX_SLEEP`] after a failed look, which may have cost the waiter its place in the queue, and so its wake-up. It doubles
/// with each further failure.
const SLEEP_AFTER_FAILED_LOOK: Duration = Duration::from_secs(1);

/// The shortest time that an inherited attempt stands for, so that a retry policy without delays inherits a finite number.
const MIN_ATTEMPT: Duration = Duration::from_millis(1);

/// The attempts of one caller.
///
/// While it waits for a long lease, it also makes *looks*: the same request, which counts towards no limit.
pub(super) struct Attempts {
    config: Arc<Config>,
    count: u32,
    /// The number of consecutive attempts that have failed because of nodes.
    failures: u32,
    /// The time of the next attempt, unless a message calls for an earlier one.
    due: Option<Moment>,
    /// The time of the next look, if that comes first.
    look: Option<Moment>,
    failed_looks: Backoff,
}

impl Attempts {
    pub(super) fn new(config: Arc<Config>) -> Self {
        Self {
            config,
            count: 0,
            failures: 0,
            due: None,
            look: None,
            failed_looks: Backoff::new(SLEEP_AFTER_FAILED_LOOK, MAX_SLEEP),
        }
    }

    pub(super) fn due(&self) -> Option<Moment> {
        self.due
    }

    /// Returns whether a request that is `sent` then is a look.
    pub(super) fn is_look(&self, sent: Moment) -> bool {
        self.look.is_some_and(|look| sent >= look)
    }

    /// Counts an attempt that has ended with `error`. Returns that error with the delay before the next one, or gives up.
    pub(super) fn count(&mut self, error: LockError) -> Result<(LockError, Duration), LockError> {
        self.count += 1;
        self.failures = if matches!(error, LockError::Quorum(_)) { self.failures + 1 } else { 0 };
        if self.is_final(&error) {
            return Err(error);
        }

        let delay = lease_delay(&error).or_else(|| self.config.retry.after(self.failures.max(1)));
        Ok((error, delay.ok_or(LockError::Cancelled)?))
    }

    /// Counts a request that was `sent` and has ended `now`, unless it is a look. Returns its error with the time of the next one.
    pub(super) fn after(
        &mut self,
        error: LockError,
        sent: Moment,
        now: Moment,
    ) -> Result<(LockError, Moment), LockError> {
        let (error, due) = match self.due {
            // A renewal does not postpone the attempt, or `max_attempts` would never be reached.
            Some(due) if self.is_look(sent) => {
                let due = lease_delay(&error).map_or(due, |delay| due.min(now.after(delay)));
                (error, due)
            }
            _ => self.count(error).map(|(error, delay)| (error, now.after(delay)))?,
        };

        let sleep = if matches!(error, LockError::Quorum(_)) {
            self.failed_looks.pause()
        } else {
            self.failed_looks = Backoff::new(SLEEP_AFTER_FAILED_LOOK, MAX_SLEEP);
            MAX_SLEEP
        };
        let waits_for_lease = self.failures == 0 && due.since(now) > sleep + EXPIRY_JITTER;
        self.due = Some(due);
        self.look = waits_for_lease.then(|| now.after(sleep));
        Ok((error, self.look.unwrap_or(due)))
    }

    /// Counts the attempts that this caller would have made by the time of another caller's failed attempt.
    ///
    /// It keeps its own schedule, so a caller that retries every minute does not give up because the one in front retries quickly.
    pub(super) fn inherit(&mut self, failed: &FailedAttempt) -> Result<(), LockError> {
        let mut due = self.due.unwrap_or(failed.sent);
        while due <= failed.sent {
            let (_, delay) = self.count(failed.error())?;
            due = due.after(delay.saturating_add(failed.took).max(MIN_ATTEMPT));
        }
        self.due = Some(due);
        Ok(())
    }

    /// Forgets the inherited failures, because the nodes have answered another caller.
    pub(super) fn nodes_answered(&mut self) {
        *self = Self::new(Arc::clone(&self.config));
    }

    fn is_final(&self, error: &LockError) -> bool {
        let Config { max_attempts, fail_fast, .. } = *self.config;
        if max_attempts.is_some_and(|max| self.count >= max) {
            return true;
        }
        let LockError::Quorum(error) = error else { return false };
        fail_fast || error.is_misconfigured() || max_attempts.is_none() && self.failures >= MAX_FAILURES
    }
}

/// Returns the time until just after the end of the lease, if another holder is the cause of the error.
fn lease_delay(error: &LockError) -> Option<Duration> {
    let LockError::Taken(Taken { expires_in: Some(left), .. }) = error else { return None };
    Some(*left + jitter(EXPIRY_JITTER.min(*left)))
}

#[expect(clippy::disallowed_methods, reason = "contenders must retry at different times")]
pub(super) fn jitter(max: Duration) -> Duration {
    max.mul_f64(rand::random_range(0.0..=1.0))
}
