//! Executes the commands of a flight with a backend, a clock and tasks. All decisions are made by the protocol.

use std::{
    cell::LazyCell,
    future::Future,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, Waker},
    time::Duration,
};

use tokio::{runtime::Handle, time::Instant};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    admission::Admission,
    execution::{Ended, Execution, Running, WorkHistory},
    in_caller::InCaller,
    limiter::ExecutionPermit,
    local_flight::{FlightState, LocalFlight},
    nesting::LedKeys,
    outage::{Copies, FlightCopies},
    permit_slot::PermitGuard,
    purges::Purges,
    store_client::{EXTENSION, StoreClient, StoreFuture, StoreReply},
    table::Table,
    waiter::{PollerSender, Waiter},
};
use crate::{
    backend::{Fence, Found, Lifetimes, Notice, PatientTimer, PurgeNumber, Renewed, Tags, Watch},
    group::{
        answer::{
            Announcement, Answer, EarlierPurges, Panic, Source, Start, StoredValue, Uncoordinated, Work, WorkResult,
        },
        batch::BatchPlace,
        budget::Reservation,
    },
    monitor::{CallerSpan, LeaseEvent, RequestOutcome, lease},
    protocol::{
        flight::{CallerAnswer, CallerId, Input, Origin, Output, WorkOutcome},
        lease::{Begun, RecordInfo},
        time::{self, Local},
    },
    sync::lock,
};

/// Drives one flight from its first caller until it is over.
///
/// The future is written by hand: it is allocated once per flight, and a generated one is several times larger.
pub(super) struct Driver<T: Clone + Send + Sync + 'static> {
    flight: Arc<LocalFlight<T>>,
    table: Arc<Table<T>>,
    store: StoreClient<T>,
    purges: Purges<T>,
    /// The last purge after the first answer to a begin. No later one was acknowledged before this flight existed.
    first_purges: Option<PurgeNumber>,
    /// Each with the last caller for whom it asks for the purges.
    requests: Vec<(StoreFuture<T>, Option<CallerId>)>,
    watch: Option<Watch>,
    timer: PatientTimer,
    /// Callers wait for the store until then in any case.
    extended_to: Option<Instant>,
    /// Held until the result of an id in a batch is stored.
    place: Option<BatchPlace>,
    /// The work that runs.
    executions: Vec<Execution<T>>,
    results: Results<T>,
    /// Decides whether work is polled inline. `None` if it never is.
    history: Option<Arc<WorkHistory>>,
    /// The driver has waited for the store. Brief work then saves little, and work that blocks could end the lease.
    has_waited: bool,
    /// The input of the work that runs after the last answer of the store.
    previous: Option<Previous<T>>,
    /// Held while the work runs without a waiting caller.
    detached: Option<Reservation>,
    /// Held by an early refresh until its work starts.
    reserved: Option<Reservation>,
    /// The limit for `detached`, from the caller whose work runs.
    max_detached: usize,
    /// Exists while work waits for a permit, or for a look at the cache for outages.
    queue: Option<Box<Queue<T>>>,
    /// `None` without a cache for outages.
    outage: Option<Box<FlightCopies<T>>>,
    is_over: bool,
    /// Another replica leads, and has sent no notice yet. A lease that follows is counted as a takeover.
    awaits_notice: bool,
    _unfinished: TaskTrackerToken,
}

/// The work of a flight that has not started.
struct Queue<T> {
    step: Queued,
    admission: Admission,
    /// The caller whose work refreshes a value. It has its answer, and is no longer among the waiters.
    refresher: Option<(CallerId, Waiter<T>)>,
}

impl<T: Clone + Send + Sync + 'static> Unpin for Driver<T> {}

impl<T: Clone + Send + Sync + 'static> Future for Driver<T> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        loop {
            let next = this.execute_all(cx);
            let is_idle = next.is_over && this.requests.is_empty() && this.executions.is_empty();
            if is_idle && this.table.remove_if_over(&this.flight) {
                this.is_over = true;
                return Poll::Ready(());
            }

            let Some(event) = this.poll_event(cx, &next) else {
                this.has_waited = true;
                return Poll::Pending;
            };
            match event {
                Event::Replied(reply, last_caller) => this.replied(reply, last_caller),
                Event::Worked(execution, result) => this.work_ended(execution, result),
                Event::Notified(notice) => this.notified(notice),
                Event::Offered(head) => this.offered(*head),
                Event::TimedOut => this.timed_out(&next),
            }
        }
    }
}

