//! A caller that waits in a flight, and the channel on which it receives its answer.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::sync::{Notify, oneshot};

use super::{
    admission::Queueing,
    answer::{Answer, Arrival, Delivery, Work, WorkResult},
    batch::BatchTicket,
    budget::Reservation,
    call::{Call, CallKind},
    in_caller::Poller,
    nesting::LedKeys,
    own_refresh::{OwnRefresh, Trigger},
    permit_slot::NestedCall,
};
use crate::{
    monitor::CallerSpan,
    protocol::flight::{CallerId, Timing},
};

/// A caller that waits for its answer.
pub(crate) struct Waiter<T> {
    /// The caller's own work, until it starts.
    pub(super) work: Option<Work<T>>,
    pub(super) terms: WorkTerms,
    pub(super) joining: Joining,
    pub(super) answer: AnswerSender<T>,
    /// Counts the caller against `max_waiters`.
    pub(super) reservation: Option<Reservation>,
    pub(super) ticket: Option<BatchTicket>,
    /// Dropping the last clone tells the work that its announcement has reached everybody.
    pub(super) unserved: Option<Arc<oneshot::Sender<()>>>,
}

/// How the work of a caller runs, if the flight chooses it.
pub(super) struct WorkTerms {
    pub(super) kind: CallKind,
    pub(super) timing: Timing,
    /// The limit for work that runs without a waiting caller.
    pub(super) max_detached: usize,
    pub(super) kept_detached: usize,
    pub(super) settle: Duration,
    /// `None` if the work needs no permit.
    pub(super) queueing: Option<Box<Queueing>>,
    /// The keys for which the caller itself runs work.
    pub(super) led: LedKeys,
    pub(super) span: CallerSpan,
    /// See [`Call::failed_elsewhere`].
    pub(super) failed_elsewhere: Option<Arc<Notify>>,
    /// See [`Call::own_refresh`].
    pub(super) own_refresh: Option<OwnRefresh>,
    /// Set once the work is such a refresh.
    pub(super) trigger: Option<Trigger>,
    /// See [`Call::stays_in_requests`]. Such a caller also takes over the work of another request.
    pub(super) stays_in_requests: bool,
}

/// The circumstances in which a caller joins a flight.
#[derive(Clone)]
pub(crate) struct Joining {
    pub(crate) arrival: Arrival,
    /// The caller comes from a superseded flight of the key. It arrived before this flight existed, so each request to the store
    /// confirms it.
    pub(crate) rejoins: bool,
    /// Set if the caller is a part of work that holds a permit of the same limit. The caller keeps it alive.
    pub(crate) nested: Weak<NestedCall>,
}

impl<T> Waiter<T> {
    /// Returns the waiter for a call of the current task, and the receiver of its answer.
    pub(super) fn new(
        work: Work<T>,
        call: &Call,
        timing: Timing,
        ticket: Option<BatchTicket>,
        joining: Joining,
    ) -> (Self, oneshot::Receiver<Message<T>>) {
        let terms = WorkTerms {
            kind: call.kind,
            timing,
            max_detached: call.options.max_detached,
            kept_detached: call.options.kept_detached,
            settle: call.options.settle,
            queueing: Queueing::new(call, joining.nested.strong_count() > 0),
            led: LedKeys::current(),
            span: CallerSpan::current(),
            failed_elsewhere: call.failed_elsewhere.clone(),
            own_refresh: call.own_refresh.clone(),
            trigger: None,
            stays_in_requests: call.stays_in_requests,
        };
        let (answer, receiver) = AnswerSender::new();
        (Self { work: Some(work), terms, joining, answer, reservation: None, ticket, unserved: None }, receiver)
    }

    /// Returns whether its work may refresh a value that expires soon. A batch loads all its ids with one query, and the work of a
    /// strict caller runs only if it must. So does borrowed work, whose failure can abort the transaction of its caller. A caller that would
    /// wait for the refresh does not queue for a permit.
    pub(super) fn refreshes_early(&self) -> bool {
        let WorkTerms { kind, max_detached, queueing, own_refresh, .. } = &self.terms;
        let would_queue = || own_refresh.is_some() && queueing.as_ref().is_some_and(|queueing| queueing.has_queue());
        let runs_only_if_needed = kind.is_strict() || *kind == CallKind::Borrowed;
        self.ticket.is_none() && !runs_only_if_needed && *max_detached > 0 && !would_queue()
    }

