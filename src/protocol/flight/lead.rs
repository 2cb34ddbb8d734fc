//! Running the work, with a lease or without: from the queue for a permit to the report of its end.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{
    super::lease::{Completed, Fence, Reason, Renewed, Uncacheable},
    Attempt, CallerAnswer, CallerId, Flight, Instant, Joins, Origin, Output, Uncoordinated, WorkOutcome,
    phase::{
        Announced, Confirmation, Failures, Finish, Finishing, JobCallers, Leading, Lease, Others, Phase, Renewal,
        Unconfirmed,
    },
};

/// Whose work runs in a round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Runners {
    /// As many callers as the failures call for. Without a lease, each followed flight counts as one.
    ByFailures,
    /// The same if the store has said that the followed flights have not failed.
    ByOwnFailures,
    Only(CallerId),
}

impl Flight {
    pub(super) fn lease(&self, attempt: Attempt, fence: Fence, failures: u32, sent: Instant) -> Lease {
        let until = sent.after(self.timing.first_lease);
        let renewal = Renewal::Due(sent.after(self.timing.first_lease / 3));
        Lease { attempt, fence, failures, until, renewal, is_hedge: false }
    }

    /// Starts the work of one caller, or of several after failures in a row.
    pub(super) fn lead(&mut self, now: Instant, lease: Result<Lease, Uncoordinated>, others: Others) {
        self.lead_with(now, lease, others, Runners::ByFailures);
    }

    pub(super) fn lead_with(
        &mut self,
        now: Instant,
        lease: Result<Lease, Uncoordinated>,
        others: Others,
        runners: Runners,
    ) {
        if let Err(reason) = lease {
            let strict = self.strict_callers();
            self.answer(strict, CallerAnswer::Refused(reason));
        } else if others == Others::Released {
            let strict = self.strict_callers();
            self.release(strict, true);
        }

        // A timeout does not end the leader's round: its result can still serve the other callers.
        let follows = matches!(self.phase, Phase::Following { .. } | Phase::Beginning { followed: Some(_), .. });
        if !follows || lease != Err(Uncoordinated::WaitTimeout) {
            self.count_followed_round(now);
        }

        let is_alone = others != Others::Wait || lease.is_ok_and(|lease| lease.is_hedge);
        // The last round of a follower is no reason to expect a failure if the store has caused it.
        let is_healthy = runners == Runners::ByOwnFailures || lease == Err(Uncoordinated::Unavailable);
        let in_store = lease.map_or(is_healthy.then_some(0), |lease| Some(lease.failures));
        let count = if is_alone { 1 } else { self.runner_count(in_store) };
        let runners = match runners {
            Runners::Only(caller) => BTreeSet::from([caller]),
            _ => self.choose(now, count, lease.map_or(Fence::NONE, |lease| lease.fence)),
        };
        if runners.is_empty() {
            if let Ok(lease) = lease {
                self.outputs.push_back(Output::GiveBack { attempt: lease.attempt });
            }
            return self.become_idle();
        }

        // The work that refreshes a stale record needs a caller that has its answer.
        if let (Ok(lease), Others::Stale(_)) = (lease, others)
            && runners.iter().any(|runner| self.callers[runner].position > self.confirmed)
        {
            return self.finish(now, lease, Finish::Abort(Reason::Abandon));
        }

        self.spent = Duration::ZERO;
        self.hedge = None;
        self.retry = None;
        self.failures.runners = runners.len();
        self.outputs.extend(runners.iter().map(|runner| Output::Work { caller: *runner }));
        let is_job = !self.is_early_refresh && runners.iter().any(|runner| self.callers[runner].strict);
        let mut detached_until = None;
        match others {
            Others::Wait => self.release_last_round(&runners),
            Others::Stale(_) => {
                detached_until = Some(now.after(self.timing.refresh));
                self.answer_up_to(self.confirmed, CallerAnswer::Stale);
            }
            Others::Released => self.release_others(&runners),
        }

        // A full store refuses leases but acknowledges writes, so later callers must not receive the result of this work.
        let is_waived = lease == Err(Uncoordinated::Unavailable) && !self.is_refused;
        self.phase = Phase::Leading(Leading {
            lease,
            runners,
            queued: BTreeSet::new(),
            is_job,
            job_callers: JobCallers::Own,
            only_fails: true,
            started: now,
            before_start: if lease.is_ok() { 0 } else { self.joins },
            confirmation: if is_waived { Confirmation::Waived } else { Confirmation::Deferred },
            others,
            overdue_at: now.after(self.timing.max_work),
            overdue: BTreeSet::new(),
            hedged: None,
            impatient: 0,
            detached_until,
            announced: Announced::default(),
        });

        if detached_until.is_some() && !self.callers.is_empty() {
            self.confirm(now);
        }
    }

