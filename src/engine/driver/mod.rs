//! Runs one flight: passes events to the protocol, and executes the commands that it returns.
//!
//! This file has the loop, and starts early refreshes. [`StoreLink`] talks to the store, [`Worker`] starts work, and [`Results`] answers callers.

mod action;
mod hedge;
mod queue;
mod results;
mod store_link;
mod worker;

pub(super) use self::{results::Results, worker::Worker};
use std::{
    cell::LazyCell,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, Waker},
};

use tokio::{runtime::Handle, sync::Notify, time::Instant};
use tokio_util::task::task_tracker::TaskTrackerToken;

use self::{
    action::{Action, Answered, WorkStep},
    store_link::{StoreEvent, StoreLink},
};
use super::{
    answer::Answer,
    budget::Reservation,
    execution::{Execution, TaskResult},
    in_caller::Stopped,
    store_client::StoreClient,
    table::TableFlight,
    waiter::Waiter,
};
use crate::{
    backend::{Notice, PatientTimer},
    protocol::{
        flight::{CallerAnswer, CallerId, Detachment, Input, Origin, Output, Uncoordinated},
        lease,
    },
    sync::lock,
};

/// Drives one flight from its first caller until it is over.
///
/// The future is written by hand: it is allocated once per flight, and a generated one is several times larger.
pub(super) struct Driver<T: Clone + Send + Sync + 'static> {
    flight: TableFlight<T>,
    store: StoreLink<T>,
    worker: Worker<T>,
    results: Results<T>,
    timer: PatientTimer,
    is_over: bool,
    /// Lets `drain` wait for this flight. It is the last field, so that it is dropped after everything else.
    unfinished: TaskTrackerToken,
}

/// An event that the driver waits for.
enum Event<T> {
    Store(StoreEvent<T>),
    Worked(Execution<T>, TaskResult<T>),
    TimedOut,
}

/// What a flight without further commands waits for.
struct Next {
    due: Option<Instant>,
    /// `due` is the time limit for an answer of the store.
    awaits_store: bool,
    detachment: Option<Detachment>,
    is_parked: bool,
    is_over: bool,
}

impl<T: Clone + Send + Sync + 'static> Unpin for Driver<T> {}

impl<T: Clone + Send + Sync + 'static> Future for Driver<T> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        // One allocation serves all steps of this poll, and a waiting flight keeps none.
        let mut actions = Vec::new();
        loop {
            let next = this.execute_commands(cx, &mut actions);
            if this.end_if_over(&next) {
                return Poll::Ready(());
            }
            if next.is_parked {
                this.store.unwatch();
            }
            let Some(event) = this.poll_event(cx, &next) else {
                this.worker.note_wait();
                return Poll::Pending;
            };
            this.handle_event(event, &next);
        }
    }
}