    /// Takes the work out of a caller that is answered, for a refresh that nobody waits for.
    pub(super) fn for_refresh(&mut self) -> Self {
        let own = &mut self.terms;
        let terms = WorkTerms {
            kind: if own.kind == CallKind::Job { CallKind::Job } else { CallKind::Plain },
            queueing: own.queueing.take(),
            led: own.led.clone(),
            span: own.span.clone(),
            failed_elsewhere: None,
            own_refresh: None,
            trigger: own.trigger.take(),
            ..*own
        };
        let joining = Joining { rejoins: false, nested: Weak::new(), ..self.joining };
        let (answer, _) = AnswerSender::new();
        Self { work: self.work.take(), terms, joining, answer, reservation: None, ticket: None, unserved: None }
    }
}

/// The channel to a caller that waits.
pub(super) struct AnswerSender<T>(oneshot::Sender<Message<T>>);

pub(crate) enum Message<T> {
    Answer(Delivery<T>),
    /// The caller polls this work, and waits for the next message.
    Poller(Poller<WorkResult<T>>, oneshot::Receiver<Self>),
}

impl<T> AnswerSender<T> {
    pub(super) fn new() -> (Self, oneshot::Receiver<Message<T>>) {
        let (sender, receiver) = oneshot::channel();
        (Self(sender), receiver)
    }

    /// Sends the answer, unless the caller has left.
    pub(super) fn send(self, answer: Answer<T>) {
        self.deliver(Ok(answer));
    }

    pub(super) fn deliver(self, delivery: Delivery<T>) {
        drop(self.0.send(Message::Answer(delivery)));
    }

    /// Waits until the caller has left.
    pub(super) async fn closed(&mut self) {
        self.0.closed().await;
    }

    /// Takes the channel to the caller, in order to [send it work](PollerSender::send). Its answer will follow on a new one.
    pub(super) fn for_poller(&mut self) -> PollerSender<T> {
        let (next, receiver) = Self::new();
        PollerSender::Waiting(mem::replace(self, next), receiver)
    }
}

/// The channel to a caller that will poll work.
pub(super) enum PollerSender<T> {
    /// It waits for its answer.
    Waiting(AnswerSender<T>, oneshot::Receiver<Message<T>>),
    /// It has its answer, and has triggered this refresh.
    Trigger(Trigger),
}

impl<T: Send + 'static> PollerSender<T> {
    pub(super) fn send(self, poller: Poller<WorkResult<T>>) {
        match self {
            Self::Waiting(caller, next) => drop(caller.0.send(Message::Poller(poller, next))),
            Self::Trigger(trigger) => trigger.send(poller.into_future()),
        }
    }
}

/// The caller that starts a flight.
const FIRST: CallerId = 1;

/// A map of callers that needs no allocation for the first one. Most flights have no other.
pub(crate) struct Callers<W> {
    first: Option<W>,
    /// A map reserves room for more callers than it has, so it contains only pointers.
    others: BTreeMap<CallerId, Box<W>>,
}

impl<W> Default for Callers<W> {
    fn default() -> Self {
        Self { first: None, others: BTreeMap::new() }
    }
}

impl<W> Callers<W> {
    pub(crate) fn insert(&mut self, caller: CallerId, waiter: W) {
        if caller == FIRST {
            self.first = Some(waiter);
        } else {
            self.others.insert(caller, Box::new(waiter));
        }
    }

    pub(crate) fn remove(&mut self, caller: CallerId) -> Option<W> {
        if caller == FIRST { self.first.take() } else { self.others.remove(&caller).map(|waiter| *waiter) }
    }

    pub(crate) fn get_mut(&mut self, caller: CallerId) -> Option<&mut W> {
        if caller == FIRST { self.first.as_mut() } else { self.others.get_mut(&caller).map(Box::as_mut) }
    }

    /// Returns this caller if no other one has waited for longer.
    pub(crate) fn if_first(&self, caller: CallerId) -> Option<&W> {
        match &self.first {
            Some(first) => (caller == FIRST).then_some(first),
            None => self.others.first_key_value().filter(|(id, _)| **id == caller).map(|(_, waiter)| &**waiter),
        }
    }

    /// Returns the number of callers that joined a running flight.
    pub(crate) fn joined(&self) -> usize {
        self.others.len()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &W> {
        self.first.iter().chain(self.others.values().map(Box::as_ref))
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut W> {
        self.first.iter_mut().chain(self.others.values_mut().map(Box::as_mut))
    }

    pub(crate) fn newest_first(&mut self) -> impl Iterator<Item = (CallerId, &mut W)> {
        let others = self.others.iter_mut().rev().map(|(caller, waiter)| (*caller, &mut **waiter));
        others.chain(self.first.iter_mut().map(|first| (FIRST, first)))
    }

    pub(crate) fn values_up_to(&mut self, last: CallerId) -> impl Iterator<Item = &mut W> {
        self.first.iter_mut().chain(self.others.range_mut(..=last).map(|(_, waiter)| &mut **waiter))
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = W> {
        self.first.into_iter().chain(self.others.into_values().map(|waiter| *waiter))
    }
}