    /// Leads without a lease: the work still runs once at a time in this process, and its result is not stored.
    pub(super) fn lead_uncoordinated(&mut self, now: Instant, reason: Uncoordinated) {
        if let Some(joins) = self.saw_record.take().filter(|_| reason == Uncoordinated::Unavailable) {
            self.answer_up_to(joins, CallerAnswer::Value(Origin::Elsewhere));
        }
        self.lead(now, Err(reason), Others::Wait);
    }

    /// Lets the other callers run their own work, while work without a lease checks whether the key is still uncacheable.
    pub(super) fn expect_uncacheable(&mut self) {
        if let Phase::Leading(Leading { lease: Err(_), runners, others, announced, .. }) = &mut self.phase
            && announced.open.is_none()
        {
            *others = Others::Released;
            let runners = runners.clone();
            self.release_others(&runners);
        }
    }

    fn strict_callers(&self) -> Vec<CallerId> {
        self.callers_where(|_, caller| caller.strict)
    }

    /// Later callers start another flight.
    pub(super) fn leave_table(&mut self) {
        if !core::mem::replace(&mut self.left_table, true) {
            self.outputs.push_back(Output::LeaveTable);
        }
    }

    /// Answers the caller of the work, and all confirmed callers if the announcement is open. They keep the work alive until they
    /// leave, and their own work never runs. Strict callers wait until the result is stored.
    pub(super) fn announced(&mut self, now: Instant, caller: CallerId, open: bool) {
        let Phase::Leading(Leading { lease, runners, announced, others, .. }) = &mut self.phase else { return };
        if !runners.contains(&caller) {
            return;
        }

        let is_first = announced.by.insert(caller);
        if open {
            announced.open.get_or_insert(caller);
        } else {
            announced.open.take_if(|opener| *opener == caller);
        }

        if open && *others == Others::Released {
            *others = Others::Wait;
        }

        // The caller may have left, or have received a stale value.
        let waits = self.callers.get(&caller).is_some_and(|own| !own.strict);
        let own = (is_first && waits).then_some(caller);
        announced.audience.extend(own);
        let uncoordinated = lease.err();
        self.answer(own.into_iter().collect(), CallerAnswer::Running(uncoordinated));
        self.serve_early(now);
        self.release_late();
    }