impl<T: Clone + Send + Sync + 'static> Driver<T> {
    pub(super) fn new(
        flight: TableFlight<T>,
        store: StoreClient<T>,
        worker: Worker<T>,
        results: Results<T>,
        unfinished: TaskTrackerToken,
    ) -> Self {
        let store = StoreLink::new(store);
        Self { flight, store, worker, results, timer: PatientTimer::default(), is_over: false, unfinished }
    }

    /// Runs the flight until it waits, and then moves it into a task, so that it depends on none of its callers.
    ///
    /// A driver that is dropped here lets its callers run their own work.
    pub(super) fn start(mut self) {
        // No waker is needed, because the task polls the driver again. The panic of a codec is caught, as a task would.
        let poll = || Pin::new(&mut self).poll(&mut Context::from_waker(Waker::noop()));
        if let Ok(Poll::Pending) = catch_unwind(AssertUnwindSafe(poll))
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(Box::new(self));
        }
    }

    /// Lets the request that has started the flight poll the driver. It does so next.
    pub(super) fn start_inline(self) {
        let Ok(runtime) = Handle::try_current() else { return };
        let (flight, table) = (Arc::clone(&self.flight.local), Arc::clone(&self.flight.table));
        flight.inline_driver.get_or_init(|| table.driver_timers.add(self, &runtime));
    }

    /// Runs an early refresh in a task. `reservation` counts it among the refreshing flights.
    pub(super) fn start_refresh(mut self, reservation: Reservation) {
        self.worker.reserve(reservation);
        tokio::spawn(Box::new(self));
    }

    /// Executes commands until the flight has none.
    fn execute_commands(&mut self, cx: &mut Context<'_>, actions: &mut Vec<Action<T>>) -> Next {
        loop {
            let next = self.take_actions(cx, actions);
            if actions.is_empty() && self.worker.is_counted_as(next.detachment) {
                return next;
            }
            for action in actions.drain(..) {
                self.execute(action, cx.waker());
            }
            self.worker.count_as(next.detachment, &self.flight);
        }
    }

    /// Takes the commands out of the flight, each with the callers that it concerns. Nothing is executed under the lock.
    fn take_actions(&mut self, cx: &mut Context<'_>, actions: &mut Vec<Action<T>>) -> Next {
        let Self { flight, store, worker, .. } = self;
        // Declared before the guard, so that they are dropped after it: their `Drop` may be code of the application.
        let (_announced, _queue, _hedge);
        let mut state = flight.state();
        // Registered under the lock, so that no change after this look at the flight goes unnoticed.
        state.register_waker(cx.waker());

        // Most commands need no time, and reading the clock is a noticeable part of a flight on `Memory`.
        let now = LazyCell::new(|| flight.now());
        loop {
            while let Some(output) = state.flight.poll_output() {
                actions.extend(match output {
                    Output::Answer { callers, answer } => {
                        let mut answered = Answered::take(&mut state, callers, answer);
                        worker.keep_refresher(&state, &mut answered);
                        worker.note_answered(&answered);
                        Some(Action::Answer(answered))
                    }
                    Output::Work { caller } => {
                        worker.take_or_queue(flight, &mut state, *now, caller, store.timing_mut())
                    }
                    Output::Cancel => Some(Action::Cancel),
                    Output::Release => Some(Action::DetachOutrun),
                    Output::LeaveTable => Some(Action::LeaveTable),
                    output => Some(Action::Send(store.prepare(&mut state, || *now, output))),
                });
            }
            if !worker.poll_queue(cx, flight, &mut state, || *now, actions)
                && !worker.poll_hedge(cx, flight, &mut state, || *now)
            {
                break;
            }
        }
        actions.extend(worker.take_outrun().then_some(Action::DetachOutrun));
        _queue = worker.take_empty_queue(&state);
        _hedge = worker.take_unwanted_hedge(&state);

        if actions.is_empty() {
            let waiting = state.update_waiters();
            actions.extend((!waiting.is_empty()).then_some(Action::Wait(waiting)));
        }
        _announced = if state.flight.opener().is_some() { None } else { state.announced.take() };
        lock(&flight.asked_lease).take_if(|(attempt, _)| !state.flight.needs_lease(*attempt));

        Next {
            due: state.flight.poll_timeout().and_then(|due| flight.instant_of(due)),
            awaits_store: state.flight.awaits_store(),
            detachment: state.flight.detachment(),
            is_parked: state.flight.is_parked(),
            is_over: state.flight.is_over(),
        }
    }

    fn execute(&mut self, action: Action<T>, waker: &Waker) {
        let Self { flight, store, worker, results, .. } = self;
        match action {
            Action::Send(command) => {
                worker.note_command(&command.output);
                store.send(command, flight, results.ended());
            }
            Action::Start(step) => {
                if matches!(&step, WorkStep::Run(work) if work.lease == Some(Err(Uncoordinated::Unavailable))) {
                    flight.began_in_outage.fetch_or(!store.is_answering(), Ordering::Relaxed);
                }
                worker.start(step, flight, results, waker);
            }
            Action::Answer(answered) => self.answer(answered),
            Action::Wait(spans) => {
                spans.iter().for_each(|span| span.start(flight.monitor.name(), || flight.key.digest()));
            }
            Action::RefuseJob(answered) => {
                flight.monitor.job_refused(flight.table.jobs.used());
                self.answer(answered);
            }
            Action::Cancel => worker.cancel(flight),
            Action::DetachOutrun => worker.detach_outrun(flight),
            Action::LeaveTable => flight.leave_table(),
        }
    }

    fn answer(&mut self, mut answered: Answered<T>) {
        // A refresh takes the work of one of these callers, so it comes before the answers, which drop their work.
        match answered.answer {
            CallerAnswer::Value(Origin::Stored) => self.refresh_early(&mut answered.waiters),
            CallerAnswer::Stale => self.worker.note_stale_answer(&mut answered, &self.results),
            CallerAnswer::Uncoordinated(reason) => {
                // The store reports an outdated result that cannot be shared like a failure.
                if reason == Uncoordinated::Poisoned && self.worker.has_unshareable_error() {
                    self.flight.monitor.released();
                }
                // These callers start their own work, and may be all the traffic there is.
                self.flight.table.evict_surplus();
            }
            _ => {}
        }
        self.results.answer(answered, &self.flight, self.worker.running_trace());
    }

    /// Starts another flight that refreshes the stored value of these callers, if it is in use and expires soon.
    fn refresh_early(&self, waiters: &mut [(CallerId, Waiter<T>)]) {
        let Some(fence) = self.results.expiring_fence() else { return };
        let table = &self.flight.table;
        let Some((local, reservation)) = table.refresh_early(&self.flight.key, &self.flight.monitor, fence, waiters)
        else {
            return;
        };

        let flight = TableFlight { local, table: Arc::clone(table) };
        let worker = self.worker.for_refresh(&flight.key);
        Self::new(flight, self.store.for_refresh(fence), worker, self.results.for_refresh(), self.unfinished.clone())
            .start_refresh(reservation);
    }

    /// Returns whether nothing is left to do. The table decides under its lock, because a caller may be joining at this moment.
    fn end_if_over(&mut self, next: &Next) -> bool {
        let is_idle = next.is_over && self.store.is_idle() && self.worker.is_idle();
        self.is_over = is_idle && self.flight.table.remove_if_over(&self.flight.local);
        self.is_over
    }

    /// Returns the next event. A reply or a result that has arrived comes before an expired timer.
    ///
    /// Callers need no event: a change of the flight wakes this future, which then takes the new commands.
    fn poll_event(&mut self, cx: &mut Context<'_>, next: &Next) -> Option<Event<T>> {
        // Before the replies, so that a request advances a parked refresh while it waits for the confirmation of the stale response.
        if let Some(execution) = self.worker.poll_unattended(cx, &self.flight, self.store.backend()) {
            return Some(Event::Worked(execution, Err(Stopped::Unpolled)));
        }
        if let Some(reply) = self.store.poll_reply(cx) {
            return Some(Event::Store(reply));
        }
        if let Some((execution, result)) = self.worker.poll_result(cx, &self.flight) {
            return Some(Event::Worked(execution, result));
        }
        if let Some(message) = self.store.poll_message(cx) {
            return Some(Event::Store(message));
        }

        let expiry = match next.due {
            Some(due) if next.awaits_store => self.timer.poll(cx, self.store.extended(due)),
            due => self.timer.poll_exact(cx, due.into_iter().chain(self.worker.due()).chain(self.store.due()).min()?),
        };
        expiry.is_ready().then_some(Event::TimedOut)
    }

    fn handle_event(&mut self, event: Event<T>, next: &Next) {
        let Self { flight, store, worker, results, .. } = self;
        match event {
            Event::Store(StoreEvent::Replied(mut reply, asked_for)) => {
                let hints = reply.hints();
                let input = reply.input();
                worker.note_lease(&mut reply);
                let offer = store.note_reply(&mut reply, flight);
                worker.note_reply(&reply, results.ended());
                results.note_reply(reply, asked_for, flight);
                // An offer that came with the reply goes first, so that the callers take it as soon as they follow its flight.
                if let Some(head) = offer {
                    results.note_offer(*head, flight);
                }
                hints.into_iter().flatten().chain(input).for_each(|input| flight.handle(input));
            }
            Event::Store(StoreEvent::Notified(notice)) => {
                worker.note_notice(&notice);
                if matches!(notice, Notice::Invalidated) {
                    flight.table.note_invalidation(&flight.key, Instant::now());
                }
                if matches!(notice, Notice::Retry | Notice::Invalidated) && flight.state().suspects_queue(flight.now())
                {
                    flight.handle(Input::LeaderWasQueued);
                }
                let notice = notice.map(|found| results.note_landed(found?, |found| store.decode(found)));
                if notice == lease::Notice::ERROR {
                    let state = flight.state();
                    let listeners =
                        state.waiters.values().filter_map(|waiter| waiter.terms.failed_elsewhere.as_deref());
                    listeners.for_each(Notify::notify_one);
                }
                flight.handle(Input::Notified(notice));
            }
            Event::Store(StoreEvent::Offered(head)) => results.note_offer(*head, flight),
            Event::Worked(execution, result) => worker.finish(execution, result, flight, results),
            Event::TimedOut => {
                let now = Instant::now();
                store.handle_timeout(now);
                if !(next.awaits_store && store.extend_wait(now, next.due)) {
                    worker.handle_timeout(now, flight, store.timing());
                }
            }
        }
    }
}

impl<T: Clone + Send + Sync + 'static> Drop for Driver<T> {
    /// A driver that is dropped early lets the remaining callers run their own work. Its runtime was shut down, or a codec
    /// of the application panicked.
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        self.flight.leave_table();
        let waiters = mem::take(&mut self.flight.state().waiters);
        for waiter in waiters.into_values() {
            if let Some(work) = waiter.work {
                waiter.answer.send(Answer::Uncoordinated(work, Uncoordinated::Unavailable, None));
            }
        }
    }
}
