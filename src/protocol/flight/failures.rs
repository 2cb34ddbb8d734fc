//! Rounds that end without a shared result: whose work runs next, who receives a failure, and who waits no longer.
//!
//! A *round* is one execution, or several concurrent ones, on any replica. Two rules meet here. A failure may be due to the request of
//! one client, so it is shared only after four in a row: one, one, and then two concurrently. And no caller may wait in a queue, so
//! its third round is its last: it then has a success, a failure that may be shared, or has run its own work.
//!
//! The first retry runs alone, because a single bad request is the usual cause, and every further execution is load
//! that a hostile client could provoke.

use std::collections::BTreeSet;

use super::{
    super::lease::{Begun, FAILURES, Fence, Reason},
    CallerAnswer, CallerId, Flight, Instant, Origin, Uncoordinated,
    phase::{BRIEF, Caller, Leading, Others, Phase},
};

/// The number of rounds after which the next one is a caller's last. Also the number of failures in a row after which the next
/// round shares its failure.
const RETRIED: u8 = 2;

/// The greatest number of callers whose work runs concurrently.
const MAX_RUNNERS: u32 = 3;

/// If no more callers wait, several of them check work that keeps failing. A single one could be due to an attacker.
const FEW_CALLERS: usize = 8;

impl Flight {
    /// Counts a round that began at `started` for all callers that still wait.
    pub(super) fn count_round(&mut self, now: Instant, started: Instant) {
        self.failures.was_brief = now.since(started) < BRIEF;
        self.callers.values_mut().for_each(|caller| caller.outlasted = (caller.outlasted + 1).min(RETRIED + 1));
    }

    /// Counts the flight of another replica, if the callers have waited for one. It does not matter what has ended it.
    pub(super) fn count_followed_round(&mut self, now: Instant) {
        if let Some((_, since)) = self.awaited.take() {
            self.failures.has_succeeded = false;
            self.count_round(now, since);
        }
    }

    /// Lets a flight that seemed to be queued count as a round after all, if the store has counted another failure since.
    pub(super) fn compare_failures(&mut self, begun: &Begun, reported: Option<u32>) {
        let in_store = match begun {
            Begun::Lead { failures, .. } => *failures,
            Begun::Poisoned => FAILURES,
            _ => reported.unwrap_or(0),
        };
        let failed = self.failures.uncounted.take().filter(|_| in_store > self.failures.before_followed);
        self.awaited = self.awaited.or(failed);
        self.failures.before_followed = reported.unwrap_or(0);
    }

    /// Returns the callers for whom the next round is the last one. Strict callers rule out a second execution, and may wait for ever.
    pub(super) fn callers_in_last_round(&self) -> Vec<CallerId> {
        if self.has_strict_callers() {
            return Vec::new();
        }
        let has_spare_round = self.failures.was_brief && self.failures.in_a_row < FAILURES;
        self.callers_where(|_, caller| caller.outlasted >= RETRIED + u8::from(has_spare_round))
    }

    /// Lets the callers in their last round run their own work, if another failure would leave them without an answer.
    pub(super) fn release_last_round(&mut self, runners: &BTreeSet<CallerId>) {
        let Some(reason) = self.failures.unshareable else { return };
        let mut callers = self.callers_in_last_round();
        callers.retain(|caller| !runners.contains(caller));
        self.answer(callers, CallerAnswer::Uncoordinated(reason));
    }

    /// Returns the number of a caller's rounds that are no reason for concurrent work: a brief one before the second failure,
    /// which has earned the caller a spare round.
    fn harmless_rounds(&self, failures: u32) -> u8 {
        (self.failures.was_brief && failures < RETRIED.into() && self.failures.unshareable.is_none()).into()
    }

    /// Returns how many callers run their work in the next round. `in_store` is the number of failures in a row in the fleet, if it
    /// is known.
    pub(super) fn runner_count(&self, in_store: Option<u32>) -> usize {
        let failures = in_store.unwrap_or(0).max(self.failures.in_a_row);
        // The earlier rounds have ended with their clients or with a write, so there is no failure to check.
        let is_healthy = in_store.is_some() && failures == 0 && self.failures.unshareable.is_none();
        if is_healthy || self.failures.has_succeeded {
            return 1;
        }

        let is_confirmed = failures >= FAILURES
            && (self.followed > Fence::NONE || self.failures.were_shared)
            && self.callers.len() > FEW_CALLERS;
        // A second execution could succeed as well, which strict callers rule out.
        if is_confirmed || self.timing.shares_failures || self.has_strict_callers() {
            return 1;
        }

        let outlasted = self.callers.values().map(|caller| caller.outlasted).max().unwrap_or(0);
        let rounds = outlasted.saturating_sub(self.harmless_rounds(failures)).min(RETRIED);
        failures.max(rounds.into()).clamp(1, MAX_RUNNERS) as usize
    }