    pub(super) fn worked(&mut self, now: Instant, caller: CallerId, outcome: WorkOutcome) {
        if !self.is_running(caller) {
            return;
        }

        // A caller that lost patience at this moment still waits for this result.
        self.withdraw_unstarted();
        let Phase::Leading(leading) = &mut self.phase else { return };
        leading.runners.remove(&caller);
        // Only the end of the flight withdraws its offer from the store.
        let has_offered = leading.announced.open.take_if(|opener| *opener == caller).is_some() && leading.lease.is_ok();
        leading.only_fails &= matches!(outcome, WorkOutcome::Failed { .. });
        // Impatient callers would replace each runner that ends, and keep the others in this round for as long as requests arrive. After
        // a failure, the first of them may still succeed for all.
        let is_prolonged = leading.impatient > u8::from(!matches!(outcome, WorkOutcome::Uncacheable { .. }));
        let is_unwanted = !self.callers.contains_key(&caller) && !leading.announced.by.contains(&caller);
        let has_left = outcome == WorkOutcome::Declined && (self.timing.is_borrowed || is_unwanted);
        // Overdue or hedged work may never end. Nor may the hedge, and a retry could escape it only in another round.
        let is_last = has_offered
            || is_prolonged
            || leading.hedged == Some(caller) && !has_left && leading.runners.is_disjoint(&leading.announced.by)
            || leading.runners.iter().all(|other| leading.overdue.contains(other) || leading.hedged == Some(*other));
        let has_stalled = outcome == WorkOutcome::Declined && !has_offered && leading.announced.by.contains(&caller);
        let Leading { lease, started, .. } = *leading;
        match outcome {
            WorkOutcome::Value => return self.computed(now, caller, false),
            WorkOutcome::ForWaiters => return self.computed(now, caller, true),
            WorkOutcome::Delegated => self.answer_all(CallerAnswer::NotShared),
            _ => self.answer_if_waiting(caller, CallerAnswer::NotShared),
        }

        if !is_last {
            return;
        }

        if has_left {
            self.failures.interrupt();
        }
        if has_stalled {
            self.end_for_hedge(now);
        } else if let Ok(Lease { attempt, is_hedge: true, .. }) = lease
            && outcome == WorkOutcome::Declined
            && !has_left
            && !has_offered
        {
            // The hedge of a batch has missed its query. An abort alone would keep the hung leader, and the next query would miss it too.
            self.outputs.push_back(Output::KeepFollowers { attempt });
        }
        self.release_runners();
        let reason = match outcome {
            // The record is valid until it expires. Failures of several replicas would poison the key.
            _ if self.is_early_refresh => Reason::Abandon,
            WorkOutcome::Failed { shareable } => self.failed(caller, shareable),
            WorkOutcome::Uncacheable { ttl, evicts } => {
                if lease.is_err() && core::mem::replace(&mut self.failures.is_suspect, true) {
                    return self.release_all();
                }
                self.failures.unshareable = Some(Uncoordinated::Uncacheable);
                // No time at all would mean `Reason::ERROR`.
                let ttl = ttl.max(Duration::from_micros(1));
                Reason::Uncacheable(Uncacheable { ttl, waited: !self.callers.is_empty(), evicts })
            }
            _ => Reason::Abandon,
        };

        // A first failure beside a slow leader may be due to its request. Otherwise that leader is unlikely to serve anyone.
        let is_repeated = self.callers.values().any(|caller| caller.outlasted > 0);
        if is_repeated || matches!(outcome, WorkOutcome::Uncacheable { .. }) {
            self.count_followed_round(now);
        }
        self.has_failed = true;
        self.count_round(now, started);
        match lease {
            Ok(lease) => self.finish(now, lease, Finish::Abort(reason)),
            Err(_) => {
                if self.failures.unshareable.is_some() {
                    self.hand_over_error();
                }
                self.next(now);
            }
        }
    }

    /// Answers the confirmed callers with the result of the work, and stores it.
    fn computed(&mut self, now: Instant, caller: CallerId, for_waiters: bool) {
        let Phase::Leading(Leading { lease, others, hedged, .. }) = self.phase else { return };
        if hedged.is_some() {
            self.release_unconfirmed_runners();
        } else {
            self.release_runners();
        }
        self.failures = Failures::after_success();
        let strict = self.strict_callers();
        let entitled = self.entitled();
        let value = CallerAnswer::Value(Origin::Computed(caller));
        let lease = match lease {
            Ok(lease) => lease,
            Err(reason) => {
                self.answer(strict, CallerAnswer::Refused(Uncoordinated::Superseded));
                self.answer_if_waiting(caller, CallerAnswer::Value(Origin::Uncoordinated(reason)));
                self.answer_up_to(entitled, value);
                self.end_handover(true);
                return self.next(now);
            }
        };

        self.callers.retain(|_, caller| !caller.strict);
        self.answer(self.callers_where(|id, other| id == caller || other.position <= entitled), value);
        // No replica follows, because all callers receive the stale record. It must stay in place.
        if for_waiters && strict.is_empty() && matches!(others, Others::Stale(until) if until > now) {
            return self.finish(now, lease, Finish::Abort(Reason::Abandon));
        }

        let unconfirmed = (!self.callers.is_empty()).then(|| {
            let callers = core::mem::take(&mut self.callers).into_keys().collect();
            Unconfirmed { callers, runner: caller, until: now.after(self.timing.budget) }
        });
        self.finish(now, lease, Finish::Complete { fence: lease.fence, for_waiters });
        if let Phase::Finishing(finishing) = &mut self.phase {
            (finishing.landing, finishing.unconfirmed) = (strict, unconfirmed);
        }
    }

