//! Asking the store, and following another replica.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{
    super::lease::{Begun, FAILURES, Fence, Notice, RecordInfo},
    Ancestors, Attempt, CallerAnswer, Flight, Instant, Origin, Output, Unanswered, Uncoordinated, is_refreshed_by,
    is_within,
    lead::Runners,
    phase::{Caller, Followed, Hedge, Leading, Offer, Others, Phase, Renewal},
};

/// The store rounds ages down to milliseconds. A record may therefore be this much older.
const AGE_SLACK: Duration = Duration::from_millis(1);

impl Flight {
    /// Sends a begin, unless the budget for the store is spent. A flight has one begin at a time: an abandoned one is
    /// waited for again.
    pub(super) fn begin(&mut self, now: Instant) {
        self.end_handover(false);
        let left = self.timing.budget.saturating_sub(self.spent);
        // Otherwise each caller in turn would wait for a store that hangs.
        let is_late = self.abandoned.is_some_and(|(_, sent)| now.since(sent) >= self.timing.budget);
        if left.is_zero() || is_late {
            return self.lead_uncoordinated(now, Uncoordinated::Unavailable);
        }
        self.send_begin(now, now.after(left), None);
    }

    /// Asks the store if the leader of a followed flight still lives.
    pub(super) fn check(&mut self, now: Instant, flight: Followed) {
        // The timer may have fired late, and the store needs time to answer.
        let until = flight.trusted_until.max(now.after(self.timing.budget));
        self.send_begin(now, until, Some(flight));
    }

    fn send_begin(&mut self, now: Instant, until: Instant, followed: Option<Followed>) {
        self.is_refused = false;
        if let Some((attempt, sent)) = self.abandoned.take() {
            self.phase = Phase::Beginning { attempt, sent, since: now, until, followed };
            return;
        }
        self.attempts = self.attempts.wrapping_add(1);
        let attempt = self.attempts;
        self.phase = Phase::Beginning { attempt, sent: now, since: now, until, followed };
        let expects_record = followed.is_none();
        let is_superseded = self.superseded > Fence::NONE && self.superseded == self.followed;
        self.outputs.push_back(Output::Begin { attempt, followed: self.followed, expects_record, is_superseded });
    }

    /// Lets callers run their own work if other work waits for them.
    fn release_nested(&mut self, is_nested: impl Fn(&Ancestors) -> bool) {
        let nested = self.callers_where(|_, caller| is_nested(&caller.within));
        self.answer(nested, CallerAnswer::Uncoordinated(Uncoordinated::Nested));
    }