    /// Chooses the callers whose work runs.
    ///
    /// After a failure the choice is random, because the failure may be due to the requests of one client. A client that
    /// tries again joins after the failure, and has outlasted fewer than others. Such callers are chosen last.
    pub(super) fn choose(&mut self, now: Instant, count: usize, fence: Fence) -> BTreeSet<CallerId> {
        let retry = self.waiting_retry().filter(|_| count == 1);
        if let Some(successor) = retry.or_else(|| self.choose_successor(now, fence)) {
            return BTreeSet::from([successor]);
        }

        // Clients cannot know these times to the microsecond.
        let seed = now.as_micros() ^ fence.0.rotate_left(32);
        let order = |id: &CallerId, caller: &Caller| {
            let position = if self.has_failed { mix(seed ^ id) } else { caller.joined.as_micros() };
            (RETRIED.saturating_sub(caller.outlasted), caller.position > self.confirmed, position, *id)
        };
        let others = self.callers.iter().filter(|(id, _)| !self.is_running(**id));
        let mut callers: Vec<_> = others.map(|(id, caller)| order(id, caller)).collect();
        if callers.len() > count {
            callers.select_nth_unstable(count);
            callers.truncate(count);
        }
        callers.into_iter().map(|(.., id)| id).collect()
    }

    /// Chooses among callers whose work ends when they leave, if they have waited and nothing has failed.
    ///
    /// The newest caller has the most time left. In order of arrival, each would start a query just before its timeout. But a patient
    /// caller must not wait behind new arrivals for ever, so after two rounds the eldest has every second turn.
    fn choose_successor(&mut self, now: Instant, fence: Fence) -> Option<CallerId> {
        if !self.timing.is_borrowed || self.failures.unshareable.is_some() {
            return None;
        }
        let is_confirmed = |caller: &Caller| fence == Fence::NONE || caller.position <= self.confirmed;
        let mut waiting = self.callers.iter().filter(|(id, caller)| !self.is_running(**id) && is_confirmed(caller));
        let (&eldest, first) = waiting.next()?;
        if first.outlasted == 0 && now.since(first.joined) < BRIEF {
            return None;
        }

        let newest = waiting.next_back().map_or(eldest, |(id, _)| *id);
        self.failures.chose_eldest = first.outlasted >= RETRIED && !self.failures.chose_eldest;
        Some(if self.failures.chose_eldest { eldest } else { newest })
    }

    /// Ends a round whose last work, that of `runner`, has failed. Returns the reason for the store.
    pub(super) fn failed(&mut self, runner: CallerId, shareable: bool) -> Reason {
        let Phase::Leading(Leading { lease, others, started, only_fails, is_job, .. }) = self.phase else {
            return Reason::Retry;
        };
        let before = lease.map_or(0, |lease| lease.failures).max(self.failures.in_a_row);
        let retried = RETRIED + self.harmless_rounds(before);
        // A single failure may be due to its request, however long the others have waited.
        let is_repeated = before > 0 && !self.failures.has_succeeded || self.failures.runners > 1;
        self.failures.has_succeeded = false;
        self.failures.in_a_row += 1;
        self.failures.unshareable = (!shareable || !only_fails).then_some(Uncoordinated::Poisoned);
        if others != Others::Wait {
            return Reason::Retry;
        }
        if !shareable && !is_job {
            // Callers on other replicas must not wait for a third failure either.
            return Reason::ERROR;
        }

        if shareable && only_fails && is_repeated {
            let is_evident = before >= RETRIED.into() && self.callers.len() > FEW_CALLERS;
            let served =
                self.callers_where(|_, caller| caller.joined <= started && (is_evident || caller.outlasted >= retried));
            self.failures.were_shared |= before >= RETRIED.into();
            self.answer(served, CallerAnswer::Value(Origin::Computed(runner)));
        }
        Reason::Retry
    }
}

/// Returns a number in which each bit depends on all bits of `value` (SplitMix64).
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