    /// The caller may have left, or have received a stale value.
    fn answer_if_waiting(&mut self, caller: CallerId, answer: CallerAnswer) {
        if self.callers.contains_key(&caller) {
            self.answer(vec![caller], answer);
        }
    }

    pub(super) fn renew(&mut self, now: Instant) {
        let Phase::Leading(Leading { lease: Ok(lease), .. }) = &mut self.phase else { return };
        lease.renewal = Renewal::Sent(now);
        self.outputs.push_back(Output::Renew { attempt: lease.attempt, asked: self.joins });
    }

    pub(super) fn renewed(&mut self, now: Instant, attempt: Attempt, asked: Joins, renewed: Option<Renewed>) {
        let is_outrun = self.is_outrun();
        let Phase::Leading(leading) = &mut self.phase else { return };
        let Some(lease) = leading.lease.as_mut().ok().filter(|lease| lease.attempt == attempt) else { return };
        let Renewal::Sent(sent) = lease.renewal else { return };
        match renewed {
            Some(Renewed::Held) => {
                lease.until = sent.after(self.timing.lease);
                lease.renewal = Renewal::Due(sent.after(self.timing.lease / 3));
                leading.confirmation = Confirmation::Deferred;
                self.confirmed = self.confirmed.max(asked);
                self.serve_early(now);
                self.confirm_soon(now);
            }
            Some(Renewed::Lost) if is_outrun => {
                let fence = lease.fence;
                self.outrun(now, fence, None);
            }
            // Another caller leads, or the key was invalidated and the notice is late or lost.
            Some(Renewed::Lost) => {
                if leading.runners.is_subset(&leading.overdue) {
                    leading.overdue_at = now;
                }
                self.supersede();
            }
            // The old deadline is still valid, and leaves time for another attempt.
            None => {
                lease.renewal = Renewal::Due(now.after(self.timing.first_lease / 6));
                self.waive_confirmation(now);
            }
        }
    }

    /// Lets one more caller run its work, because the running work may never end. The first result serves all.
    ///
    /// Without another caller, the lease is no longer renewed, so that another replica can lead.
    pub(super) fn overdue(&mut self, now: Instant) {
        let runs_job = self.runs_job();
        let Phase::Leading(leading) = &mut self.phase else { return };
        leading.overdue_at = now.after(self.timing.max_work);
        let is_strict = |id: &CallerId| self.callers.get(id).is_some_and(|caller| caller.strict);
        // The work of a strict caller must not run twice, however long it takes. And time in the queue is not work.
        if runs_job || leading.runners.iter().any(is_strict) || !leading.queued.is_empty() {
            return;
        }
        leading.overdue.clone_from(&leading.runners);
        // These callers only wait for the renewal that confirms the stale record, so the lease must not end. They also keep their
        // work: if the record turns out to be purged, they need it to join another flight.
        if let Others::Stale(until) = leading.others
            && until > now
            && !self.callers.is_empty()
        {
            leading.overdue_at = leading.overdue_at.min(until);
            return;
        }

        let started = leading.started;
        self.end_handover(false);
        let strict = self.strict_callers();
        self.answer(strict, CallerAnswer::Refused(Uncoordinated::WaitTimeout));
        self.has_failed = true;
        self.count_round(now, started);
        let next = self.choose(now, 1, Fence::NONE).pop_first();
        match (next, &mut self.phase) {
            (Some(caller), _) => self.run_also(now, caller),
            (None, Phase::Leading(Leading { lease: Ok(lease), .. })) => lease.renewal = Renewal::Ended,
            (None, _) => {}
        }
    }

