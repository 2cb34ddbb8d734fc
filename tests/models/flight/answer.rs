//! The checks of the answers to callers.

use super::{
    driver::{Checked, Driver},
    event::Event,
    world::{Address, Confirmation, Found, Person, S, Value},
};
use crate::{
    explore::Broken,
    protocol::flight::{CallerAnswer, CallerId, Origin, Uncoordinated},
};

impl Driver<'_> {
    pub(super) fn answer(&mut self, at: Address, caller: CallerId, answer: CallerAnswer) -> Checked {
        let person = core::mem::replace(&mut self.world.callers[caller as usize], Person::Gone);
        let Person::Waiting { at: home, joined, arrival, confirmation } = person else {
            return Err(Broken::new("once", "a caller that does not wait was answered"));
        };
        Broken::unless(home == at, "once", "a caller was answered by another flight")?;
        if self.setup.is_refresher(caller as usize) {
            return Ok(());
        }
        self.check_wait(joined, 3)?;
        let (_, strict) = self.setup.callers[caller as usize];
        let Some(holder) = self.world.holder(at) else { return Ok(()) };
        let done = holder.done;
        let ran = holder.ran;
        let found = holder.found.or(holder.noticed);
        let announced = holder.announced;
        let offer = holder.offer;
        let epoch = if holder.is_cut_off { arrival.notified } else { arrival.epoch };
        let value = match answer {
            CallerAnswer::Value(Origin::Computed(by)) => {
                let done = done.filter(|value| value.by == by);
                if by != caller {
                    self.trail.saw(Event::Joined);
                }
                done
            }
            // Only the caller of the work receives this answer.
            CallerAnswer::Value(Origin::Uncoordinated(_)) => done.filter(|value| value.by == caller as CallerId),
            CallerAnswer::Value(Origin::Landed) => {
                self.trail.saw(Event::Landed);
                done
            }
            CallerAnswer::Value(Origin::Elsewhere | Origin::Stored) => {
                found.map(|found| self.received(at, joined, found)).transpose()?
            }
            CallerAnswer::Outdated => {
                Broken::unless(confirmation != Confirmation::Owed, "I12", "a confirmed follower begins again")?;
                let has_left = self.world.replicas[at.replica].table != Some(at.flight);
                Broken::unless(has_left, "I11", "a superseded flight stays in the table")?;
                self.trail.saw(Event::Rejoined);
                return self.enter(caller as usize, arrival, true);
            }
            CallerAnswer::Stale => {
                self.trail.saw(Event::Stale);
                found.map(|found| found.value)
            }
            CallerAnswer::Running(_) => {
                let runs = holder.works.iter().any(|work| work.caller == caller && work.has_announced);
                return Broken::unless(runs, "value", "there was no announcement");
            }
            CallerAnswer::Announced => {
                self.trail.saw(Event::TookAnnouncement);
                announced
            }
            CallerAnswer::Offered => {
                Broken::unless(!strict, "strict", "a strict caller received a result that is not stored")?;
                self.trail.saw(Event::TookOffer);
                offer.map(|(_, value)| value)
            }
            CallerAnswer::NotShared => {
                return Broken::unless(
                    ran == Some(caller),
                    "I7",
                    "a caller was answered with the outcome of other work",
                );
            }
            CallerAnswer::Uncoordinated(reason) => {
                Broken::unless(!strict, "strict", "a strict caller was released")?;
                self.check_wait(joined, 2)?;
                let is_unshared = matches!(reason, Uncoordinated::Uncacheable | Uncoordinated::Poisoned);
                let expected = is_unshared && self.world.ledger.unshared > 1;
                Broken::unless(expected, "I7", "a caller was released without a reason")?;
                self.trail.saw(Event::Released);
                return Ok(());
            }
            CallerAnswer::Refused(refused) => {
                Broken::unless(strict, "strict", "a caller that is not strict was refused")?;
                self.trail.saw(Event::Refused);
                let reason = match refused {
                    Uncoordinated::Uncacheable | Uncoordinated::Poisoned => self.world.ledger.troubled,
                    _ => {
                        !self.setup.prompt
                            || self.world.faults.iter().zip(self.setup.faults).any(|(left, (_, all))| left < all)
                    }
                };
                return Broken::unless(reason, "I7", "a strict caller was refused without a reason");
            }
        };
        let Some(value) = value else { return Err(Broken::new("value", "a value without work")) };
        if let Some(since) = value.failed_since {
            self.trail.saw(Event::FailureShared);
            // Of three failures, the notice about the first one may have been on its way when the caller joined.
            let failures = self.world.ledger.failures - arrival.failures;
            Broken::unless(failures > 1, "I10", "a failure reached a caller before others had tried")?;
            Broken::unless(joined <= since, "I10", "a failure reached a caller that joined after the work began")?;
            Broken::unless(value.by != caller, "I7", "a caller received its own failure as a value")?;
        }
        Broken::unless(value.epoch >= epoch, "I11", "the value is older than an invalidation before the caller")
    }

    /// Checks that a caller has waited for no more than this many executions.
    pub(super) fn check_wait(&self, joined: u64, executions: u64) -> Checked {
        let is_bounded = !self.setup.timed || self.world.now - joined <= executions * S;
        Broken::unless(is_bounded, "I13", "a caller waits for more than three executions, its own included")
    }

    /// Checks that a record which is not fresh goes to callers that joined before it was stored. The delay of the reply or
    /// the notice is tolerated.
    fn received(&mut self, at: Address, joined: u64, found: Found) -> Result<Value, Broken> {
        let now = self.world.now;
        if self.world.handed_over.iter().any(|other| other.fence == found.fence) {
            self.trail.saw(Event::HandedOver);
        }
        let Some(holder) = self.world.holder(at) else { return Ok(found.value) };
        let landed = holder.landed.filter(|(fence, _)| *fence == found.fence).map_or(0, |(_, at)| at);
        self.trail.saw(match (found.fresh, self.setup.lifetimes.fresh.is_zero()) {
            (true, true) => Event::CameWithMessage,
            (true, false) => Event::HitFresh,
            (false, _) => Event::HitFollowed,
        });
        let slack = 1000;
        let delivery = now - found.sent;
        let waited = joined <= (found.stored + delivery).max(landed) + slack;
        Broken::unless(waited || found.fresh, "I5", "a record reached a caller that joined after it was stored")?;
        Ok(found.value)
    }
}