impl<T: Clone + Send + Sync + 'static> Driver<T> {
    pub(super) fn new(
        flight: Arc<LocalFlight<T>>,
        table: Arc<Table<T>>,
        store: StoreClient<T>,
        purges: Purges<T>,
        copies: Option<Arc<Copies<T>>>,
        history: Option<Arc<WorkHistory>>,
        unfinished: TaskTrackerToken,
    ) -> Self {
        Self {
            outage: copies.map(|copies| FlightCopies::new(copies, flight.key.clone())),
            flight,
            table,
            store,
            purges,
            first_purges: None,
            requests: Vec::new(),
            watch: None,
            timer: PatientTimer::default(),
            extended_to: None,
            place: None,
            executions: Vec::new(),
            results: Results::default(),
            history,
            has_waited: false,
            previous: None,
            detached: None,
            reserved: None,
            max_detached: 0,
            queue: None,
            is_over: false,
            awaits_notice: false,
            _unfinished: unfinished,
        }
    }

    /// Runs the flight until it waits, and then moves it into a task, so that it depends on none of its callers.
    ///
    /// A driver that is dropped here lets its callers run their own work.
    pub(super) fn start(mut self) {
        // A task polls it again, with its own waker. The panic of a codec or a `Clone` would not reach the caller from there either.
        let poll = || Pin::new(&mut self).poll(&mut Context::from_waker(Waker::noop()));
        if let Ok(Poll::Pending) = catch_unwind(AssertUnwindSafe(poll))
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(Box::new(self));
        }
    }

    /// Runs an early refresh in a task. `permit` counts it among the refreshing flights.
    pub(super) fn start_refresh(mut self, permit: Reservation) {
        self.reserved = Some(permit);
        tokio::spawn(self);
    }

    /// Returns the next event. An answer or a result that has arrived comes before an expired timer.
    ///
    /// Callers need no event: a change of the flight wakes this future, which then looks at the flight.
    fn poll_event(&mut self, cx: &mut Context<'_>, next: &Next) -> Option<Event<T>> {
        for (index, (request, _)) in self.requests.iter_mut().enumerate() {
            if let Poll::Ready(reply) = request.as_mut().poll(cx) {
                let (_, last_caller) = self.requests.swap_remove(index);
                return Some(Event::Replied(reply, last_caller));
            }
        }
        for (index, execution) in self.executions.iter_mut().enumerate() {
            if let Poll::Ready(result) = Pin::new(&mut execution.task).poll(cx) {
                return Some(Event::Worked(self.executions.swap_remove(index), result));
            }
        }
        if let Some(watch) = &mut self.watch {
            // Before the notices, one of which may be the end of that flight. And after them, because only they register the waker.
            let offer = |watch: &Watch| watch.take_offer().map(Event::Offered);
            let event = offer(watch).or_else(|| match watch.poll_next(cx) {
                Poll::Ready(notice) => Some(Event::Notified(notice)),
                Poll::Pending => offer(watch),
            });
            if event.is_some() {
                return event;
            }
        }
        let expiry = match next.due {
            Some(due) if next.awaits_store => self.timer.poll(cx, due.max(self.extended_to.unwrap_or(due))),
            due => {
                let looks = self.hosted().map(|hosted| hosted.next_look).min();
                let queue = self.queue.as_ref().and_then(|queue| queue.admission.due);
                self.timer.poll_exact(cx, due.into_iter().chain(looks).chain(queue).min()?)
            }
        };
        expiry.is_ready().then_some(Event::TimedOut)
    }

    /// Passes the result of an execution to the flight.
    fn work_ended(&mut self, mut execution: Execution<T>, result: Result<WorkResult<T>, Option<Panic>>) {
        if let Some(start) = self.place.as_ref().and_then(BatchPlace::query_start) {
            execution.started = execution.started.max(start);
        }
        let refreshes = execution.refreshes;
        let started = execution.started;
        let marks = execution.marks.take();
        let (mut ended, outcome) = execution.end(result);

        let pauses = &self.table.refresh_pauses;
        if outcome == WorkOutcome::Value {
            pauses.succeeded(self.flight.key.digest(), started);
        } else if refreshes && (ended.error.is_some() || matches!(outcome, WorkOutcome::Failed { .. })) {
            pauses.failed(self.flight.key.digest(), Duration::ZERO);
        }

        if self.purges.tag(&mut ended) {
            lease(LeaseEvent::Superseded);
            self.supersede();
        }
        if let Some(history) = &self.history {
            history.record(ended.cost, ended.value.is_some() && !self.flight.state().work_waits);
        }

        let caller = ended.caller;
        if let (Some(outage), Some(marks)) = (&mut self.outage, marks) {
            let lease = self.flight.state().flight.led_under();
            outage.worked((&ended, outcome), &marks, lease);
        }
        self.results.ended = Some(ended);
        self.handle(Input::Worked(caller, outcome));
        self.release_outrun();
    }

    fn timed_out(&mut self, next: &Next) {
        let instant = Instant::now();
        let overtime = next.due.map_or(Duration::ZERO, |due| instant.saturating_duration_since(due));
        if next.awaits_store && !self.requests.is_empty() && self.store.is_answering(overtime) {
            self.extended_to = Some(instant + EXTENSION);
            return;
        }

        self.flight.serves_hits.store(false, Ordering::Relaxed);
        let now = self.flight.now();
        let (is_overdue, others_wait) = {
            let mut state = self.flight.state();
            // The time that the query of a batch spends in the queue is not work.
            let worked =
                self.place.as_ref().and_then(BatchPlace::query_start).map(|start| instant.duration_since(start));
            if let Some(worked) = worked.filter(|worked| *worked < self.store.timing.max_work) {
                state.flight.set_timing(now.before(worked), self.store.timing);
            }
            state.flight.handle_timeout(now);
            (state.flight.is_overdue(), state.waiters.values().any(|waiter| waiter.work.is_some()))
        };
        if is_overdue {
            self.flight.monitor.overdue(self.store.timing.max_work);
        }
        self.hosted().for_each(|hosted| hosted.look(instant, others_wait));
    }

    fn hosted(&mut self) -> impl Iterator<Item = &mut InCaller<T>> {
        self.executions.iter_mut().filter_map(|execution| match &mut execution.task {
            Running::InCaller(hosted) => Some(hosted),
            Running::Task(_) | Running::Ended(_) => None,
        })
    }

    fn handle(&self, input: Input) {
        let now = self.flight.now();
        self.flight.state().flight.handle(now, input);
    }

    /// Lets later callers start another flight, because the result of this one is purged.
    fn supersede(&self) {
        self.table.remove(&self.flight);
        self.handle(Input::Supersede);
    }

    /// Stops waiting for other work after one result. Each caller whose work runs receives its own result.
    fn release_outrun(&mut self) {
        if self.executions.is_empty() {
            return;
        }
        let mut state = self.flight.state();
        let outrun = self.executions.extract_if(.., |execution| !state.flight.is_running(execution.caller));
        let outrun: Vec<_> = outrun.collect();
        for execution in outrun {
            let waiter = state.waiters.remove(execution.caller);
            execution.continue_alone(waiter, Arc::clone(&self.table.detached), self.max_detached);
        }
    }

    fn replied(&mut self, reply: StoreReply<T>, last_caller: Option<CallerId>) {
        self.count_lease(&reply);
        if let Some(last_caller) = last_caller.filter(|_| reply.confirms()) {
            self.flight.state().learn_purges(last_caller, self.purges.last());
        }

        if let StoreReply::Completed(..) | StoreReply::Unstorable(_) | StoreReply::Aborted(..) = reply {
            self.place = None;
        }

        match (&mut self.outage, &reply) {
            (Some(outage), StoreReply::Completed(_, None)) => outage.not_stored(self.results.ended.as_ref()),
            (Some(outage), StoreReply::Completed(..) | StoreReply::Unstorable(_)) => outage.store_answered(),
            _ => {}
        }

        let input = match reply {
            StoreReply::Begun { attempt, begun, value, watch } => {
                // The new watch was armed before the request, so the old one can be dropped now. Without an answer the flight may
                // still follow.
                if begun.is_ok() {
                    self.watch = watch;
                    self.first_purges.get_or_insert_with(|| self.purges.last());
                    if let Some(head) = self.watch.as_ref().and_then(Watch::take_offer) {
                        self.offered(*head);
                    }
                }
                self.previous = None;
                self.store.leader = None;
                self.flight.serves_hits.store(matches!(begun, Ok(Begun::Hit(_))), Ordering::Relaxed);
                match &begun {
                    Ok(Begun::Hit(_)) => self.results.found = value,
                    Ok(Begun::Lead { previous, .. }) => {
                        let is_served = previous.as_ref().is_some_and(RecordInfo::is_usable);
                        self.previous = value.clone().map(|value| Previous { value, is_served });
                        self.results.stale = value;
                    }
                    _ => self.results.stale = value,
                }
                Input::Begun(attempt, begun)
            }
            StoreReply::Checked { attempt, fence, leader, watch } => {
                self.watch = watch.or(self.watch.take());
                let left = leader.until.saturating_duration_since(Instant::now());
                self.store.leader = Some(leader);
                Input::Begun(attempt, Ok(Begun::Follow { fence, left, watch: () }))
            }
            StoreReply::Renewed(attempt, asked, renewed) => Input::Renewed(attempt, asked, renewed),
            StoreReply::Unstorable(attempt) => Input::Unstorable(attempt),
            StoreReply::Awaited(attempt, is_awaited) => Input::Awaited(attempt, is_awaited),
            StoreReply::Completed(attempt, completed) => Input::Completed(attempt, completed),
            StoreReply::Aborted(attempt, done) => Input::Aborted(attempt, done),
        };
        self.handle(input);
    }

    /// Reports to the metrics what a reply says about the lease.
    fn count_lease(&mut self, reply: &StoreReply<T>) {
        match reply {
            StoreReply::Begun { begun: Ok(begun), .. } => {
                let awaited_notice = mem::replace(&mut self.awaits_notice, matches!(begun, Begun::Follow { .. }));
                match begun {
                    Begun::Lead { .. } if awaited_notice => lease(LeaseEvent::TakenOver),
                    Begun::Poisoned => lease(LeaseEvent::Poisoned),
                    _ => {}
                }
            }
            StoreReply::Renewed(_, _, Some(Renewed::Lost)) => lease(LeaseEvent::Lost),
            _ => {}
        }
    }

    /// Passes an offer to the flight, if a caller can take it. Otherwise they wait, and the leader ends its flight for that reason.
    fn offered(&mut self, head: Found) {
        let known = self.results.offer.as_ref().and_then(|known| known.offer());
        let takes =
            |waiter: &Waiter<T>| waiter.takes_offers && !self.purges.is_outdated(&head.tags, waiter.earlier_purges);
        if known.is_some_and(|known| known.fence > head.fence) || !self.flight.state().waiters.values().any(takes) {
            return;
        }

        let fence = head.fence;
        self.results.offer = Some(Box::new(Announcement::of_offer(head)));
        self.handle(Input::Offered(fence));
    }

    fn notified(&mut self, notice: Notice) {
        self.awaits_notice = false;
        if !self.executions.is_empty() && matches!(notice, Notice::Invalidated) {
            lease(LeaseEvent::Superseded);
        }

        let notice = notice.map(|found| {
            // The result of an older flight can arrive after that of a later one, which callers may still need.
            let found = found.filter(|found| self.results.found.as_ref().is_none_or(|last| last.fence <= found.fence));
            self.results.found = Some(self.store.decode(&found?)?);
            Some(())
        });
        self.handle(Input::Notified(notice));
    }

    /// Executes commands until the flight has none.
    fn execute_all(&mut self, cx: &mut Context<'_>) -> Next {
        loop {
            let (actions, next) = self.next_actions(cx);
            if actions.is_empty() && next.is_detached == self.detached.is_some() {
                return next;
            }
            for action in actions {
                self.execute(action, cx.waker());
            }
            if !next.is_detached {
                self.detached = None;
            } else if self.detached.is_none() {
                let budget = if next.is_refreshing { &self.table.refreshing } else { &self.table.detached };
                self.detached = self.reserved.take().or_else(|| budget.take(self.max_detached));
                if self.detached.is_none() {
                    self.handle(Input::Evict);
                }
            }
        }
    }

    fn next_actions(&mut self, cx: &mut Context<'_>) -> (Vec<Action<T>>, Next) {
        // Dropped after the lock, because they contain values of the caller.
        let (_announced, _queue);
        let flight = Arc::clone(&self.flight);
        let mut state = flight.state();
        // Under the lock, so that every later change wakes this task.
        state.register_waker(cx.waker());

        // Most commands need no time, and reading the clock is a noticeable part of a flight on `Memory`.
        let now = LazyCell::new(|| flight.now());
        let mut actions = Vec::new();
        loop {
            while let Some(output) = state.flight.poll_output() {
                self.add_action(&mut state, || *now, output, &mut actions);
            }
            if self.queue.is_none() || !self.poll_queue(cx, &mut state, *now, &mut actions) {
                break;
            }
        }
        _queue = self.queue.take_if(|_| state.flight.next_queued().is_none());

        if actions.is_empty() {
            let waiting = state.update_waiters();
            actions.extend((!waiting.is_empty()).then_some(Action::Wait(waiting)));
        }
        _announced = if state.flight.opener().is_some() { None } else { state.announced.take() };
        let due = state.flight.poll_timeout().and_then(|due| self.flight.instant_of(due));
        let flight = &state.flight;
        let is_detached = flight.is_detached();
        let is_refreshing = flight.is_refreshing();
        lock(&self.flight.asked_lease).take_if(|(attempt, _)| !flight.needs_lease(*attempt));
        (
            actions,
            Next { due, awaits_store: flight.awaits_store(), is_detached, is_refreshing, is_over: flight.is_over() },
        )
    }

    /// Adds the action for a command, with the callers that it concerns. There is none for work that has to wait.
    fn add_action(
        &mut self,
        state: &mut FlightState<T>,
        now: impl FnOnce() -> time::Instant<Local>,
        output: Output,
        actions: &mut Vec<Action<T>>,
    ) {
        let action = match output {
            Output::Answer { callers, answer } => {
                let waiter = |caller| Some((caller, state.waiters.remove(caller)?));
                let mut waiters: Vec<_> = callers.into_iter().filter_map(waiter).collect();
                if let (Some(queue), Some(queued)) = (&mut self.queue, state.flight.next_queued())
                    && let Some((_, waiter)) = waiters.iter_mut().find(|(caller, _)| *caller == queued)
                {
                    queue.refresher = Some((queued, waiter.for_refresh()));
                }
                Action::Answer(waiters, answer, state.announced.clone())
            }
            Output::Work { caller } => return actions.extend(self.start_or_queue(state, now(), caller)),
            Output::Begin { .. } => {
                let first = state.waiters.values().next().map(|waiter| waiter.timing);
                if let Some(first) = first {
                    self.store.timing = first;
                    // The next leader can be a strict caller, who needs a longer one.
                    let leases = state.waiters.values().map(|waiter| waiter.timing.first_lease);
                    self.store.timing.first_lease = leases.max().unwrap_or(first.first_lease);
                    state.flight.set_timing(now(), self.store.timing);
                }
                Action::Confirming(output, state.unsure_of_purges())
            }
            Output::Renew { .. } | Output::Complete { .. } => Action::Confirming(output, state.unsure_of_purges()),
            output => Action::Command(output),
        };
        actions.push(action);
    }

    fn start_or_queue(
        &mut self,
        state: &mut FlightState<T>,
        now: time::Instant<Local>,
        caller: CallerId,
    ) -> Option<Action<T>> {
        let lease = state.flight.led_under();
        let mut refresher = self.queue.as_mut().and_then(|queue| queue.refresher.take_if(|(id, _)| *id == caller));
        let waiter = refresher.as_mut().map(|(_, waiter)| waiter).or_else(|| state.waiters.get_mut(caller));
        let waiter = waiter.expect("the caller waits until its work starts");
        (self.store.timing, self.max_detached) = (waiter.timing, waiter.max_detached);
        // Also for queued work, whose short first lease would otherwise be renewed again and again.
        if let Some((_, kept)) = &*lock(&self.flight.asked_lease) {
            kept.lengthen(self.store.timing.lease);
        }

        let may_recall = self.outage.is_some() && lease == Some(Err(Uncoordinated::Unavailable));
        let step = self.queue.as_mut().map(|queue| mem::replace(&mut queue.step, Queued::Waiting));
        let permit = match step {
            Some(Queued::Admitted(permit)) => permit,
            _ if !may_recall && waiter.queueing.is_none() => None,
            _ => {
                let new =
                    || Box::new(Queue { step: Queued::Waiting, admission: Admission::default(), refresher: None });
                self.queue.get_or_insert_with(new).step = if may_recall { Queued::Unchecked } else { Queued::Waiting };
                state.flight.handle(now, Input::Queued { caller });
                return None;
            }
        };

        let work = waiter.work.take().expect("a waiting caller has its work until it starts");
        let led = mem::take(&mut waiter.led);
        let span = waiter.span.clone();
        let is_job = waiter.is_job;
        self.place = waiter.ticket.as_ref().map(|ticket| ticket.place.clone());
        // The caller of a refresh has its answer already.
        let refreshes = self.previous.as_ref().is_some_and(|old| old.is_served);
        let host = (waiter.polls_own_work && !refreshes).then(|| waiter.answer.for_poller());
        state.flight.set_timing(now, self.store.timing);
        Some(Action::Work(ChosenWork { caller, work, led, span, lease, is_job, host, permit }))
    }

    /// Takes the next step for queued work. Returns whether the flight may have new commands.
    fn poll_queue(
        &mut self,
        cx: &mut Context<'_>,
        state: &mut FlightState<T>,
        now: time::Instant<Local>,
        actions: &mut Vec<Action<T>>,
    ) -> bool {
        let (Some(queue), Some(caller)) = (&mut self.queue, state.flight.next_queued()) else { return false };
        if let Queued::Unchecked = queue.step {
            // Outside the lock, because the codec of the application decodes the copy.
            queue.step = Queued::Waiting;
            actions.push(Action::Recall);
            return false;
        }

        let refresher = queue.refresher.as_mut().filter(|(id, _)| *id == caller).map(|(_, waiter)| waiter);
        let waiter = refresher.or_else(|| state.waiters.get_mut(caller));
        let queueing = waiter.and_then(|waiter| waiter.queueing.as_deref().cloned());
        let refreshes_until = state.flight.serves_stale_until().and_then(|until| self.flight.instant_of(until));
        let permit = match queueing.map(|queueing| queue.admission.poll(cx, &queueing, refreshes_until)) {
            None => None,
            Some(Poll::Pending) => return false,
            Some(Poll::Ready(Ok(permit))) => Some(permit),
            Some(Poll::Ready(Err(reason))) => {
                let refused = state.waiters.remove(caller).map(|waiter| vec![(caller, waiter)]);
                actions.extend(refused.map(|refused| Action::Answer(refused, CallerAnswer::Refused(reason), None)));
                state.flight.handle(now, Input::Leave { caller });
                return true;
            }
        };

        queue.step = Queued::Admitted(permit);
        state.flight.handle(now, Input::Permitted);
        true
    }

    /// Answers the callers from the cache for outages, or gives the queued work an old copy to start from.
    fn recall(&mut self) {
        let copy = self.outage.as_mut().and_then(|outage| outage.recall(self.results.ended.as_ref()));
        let stored = copy.map(|copy| copy.stored.clone());
        if copy.is_some_and(|copy| copy.is_usable) {
            self.previous = None;
            self.results.stale = stored;
            self.handle(Input::Recalled);
        } else {
            self.previous = stored.map(|value| Previous { value, is_served: false });
        }
    }

    fn execute(&mut self, action: Action<T>, waker: &Waker) {
        let request = match action {
            Action::Answer(mut waiters, answer, announced) => {
                match answer {
                    CallerAnswer::Value(Origin::Stored) => self.refresh_early(&mut waiters),
                    CallerAnswer::Stale if self.results.stale.as_ref().is_some_and(|stale| stale.is_outage_copy) => {
                        if let (Some(outage), Some((_, first))) = (&mut self.outage, waiters.first_mut()) {
                            outage.served(first);
                        }
                    }
                    CallerAnswer::Uncoordinated(Uncoordinated::Poisoned) => self.flight.monitor.released(),
                    _ => {}
                }
                for (caller, waiter) in waiters {
                    self.answer(caller, waiter, answer, announced.as_ref());
                }
                return;
            }
            Action::Wait(spans) => {
                return spans
                    .iter()
                    .for_each(|span| span.start(self.flight.monitor.name(), || self.flight.key.digest()));
            }
            Action::Recall => return self.recall(),
            Action::Work(work) => return self.start_work(work, waker),
            Action::Command(Output::Cancel) => {
                return self.executions.drain(..).for_each(|execution| execution.task.abort());
            }
            Action::Command(Output::Release) => return self.release_outrun(),
            Action::Command(Output::LeaveTable) => return self.table.remove(&self.flight),
            Action::Confirming(command, last_caller) => {
                // A begin that reads a record reads the purges with it.
                let reads_purges = matches!(command, Output::Begin { expects_record: true, .. });
                let check = match command {
                    Output::Begin { attempt, followed, expects_record: false, is_superseded: false } => {
                        Some((attempt, followed))
                    }
                    _ => None,
                };
                let mut request = self.request(command);
                // With no caller left to confirm, any sign of life from the leader will do.
                if let (Some((attempt, followed)), None) = (check, last_caller) {
                    request = self.store.check_leader(attempt, followed, request);
                }
                let asks = last_caller.is_some() && !reads_purges;
                (if asks { self.store.with_purges(request) } else { request }, last_caller)
            }
            Action::Command(command) => (self.request(command), None),
        };
        self.requests.push(request);
    }

    /// Starts the work of a caller: within that caller, inline, or in a task.
    fn start_work(&mut self, work: ChosenWork<T>, waker: &Waker) {
        let ChosenWork { caller, work, mut led, span, lease, is_job, host, permit } = work;
        let marks = self.outage.as_mut().filter(|_| !is_job).map(|outage| outage.start());
        let fence = lease.and_then(Result::ok);
        let uncoordinated = lease.and_then(Result::err);
        let announces = Arc::default();
        let last_purge = self.purges.last();
        let announce = self.flight.announce(caller, Arc::clone(&announces), last_purge);

        let refreshes = self.previous.as_ref().is_some_and(|old| old.is_served);
        // After `last_purge`: the work must not return a value that a purge before it concerns.
        let previous = self.previous.clone().map(|old| old.value).filter(|old| !self.purges.is_purged(&old.tags));
        let trace = span.work(self.flight.monitor.name(), || self.flight.key.digest(), refreshes);
        let start =
            Start { previous, refreshes, uncoordinated, fence, last_purge, announce, trace: Some(trace.clone()) };

        // Nested work always has its own task, because a stack is limited.
        let is_brief = self.history.as_ref().is_some_and(|history| history.is_brief());
        let is_brief = is_brief && !self.has_waited && led.is_empty() && !refreshes;
        let started = Instant::now();
        let guard = permit.map(|permit| (PermitGuard::new(permit, &mut led.slot), self.store.timing.max_work));
        let work = || match guard {
            Some((guard, max_work)) => Box::pin(guard.run(max_work, work(start))),
            None => work(start),
        };
        let work = trace.carry(led.start(&*self.table, &self.flight.key, self.flight.waits(), work));

        let task = match host {
            Some(caller) => {
                let (hosted, host) = InCaller::new(work, started);
                caller.send(host);
                Running::InCaller(hosted)
            }
            None => Running::start(work, &self.flight, is_brief.then_some(waker)),
        };
        self.executions.push(Execution {
            caller,
            task,
            trace,
            started,
            last_purge,
            is_job,
            refreshes,
            uncoordinated,
            marks,
            announces,
        });
    }

    /// Returns the request to the store for a command.
    fn request(&mut self, command: Output) -> StoreFuture<T> {
        let ended = || self.results.ended.as_ref().expect("only the result of ended work is sent");
        match command {
            Output::Begin { attempt, followed, expects_record, is_superseded } => {
                self.previous = None;
                let is_paused = followed == Fence::NONE && self.table.refresh_pauses.contains(self.flight.key.digest());
                let begin = self.store.begin(
                    attempt,
                    followed,
                    expects_record,
                    is_paused,
                    Arc::clone(&self.flight.asked_lease),
                );
                if is_superseded { self.store.follow_superseded(attempt, followed, begin) } else { begin }
            }
            Output::Renew { attempt, asked } => {
                let is_urgent = {
                    let flight = &self.flight.state().flight;
                    flight.is_refreshing() || flight.opener().is_some()
                };
                self.store.renew(attempt, asked, is_urgent, Arc::clone(&self.flight.asked_lease))
            }
            Output::Abort { attempt, reason } => self.store.abort(attempt, reason),
            Output::GiveBack { attempt } => self.store.give_back(attempt),
            Output::KeepFollowers { attempt } => self.store.keep_followers(attempt),
            Output::HandOver { attempt, fence } => self.store.hand_over(attempt, fence, ended()),
            Output::Complete { attempt, fence, for_waiters } => {
                let lifetimes = match &ended().value {
                    // After a failed attempt, a part of the lifetime has passed.
                    Some((_, lifetimes)) if !for_waiters => lifetimes.after(ended().at.elapsed()),
                    _ => Lifetimes::default(),
                };
                self.store.complete(attempt, fence, ended(), lifetimes)
            }
            Output::Answer { .. } | Output::Work { .. } | Output::Cancel | Output::Release | Output::LeaveTable => {
                unreachable!("these are not for the store")
            }
        }
    }

    /// Refreshes the stored value that these callers receive, if it is in use and expires soon.
    fn refresh_early(&self, waiters: &mut [(CallerId, Waiter<T>)]) {
        let Some(&StoredValue { fence, expires_soon: true, ref tags, .. }) = self.results.found.as_ref() else {
            return;
        };
        if self.purges.is_purged(tags) {
            return;
        }
        if let Some((flight, permit)) = self.table.refresh_early(&self.flight.key, &self.flight.monitor, fence, waiters)
        {
            let table = Arc::clone(&self.table);
            let store = self.store.refreshing(fence);
            let purges = self.purges.clone();
            let copies = self.outage.as_ref().map(|outage| Arc::clone(&outage.copies));
            Self::new(flight, table, store, purges, copies, None, self._unfinished.clone()).start_refresh(permit);
        }
    }

    fn answer(&mut self, caller: CallerId, waiter: Waiter<T>, answer: CallerAnswer, announced: Option<&Announcement>) {
        let Waiter { work, answer: sender, reservation: permit, ticket, span, mut earlier_purges, rejoins, .. } =
            waiter;
        // A begin that was already sent when such a caller joined has confirmed it, without telling it about the purges.
        if let (true, EarlierPurges::AtLeast(known), Some(first)) = (rejoins, &mut earlier_purges, self.first_purges) {
            *known = first.max(*known);
        }
        let tags = self.results.lasting_tags(answer, announced);
        let answer = match work {
            Some(work) if answer == CallerAnswer::Outdated => Answer::Outdated(work, earlier_purges),
            Some(work) if tags.is_some_and(|tags| self.purges.is_outdated(tags, earlier_purges)) => {
                self.supersede();
                Answer::Outdated(work, earlier_purges)
            }
            work => self.results.answer(caller, work, answer, announced),
        };
        self.results.end_span(span, &answer, self.executions.first());
        // Before the answer, so that a caller which returns at once finds its permit free.
        drop((permit, ticket));
        sender.send(answer);
    }
}