    pub(super) fn run_also(&mut self, now: Instant, caller: CallerId) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        leading.runners.insert(caller);
        // A caller that joined within the stale window has left the refresh detached. Eviction would cancel its work while it waits.
        leading.detached_until = None;
        if let Ok(Lease { renewal: renewal @ Renewal::Ended, .. }) = &mut leading.lease {
            *renewal = Renewal::Due(now);
        }
        self.outputs.push_back(Output::Work { caller });
    }

    /// Runs the work of a caller that does not want to wait any longer, unless another one does that already.
    pub(super) fn impatient(&mut self, now: Instant, caller: CallerId) {
        // One execution could no longer be guaranteed to strict callers.
        if !self.callers.contains_key(&caller)
            || self.is_running(caller)
            || self.has_strict_callers()
            || self.runs_job()
        {
            return;
        }
        match &mut self.phase {
            Phase::Leading(Leading { lease: Err(Uncoordinated::WaitTimeout), .. }) => {}
            // The stale record is one renewal away, and the caller needs its work if that record turns out to be purged.
            Phase::Leading(Leading { others: Others::Stale(until), .. }) if *until > now => {}
            Phase::Leading(Leading { runners, impatient, .. }) if runners.len() == 1 => {
                *impatient = impatient.saturating_add(1);
                self.run_also(now, caller);
            }
            // Work beside a slow leader has ended. Only the store's answer tells whether that leader's round is over too.
            Phase::Beginning { followed: None, .. } if self.awaited.is_some() && self.failures.runners > 0 => {}
            Phase::Beginning { attempt, sent, .. } => {
                self.abandoned = Some((*attempt, *sent));
                self.lead_with(now, Err(Uncoordinated::WaitTimeout), Others::Wait, Runners::Only(caller));
            }
            Phase::Following { .. } => {
                self.lead_with(now, Err(Uncoordinated::WaitTimeout), Others::Wait, Runners::Only(caller));
            }
            // Finishing takes no longer than the budget.
            Phase::Leading(_) | Phase::Finishing(_) | Phase::Idle => {}
        }
    }

    /// Takes back the commands to run work that have not been executed yet.
    pub(super) fn withdraw_unstarted(&mut self) {
        let Phase::Leading(Leading { runners, queued, .. }) = &mut self.phase else { return };
        while let Some(caller) = queued.pop_first() {
            runners.remove(&caller);
        }
        self.outputs.retain(|output| !matches!(output, Output::Work { caller } if runners.remove(caller)));
    }

    /// No longer counts the callers whose own work still runs. It answers them.
    pub(super) fn release_runners(&mut self) {
        if let Phase::Leading(Leading { runners, .. }) = &self.phase {
            self.callers.retain(|id, _| !runners.contains(id));
        }
    }

    pub(super) fn has_strict_callers(&self) -> bool {
        self.callers.values().any(|caller| caller.strict)
    }

    /// Cancels work that runs without a waiting caller.
    pub(super) fn evict(&mut self, now: Instant) {
        if self.is_detached() {
            self.cancel(now);
        }
    }

    /// Cancels the running work, whose own callers must have left.
    pub(super) fn cancel(&mut self, now: Instant) {
        let Phase::Leading(Leading { lease, .. }) = self.phase else { return };
        self.outputs.push_back(Output::Cancel);
        // This is no failure.
        match lease {
            Ok(lease) => self.finish(now, lease, Finish::Abort(Reason::Abandon)),
            Err(_) => self.next(now),
        }
    }
}

