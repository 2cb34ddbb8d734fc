//! A caller that waits in a flight, and the channel on which it receives its answer.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Weak},
};

use tokio::sync::oneshot;

use super::{admission::Queueing, in_caller, nesting::LedKeys, permit_slot::NestedCall};
use crate::{
    group::{
        answer::{Answer, EarlierPurges, Work},
        batch::BatchTicket,
        budget::Reservation,
    },
    monitor::CallerSpan,
    protocol::flight::{CallerId, Timing},
};

/// A caller that waits for its answer.
pub(crate) struct Waiter<T> {
    /// The caller's own work, until it starts.
    pub(crate) work: Option<Work<T>>,
    pub(super) answer: AnswerSender<T>,
    /// Counts the caller against `max_waiters`.
    pub(crate) reservation: Option<Reservation>,
    pub(crate) ticket: Option<BatchTicket>,
    /// Its work may refresh a value that expires soon.
    pub(crate) refreshes_early: bool,
    /// The keys for which the caller itself runs work.
    pub(crate) led: LedKeys,
    pub(crate) span: CallerSpan,
    /// The time limits for its work.
    pub(crate) timing: Timing,
    /// The limit for work that runs without a waiting caller.
    pub(crate) max_detached: usize,
    pub(crate) earlier_purges: EarlierPurges,
    /// It arrived before this flight existed, so each request of the flight confirms it.
    pub(crate) rejoins: bool,
    /// Its work is that of [`run_strict`](crate::Group::run_strict).
    pub(crate) is_job: bool,
    pub(crate) polls_own_work: bool,
    pub(crate) takes_offers: bool,
    /// Dropping the last clone tells the work that its announcement has reached everybody.
    pub(crate) unserved: Option<Arc<oneshot::Sender<()>>>,
    /// `None` if its work needs no permit.
    pub(super) queueing: Option<Box<Queueing>>,
    pub(super) nested: Weak<NestedCall>,
}

impl<T> Waiter<T> {
    /// Takes the work out of a caller that is answered, for a refresh.
    pub(crate) fn for_refresh(&mut self) -> Self {
        Self {
            work: self.work.take(),
            answer: AnswerSender::new().0,
            reservation: None,
            ticket: None,
            refreshes_early: false,
            led: mem::take(&mut self.led),
            span: self.span.clone(),
            timing: self.timing,
            max_detached: self.max_detached,
            earlier_purges: self.earlier_purges,
            rejoins: false,
            is_job: self.is_job,
            polls_own_work: false,
            takes_offers: false,
            unserved: None,
            queueing: self.queueing.take(),
            nested: Weak::new(),
        }
    }
}

/// What is known about the time at which a caller arrived.
#[derive(Clone)]
pub(crate) struct Arrival {
    pub(crate) earlier_purges: EarlierPurges,
    /// It has been in another flight of the key, which has left the table since.
    pub(crate) rejoins: bool,
    /// It is a part of work that holds a permit of the same limit. The caller keeps it alive.
    pub(crate) nested: Weak<NestedCall>,
}

/// The way to a caller that waits.
pub(super) struct AnswerSender<T>(oneshot::Sender<Message<T>>);

pub(crate) enum Message<T> {
    Answer(Answer<T>),
    /// The caller polls its own work, and waits for the next message.
    Poller(in_caller::Poller<T>, oneshot::Receiver<Self>),
}

impl<T> AnswerSender<T> {
    pub(super) fn new() -> (Self, oneshot::Receiver<Message<T>>) {
        let (sender, receiver) = oneshot::channel();
        (Self(sender), receiver)
    }

    /// Sends the answer, unless the caller has left.
    pub(super) fn send(self, answer: Answer<T>) {
        drop(self.0.send(Message::Answer(answer)));
    }

    /// Waits until the caller has left.
    pub(super) async fn closed(&mut self) {
        self.0.closed().await;
    }

    /// Takes the way to the caller for [`poller`](PollerSender::send), and leaves a new one.
    pub(super) fn for_poller(&mut self) -> PollerSender<T> {
        let (next, receiver) = Self::new();
        PollerSender(mem::replace(self, next), receiver)
    }
}

/// The way to a caller that will poll its own work.
pub(super) struct PollerSender<T>(AnswerSender<T>, oneshot::Receiver<Message<T>>);

impl<T> PollerSender<T> {
    /// If the caller has left, the work moves into a task.
    pub(super) fn send(self, poller: in_caller::Poller<T>) {
        drop(self.0.0.send(Message::Poller(poller, self.1)));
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

    pub(crate) fn values_up_to(&mut self, last: CallerId) -> impl Iterator<Item = &mut W> {
        self.first.iter_mut().chain(self.others.range_mut(..=last).map(|(_, waiter)| &mut **waiter))
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = W> {
        self.first.into_iter().chain(self.others.into_values().map(|waiter| *waiter))
    }
}