impl<T: Clone + Send + Sync + 'static> Drop for Driver<T> {
    /// A driver that is dropped early lets the remaining callers run their own work. Its runtime was shut down, or a codec
    /// or a `Clone` of the application panicked.
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        self.table.remove(&self.flight);
        let waiters = mem::take(&mut self.flight.state().waiters);
        for waiter in waiters.into_values() {
            if let Some(work) = waiter.work {
                waiter.answer.send(Answer::Uncoordinated(work, Uncoordinated::Unavailable));
            }
        }
    }
}

/// An event that the driver waits for.
enum Event<T> {
    /// With the last caller that had joined when the request was sent, if it asked for the purges.
    Replied(StoreReply<T>, Option<CallerId>),
    Worked(Execution<T>, Result<WorkResult<T>, Option<Panic>>),
    Notified(Notice),
    /// The head of a stream on another replica.
    Offered(Box<Found>),
    TimedOut,
}

/// The state of a flight without further commands.
struct Next {
    due: Option<Instant>,
    /// `due` is the time limit for an answer of the store.
    awaits_store: bool,
    is_detached: bool,
    is_refreshing: bool,
    is_over: bool,
}

/// A command with the callers that it concerns. They are taken out of the flight under its lock.
enum Action<T> {
    Answer(Vec<(CallerId, Waiter<T>)>, CallerAnswer, Option<Announcement>),
    Work(ChosenWork<T>),
    /// Look for a copy in the cache for outages, which may spare the queued work.
    Recall,
    /// `begin`, `renew` or `complete`, whose reply can confirm callers. It also asks for the purges, if they are unknown for the callers up to this one.
    Confirming(Output, Option<CallerId>),
    /// Callers wait from now on.
    Wait(Vec<CallerSpan>),
    /// Any other command of the flight.
    Command(Output),
}