/// Work that has been chosen, and waits for a [permit](crate::protocol::permits).
///
/// The flight keeps its lease meanwhile, so other replicas follow as usual, unless it is parked. The caller may still leave, and the next
/// one takes its place.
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

    /// Returns whether [`Input::Park`](super::Input::Park) has an effect. Refreshes are few, and a job must not lose its lease.
    pub fn can_park(&self) -> bool {
        let Phase::Leading(Leading { lease, others: Others::Wait, is_job: false, .. }) = self.phase else {
            return false;
        };
        matches!(lease, Ok(_) | Err(Uncoordinated::Unavailable)) && self.is_all_queued() && !self.has_strict_callers()
    }

    /// Returns whether the work is queued without a lease, and nothing is sent to the store until a permit or a caller arrives.
    pub fn is_parked(&self) -> bool {
        self.led_under() == Some(Err(Uncoordinated::Overloaded)) && self.is_all_queued()
    }

    pub(super) fn park(&mut self) {
        let can_park = self.can_park();
        let (Phase::Leading(leading), true) = (&mut self.phase, can_park) else { return };
        leading.confirmation = Confirmation::Deferred;
        if let Ok(lease) = core::mem::replace(&mut leading.lease, Err(Uncoordinated::Overloaded)) {
            self.outputs.push_back(Output::GiveBack { attempt: lease.attempt });
        }
    }

    pub(super) fn permitted(&mut self, now: Instant) {
        if self.is_parked() {
            self.withdraw_unstarted();
            return self.begin(now);
        }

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
            leading.detached_until = leading.detached_until.map(|_| now.after(leading.detached_limit(&self.timing)));
            // Everybody who has arrived by now may receive the result of work without a lease.
            leading.before_start = if leading.lease.is_ok() { 0 } else { self.joins };
            self.confirm_by(now);
        }
        self.outputs.push_back(Output::Work { caller });
    }

    pub(super) fn recalled(&mut self) {
        if self.is_all_queued() && self.is_cut_off() {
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

/// Reporting the end of the flight to the store.
impl Flight {
    /// Ends the lease. The next begin waits for the answer, or the store would answer that this replica still leads.
    pub(super) fn finish(&mut self, now: Instant, lease: Lease, with: Finish) {
        let waits = !self.callers.is_empty();
        let releases = matches!(with, Finish::Abort(Reason::Uncacheable(_)))
            && matches!(self.phase, Phase::Leading(Leading { others: Others::Released, .. }));
        self.phase = Phase::Finishing(Finishing {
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
        self.send_finish();
    }

    pub(super) fn send_finish(&mut self) {
        let Phase::Finishing(Finishing { attempt, with, tries, .. }) = &mut self.phase else { return };
        *tries += 1;
        let attempt = *attempt;
        self.outputs.push_back(match *with {
            Finish::Complete { fence, for_waiters } => {
                Output::Complete { attempt, fence, for_waiters, is_retry: *tries > 1 }
            }
            Finish::Abort(reason) => Output::Abort { attempt, reason },
        });
    }

    pub(super) fn completed(&mut self, now: Instant, attempt: Attempt, completed: Option<Completed>) {
        let Phase::Finishing(finishing) = &mut self.phase else { return };
        let Finish::Complete { fence, .. } = finishing.with else { return };
        if finishing.attempt != attempt {
            return;
        }

        let Some(completed) = completed else {
            self.serve_unconfirmed();
            return self.finish_again(now);
        };

        let landing = core::mem::take(&mut finishing.landing);
        match completed {
            Completed::Stored => {
                self.serve_unconfirmed();
                self.answer(landing, CallerAnswer::Value(Origin::Landed));
            }
            Completed::Superseded => {
                if let Some(Unconfirmed { mut callers, .. }) = finishing.unconfirmed.take() {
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
        let Phase::Finishing(finishing) = &mut self.phase else { return };
        if finishing.attempt != attempt {
            return;
        }

        let landing = core::mem::take(&mut finishing.landing);
        self.serve_unconfirmed();
        self.answer(landing, CallerAnswer::Refused(Uncoordinated::Superseded));
        self.next(now);
    }

    /// Gives the result to the callers that waited for its completion: it has confirmed them, or the store does not answer.
    pub(super) fn serve_unconfirmed(&mut self) {
        if let Phase::Finishing(finishing) = &mut self.phase
            && let Some(Unconfirmed { callers, runner, .. }) = finishing.unconfirmed.take()
        {
            self.answer(callers, CallerAnswer::Value(Origin::Computed(runner)));
        }
    }

    pub(super) fn aborted(&mut self, now: Instant, attempt: Attempt, done: bool) {
        let Phase::Finishing(finishing) = &self.phase else { return };
        if finishing.attempt != attempt || !matches!(finishing.with, Finish::Abort(_)) {
            return;
        }
        if done { self.next(now) } else { self.finish_again(now) }
    }

    /// Retries with growing delays, as long as the request can succeed.
    fn finish_again(&mut self, now: Instant) {
        let Phase::Finishing(finishing) = &mut self.phase else { return };
        // The budget may be longer than the lease.
        let delay =
            self.timing.budget.min(self.timing.first_lease) / 4 * 2_u32.saturating_pow(finishing.tries.min(8) - 1);
        let retry_at = now.after(delay);
        if retry_at < finishing.until {
            finishing.retry_at = Some(retry_at);
        } else {
            let landing = core::mem::take(&mut finishing.landing);
            self.answer(landing, CallerAnswer::Refused(Uncoordinated::Unavailable));
            self.next(now);
        }
    }
}