    pub(super) fn begun(&mut self, now: Instant, attempt: Attempt, begun: Result<Begun, Unanswered>) {
        // The store does not count the failures of superseded flights.
        let reported = self.failures.reported.take().and_then(|(of, count)| (of == attempt).then_some(count));
        let has_no_failures = reported == Some(0) && self.superseded == Fence::NONE;
        let (sent, since, followed) = match self.phase {
            Phase::Beginning { attempt: current, sent, since, followed, .. } if current == attempt => {
                (sent, since, followed)
            }
            _ => return self.begun_late(attempt, &begun),
        };

        if followed.is_none() {
            self.spent += now.since(since);
        }

        self.is_refused = begun.is_err_and(|failure| failure.is_refused);
        if begun.is_ok() || self.is_refused {
            self.saw_record = None;
        }

        if self.is_early_refresh && !refreshes(&begun) {
            return self.skip_refresh(attempt, &begun);
        }

        if let Ok(begun) = &begun {
            self.compare_failures(begun, reported);
        }
        match begun {
            Ok(Begun::Hit(record)) => self.hit(now, record),
            Ok(Begun::Lead { fence, failures, is_uncacheable, previous, .. }) => {
                self.confirmed = self.asked;
                let lease = self.lease(attempt, fence, failures, sent);
                let others = match previous.filter(RecordInfo::is_usable) {
                    // The record has aged since the store read it.
                    Some(record) => Others::Stale(sent.after(record.usable_for())),
                    None if is_uncacheable => Others::Released,
                    None => Others::Wait,
                };
                self.lead(now, Ok(lease), others);
            }
            Ok(Begun::Follow { fence, .. }) if self.has_lost_queued_leader(fence) => self.start_over(),
            Ok(Begun::Follow { fence, left, .. }) => {
                self.confirmed = self.asked;
                self.followed = self.followed.max(fence);
                // The store replied, so reset the timeout budget. Otherwise polling a slow leader would look like an outage.
                self.spent = Duration::ZERO;
                let flight = Followed { fence, trusted_until: now.after(self.timing.trust) };
                self.phase = Phase::Following { flight, until: now.after(left.min(self.timing.trust / 2)) };
                self.release_nested(|within| is_within(within, fence));
                // A flight with an offer does not fail any more before its callers have their answer.
                if self.offer.is_some_and(|offer| offer.fence == fence) {
                    self.serve_offer(now);
                } else if self.awaited.is_none_or(|(awaited, _)| awaited != fence) {
                    let runners = if has_no_failures { Runners::ByOwnFailures } else { Runners::ByFailures };
                    self.follow_next_round(now, fence, runners);
                }
                if self.callers.is_empty() {
                    self.become_idle();
                }
            }
            Ok(Begun::Stale(record)) => {
                // The work that refreshes this record has a greater fence. It needs a new result from them.
                self.release_nested(|within| within.iter().any(|fence| *fence > record.fence));
                self.answer_up_to(self.asked, CallerAnswer::Stale);
                self.followed = Fence::NONE;
                self.reset_rounds();
                self.next(now);
            }
            Ok(Begun::Uncacheable(_)) => self.release_all(),
            Ok(Begun::Poisoned) => {
                if self.followed > Fence::NONE {
                    self.failures.in_a_row = self.failures.in_a_row.max(FAILURES);
                }
                self.lead_uncoordinated(now, Uncoordinated::Poisoned);
            }
            Err(Unanswered { obstacle: Some(obstacle), .. }) => {
                // A result without a TTL is only for its followers, so later callers must not ask for it.
                self.followed = Fence::NONE;
                self.lead_uncoordinated(now, obstacle);
            }
            Err(Unanswered { may_have_run, .. }) => {
                if may_have_run {
                    self.outputs.push_back(Output::GiveBack { attempt });
                }
                let until = now.after(self.timing.trust / 16);
                match followed {
                    // A lost connection is soon replaced.
                    Some(flight) if until < flight.trusted_until => self.phase = Phase::Following { flight, until },
                    _ => self.lead_uncoordinated(now, Uncoordinated::Unavailable),
                }
            }
        }
    }

    /// Returns whether a write has ended the followed flight in the queue, and `next` has replaced it.
    ///
    /// Newer callers on this replica may lead that flight. It only gets the place of the older callers if they join it.
    fn has_lost_queued_leader(&self, next: Fence) -> bool {
        let is_replaced = self.superseded > Fence::NONE && self.superseded == self.followed && next > self.followed;
        // A caller that rejoins counts as having outlasted one round.
        is_replaced && self.awaited.is_none() && self.callers.values().all(|caller| caller.outlasted <= 1)
    }

    /// Starts to wait for another flight. Its failure would stay on its own replica, so no caller spends its last round on it.
    fn follow_next_round(&mut self, now: Instant, fence: Fence, runners: Runners) {
        self.count_followed_round(now);
        self.release_last_round(&BTreeSet::new());
        if self.callers_in_last_round().is_empty() {
            self.awaited = Some((fence, now));
        } else {
            self.lead_with(now, Err(Uncoordinated::Poisoned), Others::Wait, runners);
            // Later callers cannot receive the result of work without a lease, and a healthy leader is there for them to follow.
            if runners == Runners::ByOwnFailures {
                self.leave_table();
            }
        }
    }

    /// Ends an early refresh without work: the record was replaced or deleted, or another replica refreshes it.
    fn skip_refresh(&mut self, attempt: Attempt, begun: &Result<Begun, Unanswered>) {
        if let Ok(Begun::Lead { .. }) | Err(Unanswered { may_have_run: true, .. }) = begun {
            self.outputs.push_back(Output::GiveBack { attempt });
        }
        self.answer_all(CallerAnswer::NotShared);
        self.become_idle();
    }

