//! The part of a driver that keeps the values of a flight, and gives them to its callers unless they were purged.
//!
//! The protocol decides who receives which kind of answer, but knows neither values nor tags. So the last check is here: a caller must not
//! receive a value that was purged before it arrived.

use std::sync::Arc;

use tokio::time::Instant;

use super::action::Answered;
use crate::{
    backend::{Fence, Found, Ledger, Lifetimes, Provenance, Stamp, Subject, Use},
    engine::{
        answer::{Announcement, Answer, Arrival, Delivery, Outdated, SetFreshTime, Source, StoredValue, TagsOf, Work},
        execution::Ended,
        local_flight::LocalFlight,
        nesting::LedKeys,
        store_client::StoreReply,
        table::TableFlight,
        waiter::{Joining, Waiter},
        window::Window,
    },
    key::Key,
    monitor::{CallerSpan, RequestOutcome, WorkTrace},
    protocol::{
        flight::{CallerAnswer, CallerId, Input, Origin, Uncoordinated},
        lease::{Begun, RecordInfo},
    },
};

/// A value that may have been invalidated since it was produced, and its record if it is complete.
type Lasting<'a> = (Subject<'a, Key>, Option<RecordInfo>);

/// The last results of one flight.
pub(in crate::engine) struct Results<T> {
    /// The work that ended last.
    ended: Option<Box<Ended<T>>>,
    /// The last value of another replica or from the store.
    found: Option<Box<StoredValue<T>>>,
    /// The value that callers receive while the work refreshes it, or instead of the work during an outage.
    stale: Option<Box<StoredValue<T>>>,
    /// The newest offer of another replica.
    offer: Option<Box<Announcement>>,
    pub(super) ledger: Arc<Ledger>,
    tags: Arc<TagsOf<T>>,
    set_fresh_time: Option<SetFreshTime<T>>,
    /// What was known when the store first answered a begin. No newer purge was acknowledged before this flight existed.
    first_reply: Option<Stamp>,
    /// The flight that is led or followed.
    running: Option<Fence>,
}

