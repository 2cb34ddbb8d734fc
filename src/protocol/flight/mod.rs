//! One flight of one replica as a pure value: its callers, its requests to the store, and the next command to the driver.
//!
//! ```text
//!              Join            Lead               Worked: value, failure      finished, no caller waits
//!   Idle ─────────────▶ Beginning ──▶ Leading ──────────────▶ Finishing ────────────────────▶ Idle
//!                        ▲  │  ▲                                 │ finished, a caller waits
//!     lease ended, Retry,│  │  └─────────────────────────────────┘
//!     landed elsewhere   │  │ Follow               Hit, Stale, Uncacheable; or a notice with the record
//!                     Following ─────────────────────────────────────────────────────────────▶ Idle
//!
//!   Beginning ── no answer in time, Poisoned ──▶ Leading without a lease (stores nothing) ──▶ Idle
//! ```

mod begin;
mod confirm;
mod failures;
mod hedge;
mod job;
mod lead;
mod phase;
#[cfg(test)]
mod tests;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::phase::{
    BRIEF, Caller, Confirmation, Failures, Finishing, Hedge, Leading, Offer, Others, Phase, Renewal, SupersededWork,
};
pub use super::events::{
    Ancestors, Attempt, CallerAnswer, CallerId, Detachment, Input, Joins, Origin, Output, Timing, UNKNOWN_FLIGHT,
    Unanswered, Uncoordinated, WorkOutcome, is_refreshed_by,
};
use super::{lease::Fence, time};

type Instant = time::Instant<time::Local>;

/// Returns whether the flight with this fence waits for a caller.
fn is_within(ancestors: &Ancestors, fence: Fence) -> bool {
    ancestors.contains(&fence) || ancestors.contains(&UNKNOWN_FLIGHT)
}

/// One flight of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Flight {
    timing: Timing,
    /// A map reserves room for eleven callers, and most flights have one.
    callers: BTreeMap<CallerId, Box<Caller>>,
    /// The number of callers that have joined so far.
    joins: Joins,
    /// The callers that had joined when the last begin was sent.
    asked: Joins,
    /// The callers that are [confirmed](confirm) for the flight that is led or followed.
    confirmed: Joins,
    phase: Phase,
    /// The number of begins so far.
    attempts: Attempt,
    /// A begin that no caller waits for, and that is still unanswered.
    abandoned: Option<(Attempt, Instant)>,
    /// The store has refused the last begin.
    is_refused: bool,
    /// The greatest fence that the present callers have followed.
    followed: Fence,
    /// The fence of a superseded flight for which all callers are confirmed, or [`Fence::NONE`].
    superseded: Fence,
    handover: Option<SupersededWork>,
    offer: Option<Offer>,
    /// The last notice of a result. The record with this fence is for all callers that joined before.
    landed: Option<(Fence, Instant)>,
    /// The callers that had joined when a notice brought a record. They receive it if the store cannot be asked whether it is current.
    saw_record: Option<Joins>,
    /// The time spent on the store since work last started.
    spent: Duration,
    /// The flight of another replica that the callers wait for, and since when.
    awaited: Option<(Fence, Instant)>,
    failures: Failures,
    /// The last flight that callers have given up on, by its fence.
    hedge: Option<(Fence, Hedge)>,
    /// The last [retry](Input::Retry), until the store has answered about its hedge, or new work has started.
    retry: Option<CallerId>,
    /// Work has ended without a shared result.
    has_failed: bool,
    /// The flight only refreshes a record before it expires. No caller waits for it.
    is_early_refresh: bool,
    /// The flight has left the local table, because the key was invalidated or the lease was lost.
    left_table: bool,
    outputs: VecDeque<Output>,
}