    /// Lets all callers run their own work, because the result cannot be shared.
    pub(super) fn release_all(&mut self) {
        self.release_others(&BTreeSet::new());
        self.become_idle();
    }

    /// Handles the answer to an abandoned begin. Work that has started meanwhile cannot use the lease, because an invalidation between
    /// the two would go unnoticed.
    fn begun_late(&mut self, attempt: Attempt, begun: &Result<Begun, Unanswered>) {
        let is_abandoned = self.abandoned.take_if(|(abandoned, _)| *abandoned == attempt).is_some();
        if is_abandoned && matches!(begun, Ok(Begun::Lead { .. }) | Err(Unanswered { may_have_run: true, .. })) {
            self.outputs.push_back(Output::GiveBack { attempt });
        }
    }

    /// Answers with a stored record. One that is not fresh is only for callers that joined before it was stored.
    ///
    /// Callers that joined after the read was sent share the next one: the record may have been invalidated before they arrived.
    fn hit(&mut self, now: Instant, record: RecordInfo) {
        self.release_nested(|within| is_refreshed_by(within, record.fence));
        let mut stored = now.before(record.age).after(AGE_SLACK);
        if let Some((fence, at)) = self.landed
            && fence == record.fence
        {
            // Callers that joined while the notice was on its way have waited for this result. Not so if the process was paused meanwhile.
            stored = at.clamp(stored, stored.after(self.timing.budget));
        }

        let origin = if self.followed > Fence::NONE { Origin::Elsewhere } else { Origin::Stored };
        let is_in_time = |caller: &Caller| record.is_fresh() || caller.joined <= stored;
        let served = self.callers_where(|_, caller| caller.position <= self.asked && is_in_time(caller));
        if !served.is_empty() {
            self.reset_rounds();
        }

        self.answer(served, CallerAnswer::Value(origin));

        // Only a follower is given a record that is not fresh.
        if record.is_fresh() || !self.callers.values().any(|caller| is_in_time(caller)) {
            self.followed = Fence::NONE;
        }

        self.next(now);
    }

    /// Gives the record of a notice to the confirmed callers. The others may still read it from the store.
    fn landed(&mut self, now: Instant, fence: Fence, record: Option<()>) {
        // Callers that joined after the first news of this result have not waited for it.
        self.landed = self.landed.filter(|(known, _)| *known == fence).or(Some((fence, now)));
        if record.is_some() {
            self.saw_record = Some(self.joins);
            self.answer_up_to(self.confirmed, CallerAnswer::Value(Origin::Elsewhere));
        }
    }

    /// Takes the result of another replica instead of waiting for the running work, which continues.
    pub(super) fn outrun(&mut self, now: Instant, fence: Fence, record: Option<()>) {
        self.withdraw_unstarted();
        self.followed = self.followed.max(fence);
        // A caller whose work has started cannot begin again, which a large record would need.
        if record.is_some() && matches!(self.led_under(), Some(Ok(_))) {
            self.release_unconfirmed_runners();
        } else {
            self.release_runners();
        }
        self.landed(now, fence, record);
        self.outputs.push_back(Output::Release);
        self.next(now);
    }

