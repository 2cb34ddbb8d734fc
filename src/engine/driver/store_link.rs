//! The part of a driver that talks to the store: it sends requests, receives replies and messages, and decides how long to wait.

use std::{
    mem,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::Instant;

use super::action::StoreCommand;
use crate::{
    backend::{AnyBackend, Fence, Found, Lifetimes, Notice, Renewed, Watch},
    engine::{
        answer::StoredValue,
        call::CallKind,
        execution::Ended,
        local_flight::{FlightState, LocalFlight},
        patience::EXTENSION,
        store_client::{StoreClient, StoreFuture, StoreReply},
        table::TableFlight,
    },
    monitor::{LeaseEvent, lease},
    protocol::{
        flight::{CallerId, Input, Output, Timing},
        lease::Begun,
        time::{self, Local},
    },
};

/// The time by which a notice can arrive after the reply that it explains, because it uses another connection.
const LATE_NOTICE: Duration = Duration::from_millis(500);

/// The requests of one flight, and its watch for messages.
pub(super) struct StoreLink<T> {
    client: StoreClient<T>,
    /// The requests that are on their way, each with its [`asks_for`](StoreCommand::asks_for).
    requests: Vec<(StoreFuture<T>, Option<CallerId>)>,
    watch: Option<Watch>,
    /// The store is slow but answering, so callers wait until then although their budget is spent.
    extended_to: Option<Instant>,
    /// Another replica leads, and has sent no notice yet. If this replica receives the lease now, it has taken over from a dead leader.
    awaits_notice: bool,
    /// When a renewal has found the lease gone, unless an invalidation or a hedge has explained that since.
    lease_lost_at: Option<Instant>,
}

/// Something that has arrived from the store.
pub(super) enum StoreEvent<T> {
    /// With the [`asks_for`](StoreCommand::asks_for) of its request.
    Replied(StoreReply<T>, Option<CallerId>),
    Notified(Notice),
    /// The head of a stream on another replica.
    Offered(Box<Found>),
}

impl<T: Send + 'static> StoreLink<T> {
    pub(super) fn new(client: StoreClient<T>) -> Self {
        Self { client, requests: Vec::new(), watch: None, extended_to: None, awaits_notice: false, lease_lost_at: None }
    }

    /// Returns the client of another flight, which refreshes the record with this fence before it expires.
    pub(super) fn for_refresh(&self, fence: Fence) -> StoreClient<T> {
        self.client.refreshing(fence)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the time limits of the caller that has begun last, or whose work was chosen last.
    pub(super) fn timing(&self) -> Timing {
        self.client.timing
    }

    pub(super) fn timing_mut(&mut self) -> &mut Timing {
        &mut self.client.timing
    }

    pub(super) fn is_answering(&self) -> bool {
        self.client.is_answering(Duration::ZERO)
    }

    pub(super) fn backend(&self) -> &AnyBackend {
        self.client.backend()
    }

    /// Stops receiving messages until the next begin.
    pub(super) fn unwatch(&mut self) {
        self.watch = None;
    }

    pub(super) fn decode(&self, found: &Found) -> Option<StoredValue<T>> {
        self.client.decode(found)
    }

    /// Adds to a command what it needs to know about the waiting callers.
    pub(super) fn prepare(
        &mut self,
        state: &mut FlightState<T>,
        now: impl FnOnce() -> time::Instant<Local>,
        output: Output,
    ) -> StoreCommand {
        let timings = || state.waiters.values().map(|waiter| waiter.terms.timing);
        let first = timings().next();
        if let (Output::Begin { .. }, Some(first)) = (&output, first) {
            // Any of the callers may lead, and a strict one needs a longer first lease.
            let first_lease = timings().map(|timing| timing.first_lease).max().unwrap_or(first.first_lease);
            let is_borrowed = timings().any(|timing| timing.is_borrowed);
            self.client.timing = Timing { first_lease, is_borrowed, ..first };
            self.client.has_job_caller = timings().any(|timing| timing.is_job);
            state.flight.set_timing(now(), self.client.stretch());
        } else if let Output::Renew { .. } = output {
            state.flight.set_lease(self.client.stretch().lease);
        }

        // The reply to these commands can confirm callers, which must know by then which purges were acknowledged before they arrived.
        let confirms = matches!(
            output,
            Output::Begin { .. } | Output::Renew { .. } | Output::Hedge { .. } | Output::Complete { .. }
        );
        StoreCommand { output, asks_for: confirms.then(|| state.unsure_of_purges()).flatten() }
    }

    /// Sends a command. `ended` is the last result of the flight.
    pub(super) fn send(&mut self, command: StoreCommand, flight: &TableFlight<T>, ended: Option<&Ended<T>>) {
        let StoreCommand { output, asks_for } = command;
        let request = self.request(&output, flight, ended);
        let request = match (output, asks_for) {
            // No caller is left to confirm, so any sign of life from the leader will do.
            (Output::Begin { attempt, followed, expects_record: false, is_superseded: false }, None) => {
                self.client.check_leader(attempt, followed, request)
            }
            // A begin that reads a record reads the purges with it.
            (Output::Begin { expects_record: true, .. }, _) | (_, None) => request,
            (_, Some(_)) => self.client.with_purges(request),
        };
        self.requests.push((request, asks_for));
    }

    fn request(&mut self, output: &Output, flight: &TableFlight<T>, ended: Option<&Ended<T>>) -> StoreFuture<T> {
        let client = &mut self.client;
        let ended = || ended.expect("only the result of ended work is sent");
        match *output {
            Output::Begin { attempt, followed, expects_record, is_superseded } => {
                let is_paused = followed == Fence::NONE && flight.table.refresh_pauses.contains(flight.key.digest());
                let begin = client.begin(attempt, followed, expects_record, is_paused, Arc::clone(&flight.asked_lease));
                if is_superseded { client.follow_superseded(attempt, followed, begin) } else { begin }
            }
            Output::Renew { attempt, asked } => {
                let is_urgent = flight.state().flight.is_renewal_awaited();
                client.renew(attempt, asked, is_urgent, Arc::clone(&flight.asked_lease))
            }
            Output::Abort { attempt, reason } => client.abort(attempt, reason),
            Output::GiveBack { attempt } => client.give_back(attempt),
            Output::GiveUp { fence } => client.give_up(fence),
            Output::Hedge { attempt, fence } => client.hedge(attempt, fence),
            Output::KeepFollowers { attempt } => client.keep_followers(attempt),
            Output::HandOver { attempt, fence } => client.hand_over(attempt, fence, ended()),
            Output::Complete { attempt, fence, for_waiters, is_retry } => {
                let lifetimes = match &ended().value {
                    Some((_, lifetimes)) if !for_waiters => *lifetimes,
                    _ => Lifetimes::default(),
                };

                // A retry must not deliver an expired result, because callers may have begun to follow since it expired. Strict
                // callers would rather have it than a second execution.
                let age = ended().at.elapsed();
                let is_expired = is_retry
                    && age > lifetimes.usable().saturating_add(client.timing.budget)
                    && !ended().tags.is_job()
                    && flight.state().waiters.values().all(|waiter| waiter.terms.kind != CallKind::Job);
                client.complete(attempt, fence, ended(), (!is_expired).then(|| lifetimes.after(age)))
            }
            Output::Answer { .. } | Output::Work { .. } | Output::Cancel | Output::Release | Output::LeaveTable => {
                unreachable!("these are not for the store")
            }
        }
    }

    pub(super) fn poll_reply(&mut self, cx: &mut Context<'_>) -> Option<StoreEvent<T>> {
        for (index, (request, _)) in self.requests.iter_mut().enumerate() {
            if let Poll::Ready(reply) = request.as_mut().poll(cx) {
                let (_, asked_for) = self.requests.swap_remove(index);
                return Some(StoreEvent::Replied(reply, asked_for));
            }
        }
        None
    }

    pub(super) fn poll_message(&mut self, cx: &mut Context<'_>) -> Option<StoreEvent<T>> {
        let watch = self.watch.as_mut()?;
        // An offer comes before the notices, because a notice may end the flight that has made the offer.
        if let Some(head) = watch.take_offer() {
            return Some(StoreEvent::Offered(head));
        }
        match watch.poll_next(cx) {
            Poll::Ready(notice) => {
                self.awaits_notice = false;
                self.lease_lost_at.take_if(|_| matches!(notice, Notice::Invalidated | Notice::Landed(..)));
                Some(StoreEvent::Notified(notice))
            }
            // Only polling registers the waker, so an offer that has arrived in between has woken nobody.
            Poll::Pending => watch.take_offer().map(StoreEvent::Offered),
        }
    }

    /// Takes the watch out of a reply, and counts what it says about the lease. Returns an offer that came with the watch.
    pub(super) fn note_reply(&mut self, reply: &mut StoreReply<T>, flight: &LocalFlight<T>) -> Option<Box<Found>> {
        match reply {
            StoreReply::Begun { begun, watch, .. } => {
                self.client.leader = None;
                flight.serves_hits.store(matches!(begun, Ok(Begun::Hit(_))), Ordering::Relaxed);
                // Without an answer the flight may go on following, and needs its old watch.
                let begun = begun.as_ref().ok()?;
                let awaited_notice = mem::replace(&mut self.awaits_notice, matches!(begun, Begun::Follow { .. }));
                match begun {
                    Begun::Lead { .. } if awaited_notice => lease(LeaseEvent::TakenOver),
                    Begun::Poisoned => lease(LeaseEvent::Poisoned),
                    _ => {}
                }

                // The new watch was armed before the request was sent, so no notice is lost with the old one.
                self.watch = watch.take();
                return self.watch.as_ref()?.take_offer();
            }
            StoreReply::Checked { leader, watch, .. } => {
                self.watch = watch.take().or(self.watch.take());
                self.client.leader = Some(leader.clone());
            }
            // A renewal that has waited for its batch can reach the store after the flight has ended its lease.
            StoreReply::Other(Input::Renewed(attempt, _, Some(Renewed::Lost)))
                if flight.state().flight.leads(*attempt) =>
            {
                let is_unexplained = !flight.state().flight.is_outrun();
                self.lease_lost_at = self.lease_lost_at.or(is_unexplained.then(Instant::now));
            }
            // The flight still has the watch of its last begin, which may hold notices.
            StoreReply::Hedged { .. } | StoreReply::Sent | StoreReply::Other(_) => {}
        }
        None
    }

    /// Returns when a lost lease is reported, if no notice explains it.
    pub(super) fn due(&self) -> Option<Instant> {
        self.lease_lost_at.map(|at| at + LATE_NOTICE)
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if self.lease_lost_at.take_if(|at| *at + LATE_NOTICE <= now).is_some() {
            lease(LeaseEvent::Lost);
        }
    }

    /// Returns when callers stop waiting for a reply that is `due`.
    pub(super) fn extended(&self, due: Instant) -> Instant {
        due.max(self.extended_to.unwrap_or(due))
    }

    /// Lets callers wait a little longer for a reply that was `due`, if the store is answering. Returns whether it does.
    pub(super) fn extend_wait(&mut self, now: Instant, due: Option<Instant>) -> bool {
        let overtime = due.map_or(Duration::ZERO, |due| now.saturating_duration_since(due));
        let is_extended = !self.is_idle() && self.client.is_answering(overtime);
        if is_extended {
            self.extended_to = Some(now + EXTENSION);
        }
        is_extended
    }
}

impl<T> Drop for StoreLink<T> {
    fn drop(&mut self) {
        if self.lease_lost_at.is_some() {
            lease(LeaseEvent::Lost);
        }
    }
}
