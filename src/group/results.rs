//! The results that the answers of a flight refer to.

use std::sync::Arc;

use super::{
    answer::{Announcement, Answer, Source, StoredValue, Work},
    execution::{Ended, Execution},
};
use crate::{
    backend::Tags,
    monitor::{CallerSpan, RequestOutcome},
    protocol::flight::{CallerAnswer, CallerId, Origin},
};

/// The last results of one flight.
pub(super) struct Results<T> {
    /// The work that ended last.
    pub(super) ended: Option<Ended<T>>,
    /// The last value of another replica or from the store.
    pub(super) found: Option<StoredValue<T>>,
    /// The value that callers receive while the work refreshes it.
    pub(super) stale: Option<StoredValue<T>>,
    /// The newest offer of another replica.
    pub(super) offer: Option<Box<Announcement>>,
}

impl<T> Default for Results<T> {
    fn default() -> Self {
        Self { ended: None, found: None, stale: None, offer: None }
    }
}

impl<T: Clone + Send + 'static> Results<T> {
    /// Returns the answer for a caller. `work` is its own, unless it has started.
    pub(super) fn answer(
        &mut self,
        caller: CallerId,
        work: Option<Work<T>>,
        answer: CallerAnswer,
        announced: Option<&Announcement>,
    ) -> Answer<T> {
        let stored = |stored: &Option<StoredValue<T>>| {
            let stored = stored.as_ref().expect("the answer refers to a stored value");
            (stored.value.clone(), stored.stored_at.elapsed())
        };
        match answer {
            CallerAnswer::Value(origin @ (Origin::Computed(_) | Origin::Landed | Origin::Uncoordinated(_))) => {
                let ended = self.ended.as_ref().expect("the answer refers to ended work");
                if let Some(error) = &ended.error {
                    // The caller whose work has started receives its error from there.
                    return work.map_or(Answer::NotShared, |work| Answer::Error(Arc::clone(error), work));
                }
                let (value, _) = ended.value.as_ref().expect("the answer refers to work with a value");
                let source = match origin {
                    Origin::Uncoordinated(reason) => Source::Uncoordinated(reason),
                    _ if ended.caller == caller => Source::Led,
                    _ => Source::JoinedHere,
                };
                Answer::Value(value.clone(), source)
            }
            CallerAnswer::Value(Origin::Elsewhere) => Answer::Value(stored(&self.found).0, Source::JoinedElsewhere),
            CallerAnswer::Value(Origin::Stored) => {
                let (value, age) = stored(&self.found);
                Answer::Value(value, Source::Hit { age })
            }
            CallerAnswer::Stale => {
                let (value, age) = stored(&self.stale);
                let copy = self.stale.as_ref().filter(|stale| stale.is_outage_copy);
                Answer::Value(value, copy.map_or(Source::Stale { age }, StoredValue::source))
            }
            CallerAnswer::Running(reason) => Answer::Running(reason),
            CallerAnswer::Announced | CallerAnswer::Offered => {
                let announced = if answer == CallerAnswer::Offered { self.offer.as_deref() } else { announced };
                let announced = announced.expect("an announcement stays until it is delivered").clone();
                Answer::Announced(announced, work.expect("a caller whose work has started takes no announcement"))
            }
            CallerAnswer::NotShared => {
                let panic = self.ended.as_mut().and_then(|ended| ended.panic.take());
                panic.map_or(Answer::NotShared, Answer::Panicked)
            }
            CallerAnswer::Refused(reason) => Answer::Refused(reason),
            CallerAnswer::Outdated => unreachable!("the driver lets this caller join again"),
            CallerAnswer::Uncoordinated(reason) => {
                work.map_or(Answer::NotShared, |work| Answer::Uncoordinated(work, reason))
            }
        }
    }

    /// Returns the tags of a value that was read or announced some time ago. It can be purged meanwhile.
    pub(super) fn lasting_tags<'a>(
        &'a self,
        answer: CallerAnswer,
        announced: Option<&'a Announcement>,
    ) -> Option<&'a Tags> {
        match answer {
            CallerAnswer::Stale => self.stale.as_ref().map(|stale| &stale.tags),
            CallerAnswer::Announced => announced.map(|announced| &announced.tags),
            CallerAnswer::Offered => self.offer.as_ref().map(|offer| &offer.tags),
            CallerAnswer::Value(Origin::Computed(_) | Origin::Landed) => self.ended.as_ref().map(|ended| &ended.tags),
            CallerAnswer::Value(Origin::Stored | Origin::Elsewhere) => self.found.as_ref().map(|found| &found.tags),
            _ => None,
        }
    }

    /// Records the outcome of a caller, and links it to the work whose result it receives.
    pub(super) fn end_span(&self, span: CallerSpan, answer: &Answer<T>, running: Option<&Execution<T>>) {
        let (outcome, leader, trace) = match answer {
            Answer::Value(_, source @ Source::JoinedHere) => {
                ((*source).into(), self.ended.as_ref().map(|ended| &ended.trace), None)
            }
            Answer::Value(_, source @ Source::JoinedElsewhere) => {
                ((*source).into(), None, self.found.as_ref().and_then(|found| found.trace))
            }
            Answer::Error(..) => (RequestOutcome::Joined, self.ended.as_ref().map(|ended| &ended.trace), None),
            Answer::Value(_, source) => ((*source).into(), None, None),
            Answer::Announced(announced, _) => match announced.offer() {
                Some(head) => (RequestOutcome::Followed, None, head.trace),
                None => (RequestOutcome::Joined, running.map(|execution| &execution.trace), None),
            },
            Answer::Running(Some(reason)) | Answer::Uncoordinated(_, reason) | Answer::Refused(reason) => {
                (RequestOutcome::Bypassed(reason.label()), None, None)
            }
            Answer::Running(None) | Answer::NotShared | Answer::Panicked(_) => (RequestOutcome::Led, None, None),
            Answer::Outdated(..) => return,
        };
        span.end(outcome, leader, trace);
    }
}