/// The work of the caller that the flight has chosen, ready to start.
struct ChosenWork<T> {
    caller: CallerId,
    work: Work<T>,
    led: LedKeys,
    span: CallerSpan,
    lease: Option<Result<Fence, Uncoordinated>>,
    is_job: bool,
    host: Option<PollerSender<T>>,
    permit: Option<ExecutionPermit>,
}

/// The next step of queued work.
enum Queued {
    /// The cache for outages has not been read for it.
    Unchecked,
    /// It waits for a permit, if it needs one.
    Waiting,
    /// It starts with the next command.
    Admitted(Option<ExecutionPermit>),
}

/// A stored value from which the work may start.
#[derive(Clone)]
struct Previous<T> {
    value: StoredValue<T>,
    /// Callers receive it while the work runs.
    is_served: bool,
}

/// The last results of one flight.
struct Results<T> {
    /// The work that ended last.
    ended: Option<Ended<T>>,
    /// The last value of another replica or from the store.
    found: Option<StoredValue<T>>,
    /// The value that callers receive while the work refreshes it.
    stale: Option<StoredValue<T>>,
    /// The newest offer of another replica.
    offer: Option<Box<Announcement>>,
}

impl<T> Default for Results<T> {
    fn default() -> Self {
        Self { ended: None, found: None, stale: None, offer: None }
    }
}

impl<T: Clone + Send + 'static> Results<T> {
    /// Returns the answer for a caller. `work` is its own, unless it has started.
    fn answer(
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
    fn lasting_tags<'a>(&'a self, answer: CallerAnswer, announced: Option<&'a Announcement>) -> Option<&'a Tags> {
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
    fn end_span(&self, span: CallerSpan, answer: &Answer<T>, running: Option<&Execution<T>>) {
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