    pub(super) fn notified(&mut self, now: Instant, mut notice: Notice) {
        // It counts in any phase, because a check may be on its way. Callers that have just joined can still wait.
        if notice == Notice::ERROR {
            self.failures.unshareable = Some(Uncoordinated::Poisoned);
            notice = Notice::Retry;
        } else if notice == Notice::Retry && self.timing.is_borrowed {
            self.failures.interrupt();
        }

        // The notice that the leader has dropped its work can overtake the answer that grants the hedge.
        if let (Notice::Retry, Some((_, Hedge::Asked { may_inherit, .. }))) = (notice, &mut self.hedge) {
            *may_inherit = true;
        }

        // The leader has no result, so only the work of an impatient caller is left, and that work may fail too.
        if let Phase::Leading(Leading { lease: Err(Uncoordinated::WaitTimeout), runners, .. }) = &self.phase
            && !matches!(notice, Notice::Landed(..))
        {
            let runners = runners.clone();
            self.count_followed_round(now);
            self.release_last_round(&runners);
        }

        match (&mut self.phase, notice) {
            (
                &mut Phase::Beginning { attempt, sent, followed: Some(flight), .. },
                Notice::Landed(landed, record @ Some(())),
            ) if landed >= flight.fence => {
                self.landed(now, landed, record);
                if self.callers.is_empty() {
                    self.abandoned = Some((attempt, sent));
                    self.become_idle();
                }
            }
            (Phase::Following { flight, .. }, Notice::Landed(landed, record)) if landed >= flight.fence => {
                self.landed(now, landed, record);
                self.next(now);
            }
            // The leader was faster than the work of a caller that no longer waited for it.
            (
                Phase::Leading(Leading { lease: Err(Uncoordinated::WaitTimeout), .. }),
                Notice::Landed(landed, record),
            ) if landed >= self.followed && self.followed > Fence::NONE => self.outrun(now, landed, record),
            // A hedge shares the lease, and one of the two was faster.
            (Phase::Leading(Leading { lease: Ok(lease), .. }), Notice::Landed(landed, record))
                if landed == lease.fence =>
            {
                if record.is_some() {
                    return self.outrun(now, landed, record);
                }
                // A notice without a usable record proves nothing, so the store is asked.
                lease.renewal = Renewal::Due(now);
                self.landed = Some((landed, now));
            }
            (Phase::Following { .. }, Notice::Retry) => {
                self.has_failed = true;
                self.begin(now);
            }
            (Phase::Following { .. }, Notice::Invalidated) => self.follow_superseded(now),
            (Phase::Following { .. }, Notice::Uncacheable(_)) => self.release_all(),
            // The replica has another inbox since it connected again. The store must know it before it gives up on the leader.
            (Phase::Leading(Leading { lease: Ok(lease), .. }), Notice::Retry) if lease.renewal != Renewal::Ended => {
                lease.renewal = Renewal::Due(now);
            }
            // The notice may be older than the lease, or come from a purge of everything. Only the store ends the lease of a job.
            (Phase::Leading(Leading { lease: Ok(lease), is_job: true, .. }), Notice::Invalidated) => {
                lease.renewal = Renewal::Due(now);
            }
            (Phase::Leading(_), Notice::Invalidated) => self.supersede(),
            _ => {}
        }
    }
}

/// Returns whether the caller leads, and other callers receive the record meanwhile.
fn refreshes(begun: &Result<Begun, Unanswered>) -> bool {
    matches!(begun, Ok(Begun::Lead { previous: Some(record), .. }) if record.is_usable())
}

/// Following a flight of another replica that offers its result as a stream.
///
/// A caller takes the offer under the same condition as a result: it must be [confirmed](super::confirm) for that flight. The transfer is
/// not part of the protocol. If it fails, the caller joins again.
impl Flight {
    /// Notes an offer. It can arrive before the answer that names its flight.
    pub(super) fn offered(&mut self, now: Instant, fence: Fence) {
        if self.phase != Phase::Idle && self.offer.is_none_or(|known| known.fence < fence) {
            self.offer = Some(Offer { fence, joins: self.joins });
            self.yield_to_offer(now, fence);
            self.serve_offer(now);
        }
    }

    /// Gives the offer of the followed flight to the confirmed callers, and asks the store about the others.
    pub(super) fn serve_offer(&mut self, now: Instant) {
        let (&Phase::Following { flight, .. }, Some(offer)) = (&self.phase, self.offer) else { return };
        if offer.fence != flight.fence {
            return;
        }

        // Strict callers wait until the result is stored.
        let is_unconfirmed = |caller: &Caller, confirmed| !caller.strict && caller.position > confirmed;
        // The leader may end its flight as soon as this replica reads the stream. A check after that would confirm nobody.
        let waits = self
            .callers
            .values()
            .any(|caller| is_unconfirmed(caller, self.confirmed) && caller.position <= offer.joins);
        if !waits {
            let served = self.callers_where(|_, caller| !caller.strict && caller.position <= self.confirmed);
            self.answer(served, CallerAnswer::Offered);
        }

        if self.callers.values().any(|caller| is_unconfirmed(caller, self.confirmed)) {
            self.check(now, flight);
        } else if self.callers.is_empty() {
            self.become_idle();
        }
    }
}