impl<T: Clone + Send + 'static> Results<T> {
    pub(in crate::engine) fn new(
        ledger: Arc<Ledger>,
        tags: Arc<TagsOf<T>>,
        set_fresh_time: Option<SetFreshTime<T>>,
    ) -> Self {
        Self {
            ended: None,
            found: None,
            stale: None,
            offer: None,
            ledger,
            tags,
            set_fresh_time,
            first_reply: None,
            running: None,
        }
    }

    /// Returns the results of another flight, which refreshes a value of this flight.
    pub(super) fn for_refresh(&self) -> Self {
        Self::new(Arc::clone(&self.ledger), Arc::clone(&self.tags), self.set_fresh_time)
    }

    /// Adds the tags of the value to a result.
    pub(super) fn add_tags(&self, ended: &mut Ended<T>, window: &Window) {
        if let Some((value, _)) = &ended.value {
            let mut tags = (self.tags)(value);
            tags.append(&mut ended.tags.tags);
            ended.tags = window.tags(tags);
        }
    }

    pub(super) fn ended(&self) -> Option<&Ended<T>> {
        self.ended.as_deref()
    }

    pub(super) fn set_ended(&mut self, ended: Ended<T>) {
        self.ended = Some(Box::new(ended));
    }

    pub(super) fn stale(&self) -> Option<&StoredValue<T>> {
        self.stale.as_deref()
    }

    pub(super) fn set_stale(&mut self, stale: Option<StoredValue<T>>) {
        self.stale = stale.map(Box::new);
    }

    /// Returns the fence of the value from the store, if it should be refreshed before it expires.
    pub(super) fn expiring_fence(&self) -> Option<Fence> {
        let found = self.found.as_ref()?;
        (found.expires_soon && self.ledger.judge(found.subject(None), Use::Hit).is_kept()).then_some(found.fence)
    }

    /// Keeps the value in a reply. If its request has asked for the purges, the callers up to `asked_for` now know them.
    pub(super) fn note_reply(&mut self, reply: StoreReply<T>, asked_for: Option<CallerId>, flight: &LocalFlight<T>) {
        if let StoreReply::Begun { begun: Ok(begun), .. } = &reply {
            self.running = match begun {
                Begun::Lead { fence, .. } | Begun::Follow { fence, .. } => Some(*fence),
                _ => None,
            };
        }
        let learned = Stamp { running: self.running, ..self.ledger.stamp() };
        if let Some(last_caller) = asked_for
            && reply.confirms()
        {
            flight.state().learn_purges(last_caller, learned, self.first_reply);
        }

        let StoreReply::Begun { begun, value, .. } = reply else { return };
        if begun.is_ok() {
            self.first_reply.get_or_insert(learned);
        }
        match begun {
            Ok(Begun::Hit(_)) => self.found = value.map(Box::new),
            _ => self.stale = value.map(Box::new),
        }
    }

    /// Keeps the result that came with a notice. Returns `None` if it is of no use.
    pub(super) fn note_landed(
        &mut self,
        found: Found,
        decode: impl FnOnce(&Found) -> Option<StoredValue<T>>,
    ) -> Option<()> {
        // The result of an older flight can arrive after that of a later one, which callers may still need.
        if self.found.as_ref().is_some_and(|last| last.fence > found.fence) {
            return None;
        }
        self.found = Some(Box::new(decode(&found)?));
        Some(())
    }

    /// Passes an offer to the flight, if a caller can take it. Otherwise the callers wait, which makes the leader end its flight.
    pub(super) fn note_offer(&mut self, head: Found, flight: &TableFlight<T>) {
        let known = self.offer.as_ref().and_then(|known| known.offer());
        let takes = |waiter: &Waiter<T>| {
            let offer = Subject::Result(&head.tags, Provenance::Flight(head.fence), Some(&flight.key));
            waiter.terms.kind.is_request() && self.may_receive((offer, None), waiter.joining.arrival)
        };
        let is_silent = flight.state().silent_leader == head.fence;
        if is_silent
            || known.is_some_and(|known| known.fence > head.fence)
            || !flight.state().waiters.values().any(takes)
        {
            return;
        }

        let fence = head.fence;
        self.offer = Some(Box::new(Announcement::of_offer(head)));
        flight.handle(Input::Offered(fence));
    }

    /// Sends each caller its answer, or sends it to another flight if the value is purged. `running` is the trace of the running work.
    pub(super) fn answer(&mut self, answered: Answered<T>, flight: &TableFlight<T>, running: Option<&WorkTrace>) {
        let Answered { waiters, answer, announced } = answered;
        for (caller, waiter) in waiters {
            let arrival = self.arrival(&waiter.joining);
            let is_valid = || {
                self.lasting(&flight.key, answer, announced.as_ref())
                    .is_none_or(|value| self.may_receive(value, arrival))
            };
            let is_outrun = waiter.work.is_none() && is_from_other_work(caller, answer);
            // A request has its own channel to its work. The caller of a group is answered when its work, which is detached next, ends.
            if is_outrun && !waiter.terms.kind.is_request() && (self.is_error(answer) || !is_valid()) {
                flight.state().waiters.insert(caller, waiter);
                continue;
            }

            let Waiter { work, terms, answer: sender, reservation, ticket, unserved: _unserved, .. } = waiter;
            let delivery = match work {
                Some(work) if answer == CallerAnswer::Outdated => Err(Outdated { work, arrival }),
                Some(work) if !is_valid() => {
                    flight.supersede();
                    Err(Outdated { work, arrival })
                }
                // A concurrent execution has produced the invalid result, so this caller waits for its own work.
                None if is_outrun && !is_valid() => Ok(Answer::NotShared),
                work => {
                    let mut value = self.value_for(caller, work, answer, announced.as_ref());
                    self.apply_fresh_time(&flight.key, &mut value, answer, &terms.led);
                    Ok(value)
                }
            };

            self.end_span(terms.span, &delivery, running);
            // Released before the answer is sent, because the caller may call again immediately, and must find its place free.
            drop((reservation, ticket));
            sender.deliver(delivery);
        }
    }

    fn is_error(&self, answer: CallerAnswer) -> bool {
        matches!(answer, CallerAnswer::Value(Origin::Computed(_))) && self.ended().is_some_and(|it| it.error.is_some())
    }

    /// Tells a response its fresh time. For the value of a group, it tells the `outer` work that has asked for it.
    fn apply_fresh_time(&self, key: &Key, answer: &mut Answer<T>, kind: CallerAnswer, outer: &LedKeys) {
        if let Answer::Value(value, _) = answer
            && (self.set_fresh_time.is_some() || !outer.is_empty())
            && let Some((result, Some(record))) = self.lasting(key, kind, None)
        {
            let fresh = self.ledger.fresh_time(result, record);
            match self.set_fresh_time {
                Some(set) => set(value, fresh),
                None => fresh.derived(record.age).into_iter().for_each(|ttl| outer.limit_ttl(ttl)),
            }
        }
    }

    fn may_receive(&self, (value, record): Lasting<'_>, caller: Arrival) -> bool {
        self.ledger.judge(value, Use::Join(caller.stamp, record.as_ref())).is_usable()
    }

    /// Returns what is known about the writes before a caller arrived.
    fn arrival(&self, joining: &Joining) -> Arrival {
        let mut arrival = joining.arrival;
        // A caller that rejoins is confirmed by a `begin` from before it joined, so no reply has told it about the purges.
        if let Some(first) = self.first_reply
            && joining.rejoins
            && !arrival.is_complete
        {
            arrival.stamp.purge = arrival.stamp.purge.max(first.purge);
            arrival.stamp.running = arrival.stamp.running.or(first.running);
        }
        arrival
    }

    /// Returns the answer for a caller. `work` is its own, unless it has started.
    fn value_for(
        &mut self,
        caller: CallerId,
        work: Option<Work<T>>,
        answer: CallerAnswer,
        announced: Option<&Announcement>,
    ) -> Answer<T> {
        let stored = |stored: &Option<Box<StoredValue<T>>>| {
            let stored = stored.as_ref().expect("the answer refers to a stored value");
            (stored.value.clone(), stored.stored_at.elapsed())
        };
        match answer {
            CallerAnswer::Value(origin @ (Origin::Computed(_) | Origin::Landed | Origin::Uncoordinated(_))) => {
                let ended = self.ended.as_ref().expect("the answer refers to ended work");
                if let Some(error) = &ended.error {
                    // The caller whose work has started receives its error from there.
                    let Some(work) = work else { return Answer::NotShared };
                    return Answer::Uncoordinated(work, Uncoordinated::Poisoned, Some(Arc::clone(error)));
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
                let copy = self.stale.as_deref().filter(|stale| stale.is_outage_copy);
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
            CallerAnswer::Outdated => unreachable!("such a caller joins again"),
            CallerAnswer::Uncoordinated(reason) => {
                work.map_or(Answer::NotShared, |work| Answer::Uncoordinated(work, reason, None))
            }
        }
    }

    /// Returns the value of an answer, if it was read or announced some time ago. It can be purged meanwhile.
    fn lasting<'a>(
        &'a self,
        key: &'a Key,
        answer: CallerAnswer,
        announced: Option<&'a Announcement>,
    ) -> Option<Lasting<'a>> {
        let record = |since: Instant, lifetimes| RecordInfo { fence: Fence::NONE, age: since.elapsed(), lifetimes };
        let of_announcement = |it: &'a Announcement| (Subject::Result(&it.tags, it.provenance, Some(key)), None);
        let of_stored = |stored: &'a StoredValue<T>| {
            let lifetimes = Lifetimes { fresh: stored.fresh, stale: stored.stale, ..Lifetimes::default() };
            (stored.subject(Some(key)), Some(record(stored.stored_at, lifetimes)))
        };
        let of_work = |ended: &'a Ended<T>| {
            let record = ended.value.as_ref().map(|(_, lifetimes)| record(ended.at, *lifetimes));
            (Subject::Result(&ended.tags, ended.provenance, Some(key)), record)
        };

        match answer {
            CallerAnswer::Stale => self.stale.as_deref().map(of_stored),
            CallerAnswer::Announced => announced.map(of_announcement),
            CallerAnswer::Offered => self.offer.as_deref().map(of_announcement),
            CallerAnswer::Value(Origin::Computed(_) | Origin::Landed) => self.ended.as_deref().map(of_work),
            CallerAnswer::Value(Origin::Stored | Origin::Elsewhere) => self.found.as_deref().map(of_stored),
            _ => None,
        }
    }

    /// Records the outcome of a caller, and links it to the work whose result it receives.
    fn end_span(&self, span: CallerSpan, delivery: &Delivery<T>, running: Option<&WorkTrace>) {
        let Ok(answer) = delivery else { return };
        let (outcome, leader, trace) = match answer {
            Answer::Value(_, source @ Source::JoinedHere) => {
                ((*source).into(), self.ended.as_ref().map(|ended| &ended.trace), None)
            }
            Answer::Value(_, source @ Source::JoinedElsewhere) => {
                ((*source).into(), None, self.found.as_ref().and_then(|found| found.trace))
            }
            Answer::Uncoordinated(_, _, Some(_)) => {
                (RequestOutcome::Joined, self.ended.as_ref().map(|ended| &ended.trace), None)
            }
            Answer::Value(_, source) => ((*source).into(), None, None),
            Answer::Announced(announced, _) => match announced.offer() {
                Some(head) => (RequestOutcome::Followed, None, head.trace),
                None => (RequestOutcome::Joined, running, None),
            },
            Answer::Running(Some(reason)) | Answer::Uncoordinated(_, reason, None) | Answer::Refused(reason) => {
                (RequestOutcome::Bypassed(reason.label()), None, None)
            }
            Answer::Running(None) | Answer::NotShared | Answer::Panicked(_) => (RequestOutcome::Led, None, None),
        };
        span.end(outcome, leader, trace);
    }
}

fn is_from_other_work(caller: CallerId, answer: CallerAnswer) -> bool {
    match answer {
        CallerAnswer::Value(Origin::Computed(by)) => by != caller,
        answer => answer == CallerAnswer::Value(Origin::Elsewhere),
    }
}