impl Flight {
    /// Returns a flight without callers.
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            callers: BTreeMap::new(),
            joins: 0,
            asked: 0,
            confirmed: 0,
            phase: Phase::Idle,
            attempts: 0,
            abandoned: None,
            is_refused: false,
            followed: Fence::NONE,
            superseded: Fence::NONE,
            handover: None,
            offer: None,
            landed: None,
            saw_record: None,
            spent: Duration::ZERO,
            awaited: None,
            failures: Failures::default(),
            hedge: None,
            retry: None,
            has_failed: false,
            is_early_refresh: false,
            left_table: false,
            outputs: VecDeque::new(),
        }
    }

    /// Applies the time limits of the caller that begins, or whose work starts: callers of one flight can have different ones.
    pub fn set_timing(&mut self, now: Instant, timing: Timing) {
        let has_other_limit = self.is_refreshing() && timing.refresh != self.timing.refresh;
        self.timing = timing;
        if let Phase::Leading(leading) = &mut self.phase {
            if has_other_limit {
                leading.detached_until = leading.detached_until.map(|_| now.after(timing.refresh));
            }
            leading.overdue_at = now.after(timing.max_work);
        }
        self.limit_abandoned_job(now);
    }

    /// Sets the length of the lease that the next renewal asks for.
    pub fn set_lease(&mut self, lease: Duration) {
        self.timing.lease = lease;
    }

    /// Returns the next command. Call it until it returns `None`. A command to the store must be sent after this call.
    pub fn poll_output(&mut self) -> Option<Output> {
        let mut output = self.outputs.pop_front()?;
        match &mut output {
            Output::Begin { .. } => self.asked = self.joins,
            Output::Renew { asked, .. } => *asked = self.joins,
            _ => {}
        }
        Some(output)
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) is due.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Idle => None,
            Phase::Beginning { until, .. } | Phase::Following { until, .. } => Some(*until),
            Phase::Leading(Leading { lease, confirmation, overdue_at, detached_until, .. }) => {
                let store = match lease.map(|lease| lease.renewal) {
                    Ok(Renewal::Due(at)) => Some(at),
                    Ok(Renewal::Sent(at)) if *confirmation == Confirmation::Urgent => {
                        Some(at.after(self.timing.budget))
                    }
                    Ok(Renewal::Sent(_) | Renewal::Ended) => None,
                    Err(_) => self.begins_again_at().or(self.handover.and_then(|handover| handover.due)),
                };
                store.into_iter().chain(*detached_until).chain(self.job_deadline()).chain([*overdue_at]).min()
            }
            Phase::Finishing(Finishing { retry_at, patience, unconfirmed, .. }) => {
                let waived_at = unconfirmed.as_ref().map(|unconfirmed| unconfirmed.until);
                retry_at.iter().chain(patience).chain(&waived_at).min().copied()
            }
        }
    }

    /// Returns whether the flight has neither callers, commands nor unanswered requests.
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Idle && self.abandoned.is_none() && self.callers.is_empty() && self.outputs.is_empty()
    }

    /// Returns whether there are commands.
    pub fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Returns whether the next timeout would give up on an answer of the store.
    pub fn awaits_store(&self) -> bool {
        match &self.phase {
            Phase::Beginning { .. } | Phase::Finishing(Finishing { retry_at: None, .. }) => true,
            Phase::Leading(leading) => leading.confirmation == Confirmation::Urgent,
            Phase::Idle | Phase::Following { .. } | Phase::Finishing(_) => false,
        }
    }

    /// Returns whether the flight wants to keep the lease that the store has granted to this attempt, or may have.
    pub fn needs_lease(&self, attempt: Attempt) -> bool {
        match &self.phase {
            Phase::Beginning { attempt: current, .. } | Phase::Finishing(Finishing { attempt: current, .. }) => {
                *current == attempt
            }
            Phase::Leading(Leading { lease: Ok(lease), .. }) => {
                lease.attempt == attempt && lease.renewal != Renewal::Ended
            }
            Phase::Idle | Phase::Following { .. } | Phase::Leading(_) => false,
        }
    }

    /// Returns whether callers that join now wait for an answer of the store first.
    pub fn is_undecided(&self) -> bool {
        !matches!(self.phase, Phase::Leading(_) | Phase::Following { .. } | Phase::Beginning { followed: Some(_), .. })
    }

    /// Returns whether the flight waits for the answer to a begin, and follows no other one meanwhile.
    pub fn is_beginning(&self) -> bool {
        matches!(self.phase, Phase::Beginning { followed: None, .. })
    }

    /// Returns whether the flight leads with the lease of this attempt.
    pub fn leads(&self, attempt: Attempt) -> bool {
        matches!(&self.phase, Phase::Leading(Leading { lease: Ok(lease), .. }) if lease.attempt == attempt)
    }

    /// Returns whether the flight only refreshes a record before it expires.
    pub fn is_early_refresh(&self) -> bool {
        self.is_early_refresh
    }

    /// Returns since when the callers wait for the flight of another replica.
    pub fn follows_since(&self) -> Option<Instant> {
        self.awaited.map(|(_, since)| since)
    }

    /// Returns the number of callers that wait, and the number of all that have joined.
    pub fn callers(&self) -> (usize, Joins) {
        (self.callers.len(), self.joins)
    }

    /// Returns whether work runs without a waiting caller.
    pub fn is_detached(&self) -> bool {
        matches!(self.phase, Phase::Leading(Leading { detached_until: Some(_), .. }))
    }

    /// Returns why work runs without a waiting caller, if it does.
    pub fn detachment(&self) -> Option<Detachment> {
        self.is_detached().then(|| if self.is_refreshing() { Detachment::Refresh } else { Detachment::Abandoned })
    }

    /// Returns whether the flight leads without a lease because the store has not answered.
    pub fn is_cut_off(&self) -> bool {
        self.led_under() == Some(Err(Uncoordinated::Unavailable))
    }

    /// Returns whether callers that join wait for each renewal, because they could have a result or an announcement after it.
    pub fn is_renewal_awaited(&self) -> bool {
        self.is_refreshing() || self.opener().is_some() || self.is_outrun()
    }

    /// Returns whether running work has exceeded its time limit.
    pub fn is_overdue(&self) -> bool {
        matches!(&self.phase, Phase::Leading(leading) if !leading.overdue.is_empty())
    }

    /// Returns whether the running work refreshes a stale record.
    pub fn is_refreshing(&self) -> bool {
        matches!(self.phase, Phase::Leading(Leading { others: Others::Stale(_), .. }))
    }

    /// Returns whether this caller has no answer yet. One whose work refreshes a record has that record.
    pub fn is_waiting(&self, caller: CallerId) -> bool {
        self.callers.contains_key(&caller)
    }

    /// Returns whether the result of this caller's work is awaited.
    pub fn is_running(&self, caller: CallerId) -> bool {
        matches!(&self.phase, Phase::Leading(leading) if leading.runners.contains(&caller))
    }

    /// Returns the fence of the running work, or the reason why it has no lease.
    pub fn led_under(&self) -> Option<Result<Fence, Uncoordinated>> {
        if let Phase::Leading(leading) = &self.phase { Some(leading.lease.map(|lease| lease.fence)) } else { None }
    }

    /// Returns whether this caller has received the announcement of the running work.
    pub fn is_audience(&self, caller: CallerId) -> bool {
        matches!(&self.phase, Phase::Leading(leading) if leading.announced.audience.contains(&caller))
    }

    /// Returns the caller whose running work has an announcement for all callers.
    pub fn opener(&self) -> Option<CallerId> {
        if let Phase::Leading(leading) = &self.phase { leading.announced.open } else { None }
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Join { caller, strict, within, rejoins, waited } => {
                self.join(now, caller, strict, within, rejoins.then_some(waited));
            }
            Input::Refresh { caller } => {
                self.is_early_refresh = true;
                // Strict, so that the work does not run without a lease.
                self.join(now, caller, true, Ancestors::default(), None);
            }
            Input::Leave { caller } => self.leave(now, caller),
            Input::Impatient { caller } => self.impatient(now, caller),
            Input::Retry { caller } => self.retried(now, caller),
            Input::Begun(attempt, begun) => self.begun(now, attempt, begun),
            Input::Queued { caller } => self.queued(caller),
            Input::Permitted => self.permitted(now),
            Input::Park => self.park(),
            Input::LeaderWasQueued => self.failures.uncounted = self.awaited.take().or(self.failures.uncounted),
            Input::GivenUp(attempt, fence) => self.given_up(now, attempt, fence),
            Input::Failures(attempt, count) => self.failures.reported = Some((attempt, count)),
            Input::RoomForHedge => self.ask_for_hedge(now),
            Input::Hedged(attempt, is_granted) => self.hedged(now, attempt, is_granted),
            Input::StoreIsBack => self.return_to_store(now),
            Input::Recalled => self.recalled(),
            Input::Uncacheable => self.expect_uncacheable(),
            Input::Announced { caller, open } => self.announced(now, caller, open),
            Input::Offered(fence) => self.offered(now, fence),
            Input::Worked(caller, outcome) => self.worked(now, caller, outcome),
            Input::Renewed(attempt, asked, renewed) => self.renewed(now, attempt, asked, renewed),
            Input::Completed(attempt, completed) => self.completed(now, attempt, completed),
            Input::Unstorable(attempt) => self.unstorable(now, attempt),
            Input::Awaited(attempt, is_awaited) => self.awaited(now, attempt, is_awaited),
            Input::Aborted(attempt, done) => self.aborted(now, attempt, done),
            Input::Notified(notice) => self.notified(now, notice),
            Input::Supersede if matches!(self.phase, Phase::Following { .. }) => self.follow_superseded(now),
            Input::Supersede => self.supersede(),
            Input::Evict => self.evict(now),
        }
    }

    /// Handles the timeout that is due, if there is one.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.poll_timeout().is_none_or(|due| due > now) {
            return;
        }
        if self.job_deadline().is_some_and(|due| due <= now) {
            return self.cancel(now);
        }
        if self.begins_again_at().is_some_and(|due| due <= now) {
            // If the store still hangs, the flight leads again immediately, and chooses among the callers that are not runners.
            self.withdraw_unstarted();
            return self.begin(now);
        }
        match &mut self.phase {
            Phase::Idle => {}
            Phase::Beginning { attempt, sent, .. } => {
                // A late answer may still grant a lease, which must be given back.
                self.abandoned = Some((*attempt, *sent));
                self.lead_uncoordinated(now, Uncoordinated::Unavailable);
            }
            Phase::Following { flight, .. } => {
                let flight = *flight;
                self.check(now, flight);
            }
            Phase::Leading(Leading { detached_until: Some(until), .. }) if *until <= now => self.evict(now),
            Phase::Leading(Leading { overdue_at, .. }) if *overdue_at <= now => self.overdue(now),
            Phase::Leading(Leading { lease: Ok(lease), .. }) => match lease.renewal {
                Renewal::Sent(_) => self.waive_confirmation(now),
                Renewal::Due(_) | Renewal::Ended => self.renew(now),
            },
            Phase::Leading(_) => {
                if let Some(handover) = &mut self.handover {
                    handover.due = None;
                    self.outputs.push_back(Output::KeepFollowers { attempt: handover.attempt });
                }
            }
            Phase::Finishing(Finishing { unconfirmed: Some(unconfirmed), .. }) if unconfirmed.until <= now => {
                self.serve_unconfirmed();
            }
            Phase::Finishing(finishing) => {
                if finishing.patience.is_some_and(|until| until <= now) {
                    let landing = core::mem::take(&mut finishing.landing);
                    // Otherwise other replicas would wait for a lease that is not used.
                    self.outputs.push_back(Output::GiveBack { attempt: finishing.attempt });
                    self.answer(landing, CallerAnswer::Refused(Uncoordinated::Unavailable));
                    self.serve_unconfirmed();
                    self.lead_uncoordinated(now, Uncoordinated::Unavailable);
                } else {
                    finishing.retry_at = None;
                    self.send_finish();
                }
            }
        }
    }

    /// `rejoins_after` is the time that the caller has spent in outdated flights, if it comes from one.
    fn join(
        &mut self,
        now: Instant,
        caller: CallerId,
        strict: bool,
        within: Ancestors,
        rejoins_after: Option<Duration>,
    ) {
        // The driver has not removed the flight from the table yet.
        if self.left_table {
            return self.answer(vec![caller], CallerAnswer::Outdated);
        }
        // Another replica may have stored a result since.
        if self.is_parked() {
            self.withdraw_unstarted();
            self.phase = Phase::Idle;
        }

        let running = match &self.phase {
            Phase::Following { flight, .. } => Some(flight.fence),
            Phase::Leading(leading) => Some(leading.lease.map_or(UNKNOWN_FLIGHT, |lease| lease.fence)),
            _ => None,
        };
        if running.is_some_and(|fence| is_within(&within, fence)) {
            return self.answer(vec![caller], CallerAnswer::Uncoordinated(Uncoordinated::Nested));
        }

        self.joins += 1;
        let position = if rejoins_after.is_some() { 0 } else { self.joins };
        let is_entitled = position <= self.entitled();
        let mut is_urgent = false;
        match &mut self.phase {
            Phase::Leading(Leading { others: Others::Stale(until), .. }) if *until > now => {
                if is_entitled {
                    return self.answer(vec![caller], CallerAnswer::Stale);
                }
                is_urgent = true;
            }
            Phase::Leading(Leading { others: Others::Released, .. })
            | Phase::Finishing(Finishing { releases: true, .. }) => {
                return self.release(vec![caller], strict);
            }
            Phase::Leading(Leading { lease: Err(reason), .. }) if strict => {
                let reason = *reason;
                return self.answer(vec![caller], CallerAnswer::Refused(reason));
            }
            Phase::Leading(Leading { announced, detached_until, .. }) if announced.open.is_some() && !strict => {
                *detached_until = None;
                if is_entitled {
                    announced.audience.insert(caller);
                    return self.answer(vec![caller], CallerAnswer::Announced);
                }
                is_urgent = true;
            }
            Phase::Leading(leading) => {
                leading.detached_until = None;
                if !leading.overdue.is_empty() && leading.runners.is_subset(&leading.overdue) {
                    leading.overdue_at = now;
                }
            }
            Phase::Finishing(finishing) => {
                finishing.patience.get_or_insert(now.after(self.timing.budget));
            }
            Phase::Idle | Phase::Beginning { .. } | Phase::Following { .. } => {}
        }

        // The superseded flight was a round, unless it has cost no noticeable time.
        let outlasted = rejoins_after.is_some_and(|waited| waited >= BRIEF).into();
        self.callers.insert(caller, Box::new(Caller { joined: now, position, strict, within, outlasted }));
        if is_urgent {
            self.confirm(now);
        } else if matches!(self.phase, Phase::Idle) {
            self.begin(now);
        } else {
            self.serve_offer(now);
            self.arrived(now);
            self.confirm_soon(now);
        }
        self.release_late();
    }

    fn leave(&mut self, now: Instant, caller: CallerId) {
        if self.callers.remove(&caller).is_some_and(|left| !left.strict) {
            self.give_up(now);
        }
        match &mut self.phase {
            Phase::Finishing(Finishing { landing, unconfirmed, .. }) => {
                landing.retain(|other| *other != caller);
                unconfirmed.iter_mut().for_each(|unconfirmed| unconfirmed.callers.retain(|other| *other != caller));
            }
            Phase::Leading(leading) => {
                leading.announced.audience.remove(&caller);
            }
            _ => {}
        }
        let unstarted = self.outputs.iter().position(|output| *output == Output::Work { caller });
        if let Phase::Leading(leading) = &mut self.phase
            && (leading.queued.remove(&caller) || unstarted.and_then(|at| self.outputs.remove(at)).is_some())
        {
            leading.runners.remove(&caller);
            if leading.runners.is_empty() {
                // The caller left before its work started: the next caller leads under the same lease.
                let lease = leading.lease;
                let others = leading.others;
                return self.lead(now, lease, others);
            }
        }
        self.limit_abandoned_job(now);
        self.detach_if_unawaited(now);
    }

    /// Stops waiting for the store, or limits the time of running work, if no caller is left.
    fn detach_if_unawaited(&mut self, now: Instant) {
        if !self.callers.is_empty() {
            return;
        }
        match &mut self.phase {
            Phase::Beginning { attempt, sent, .. } => {
                self.abandoned = Some((*attempt, *sent));
                self.become_idle();
            }
            Phase::Following { .. } => self.become_idle(),
            Phase::Leading(leading) if !leading.announced.audience.is_empty() => {}
            Phase::Leading(leading) => {
                let limit = leading.detached_limit(&self.timing);
                leading.detached_until.get_or_insert(now.after(limit));
            }
            Phase::Finishing(finishing) => finishing.patience = None,
            Phase::Idle => {}
        }
    }

    /// Lets callers run their own work, because the result cannot be shared.
    fn release(&mut self, callers: Vec<CallerId>, strict: bool) {
        let reason = Uncoordinated::Uncacheable;
        self.answer(callers, if strict { CallerAnswer::Refused(reason) } else { CallerAnswer::Uncoordinated(reason) });
    }

    /// Lets all callers run their own work but for the `runners`.
    fn release_others(&mut self, runners: &BTreeSet<CallerId>) {
        for strict in [true, false] {
            let callers = self.callers_where(|id, caller| caller.strict == strict && !runners.contains(&id));
            self.release(callers, strict);
        }
    }

    /// Begins again if callers wait.
    fn next(&mut self, now: Instant) {
        if self.callers.is_empty() { self.become_idle() } else { self.begin(now) }
    }

    fn become_idle(&mut self) {
        self.end_handover(false);
        self.phase = Phase::Idle;
        self.followed = Fence::NONE;
        self.offer = None;
        self.landed = None;
        self.saw_record = None;
        self.reset_rounds();
    }

    /// Forgets the time and the failures of earlier callers. The flight of a hot key may never be idle.
    fn reset_rounds(&mut self) {
        self.spent = Duration::ZERO;
        self.awaited = None;
        self.failures = Failures::default();
    }

    fn answer_all(&mut self, answer: CallerAnswer) {
        let callers = self.callers.keys().copied().collect();
        self.answer(callers, answer);
    }

    /// Answers the callers up to this position.
    fn answer_up_to(&mut self, last: Joins, answer: CallerAnswer) {
        let callers = self.callers_where(|_, caller| caller.position <= last);
        self.answer(callers, answer);
    }

    fn answer(&mut self, mut callers: Vec<CallerId>, answer: CallerAnswer) {
        for caller in &callers {
            self.callers.remove(caller);
        }
        callers.sort_unstable();
        if !callers.is_empty() {
            self.outputs.push_back(Output::Answer { callers, answer });
        }
    }
}
