//! The part of a driver that runs work: from the choice of a caller, through the [queue](super::queue), to its result.

use std::{
    mem,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, Waker},
    time::Duration,
};

use tokio::{sync::oneshot, time::Instant};

use super::{
    action::{Action, Answered, ChosenWork, WorkStep},
    hedge::{Hedge, Room, as_hedge},
    queue::Queue,
    results::Results,
};
use crate::{
    backend::{AnyBackend, Ledger, Notice, Tag, Use, Written},
    engine::{
        answer::{Start, StoredValue, WorkResult},
        batch::BatchPlace,
        budget::Reservation,
        call::CallKind,
        execution::{Ended, Execution, Running, TaskResult, WorkHistory},
        in_caller::InCaller,
        local_flight::{FlightState, LocalFlight},
        outage::{Copies, FlightCopies},
        own_refresh::OwnRefresh,
        permit_slot::PermitGuard,
        relay::Relay,
        store_client::StoreReply,
        table::TableFlight,
        waiter::{PollerSender, Waiter},
        window::Window,
    },
    key::Key,
    monitor::{LeaseEvent, WorkTrace, lease},
    protocol::{
        flight::{CallerAnswer, CallerId, Detachment, Input, Output, Timing, Uncoordinated, WorkOutcome},
        lease::{Begun, RecordInfo},
        time::{self, Local},
    },
    sync::lock,
};

/// The work of one flight.
pub(in crate::engine) struct Worker<T> {
    /// Exists while chosen work cannot start yet.
    queue: Option<Box<Queue<T>>>,
    /// Exists while the flight wants a hedge, or asks the store for it.
    hedge: Option<Box<Hedge>>,
    executions: Vec<Execution<T>>,
    /// Work of this flight has failed with an error that no other caller may receive. A 404 or a 5xx response is not one.
    has_unshareable_error: bool,
    has_outrun: bool,
    /// A client has given up on the key just before the last lease.
    is_retry: bool,
    /// The input of the next work, from the last begin or from the cache for outages.
    previous: Option<Box<Previous<T>>>,
    /// The recent writes to the key, from the last begin that has granted a lease.
    written: Option<Box<Written>>,
    /// `None` without a cache for outages.
    outage: Option<Box<FlightCopies<T>>>,
    /// Decides whether work is polled inline. `None` if it never is.
    history: Option<Arc<WorkHistory>>,
    /// The driver has waited for the store. Polling inline then saves little, and work that blocks could end the lease.
    has_waited: bool,
    /// For an id of a batch: its place in the window of that batch, until its result is stored.
    batch_place: Option<BatchPlace>,
    /// Dropping it closes [`Start::stored`].
    storing: Option<oneshot::Sender<()>>,
    /// Counts the flight against `max_detached` while its work runs without a waiting caller.
    detached: Option<Reservation>,
    /// An early refresh has its reservation before its work starts, and keeps it here until then.
    reserved: Option<Reservation>,
    /// The `max_detached` of the caller whose work was chosen last.
    max_detached: usize,
    /// Its `kept_detached`.
    kept_detached: usize,
    /// Its time limit without a waiting caller.
    detached_limit: Duration,
    /// The log says already that the running job may hang.
    has_reported_job: bool,
}

/// A stored value from which the work may start.
struct Previous<T> {
    value: StoredValue<T>,
    /// Callers receive it while the work runs.
    is_served: bool,
}

impl<T: Clone + Send + Sync + 'static> Worker<T> {
    pub(in crate::engine) fn new(key: &Key, copies: Option<Arc<Copies<T>>>, history: Option<Arc<WorkHistory>>) -> Self {
        Self {
            queue: None,
            hedge: None,
            executions: Vec::new(),
            has_unshareable_error: false,
            has_outrun: false,
            is_retry: false,
            previous: None,
            written: None,
            outage: copies.map(|copies| FlightCopies::new(copies, key.clone())),
            history,
            has_waited: false,
            batch_place: None,
            storing: None,
            detached: None,
            reserved: None,
            max_detached: 0,
            kept_detached: 0,
            detached_limit: Duration::ZERO,
            has_reported_job: false,
        }
    }

    /// Returns the worker of another flight, which refreshes a value of this flight.
    pub(super) fn for_refresh(&self, key: &Key) -> Self {
        Self::new(key, self.outage.as_ref().map(|outage| Arc::clone(&outage.copies)), None)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.executions.is_empty()
    }

    pub(super) fn has_unshareable_error(&self) -> bool {
        self.has_unshareable_error
    }

    pub(super) fn running_trace(&self) -> Option<&WorkTrace> {
        self.executions.first().map(|execution| &execution.trace)
    }

    /// Returns whether the next work refreshes a value that its callers have received.
    fn refreshes(&self) -> bool {
        self.previous.as_ref().is_some_and(|previous| previous.is_served)
    }
}

/// Taking the work that the protocol has chosen, under the lock of the flight.
impl<T: Clone + Send + Sync + 'static> Worker<T> {
    /// Takes the work of a caller, whose time limits then apply to the flight. Returns `None` if it is queued instead.
    pub(super) fn take_or_queue(
        &mut self,
        flight: &TableFlight<T>,
        state: &mut FlightState<T>,
        now: time::Instant<Local>,
        caller: CallerId,
        timing: &mut Timing,
    ) -> Option<Action<T>> {
        let room = self.take_room_for_hedge(state, caller);
        let mut refresher = self.queue.as_mut().and_then(|queue| queue.take_refresher(caller));
        let waiter = refresher.as_mut().or_else(|| state.waiters.get_mut(caller));
        let Waiter { work, terms, answer, ticket, .. } = waiter.expect("the caller waits until its work starts");
        *timing = terms.timing;
        // Borrowed work never outlives its caller, not even a refresh.
        self.max_detached = if timing.is_borrowed { usize::MAX } else { terms.max_detached };
        self.kept_detached = terms.kept_detached;
        self.detached_limit = timing.detached;
        self.has_reported_job = false;

        // The caller of a refresh receives the stored value next, and must find the refresh with it, even if that has to queue first.
        let is_answered = !state.flight.is_waiting(caller);
        if is_answered && terms.trigger.is_none() {
            terms.trigger = terms.own_refresh.as_ref().and_then(OwnRefresh::trigger_for_stale);
        }

        // Work that comes from the queue has passed this check before.
        if timing.is_job && self.spares_jobs() && self.queue.is_none() && flight.table.jobs.used() >= self.max_detached
        {
            return Some(Self::refuse_job(state, now, caller));
        }

        // Before the queue, or the watchdog would renew the short first lease of queued work again and again.
        if let Some((_, kept)) = &*lock(&flight.asked_lease) {
            kept.lengthen(timing.lease);
        }

        let recalls = self.outage.is_some() && state.flight.is_cut_off();
        let (hedge_turn, spare_permit) = room.map(|Room { turn, permit }| (turn, permit)).unzip();
        let admitted = spare_permit.map(Poll::Ready).or_else(|| self.queue.as_mut().map(|queue| queue.take_admitted()));
        let permit = match admitted {
            Some(Poll::Ready(permit)) => permit,
            _ if !recalls && terms.queueing.is_none() => None,
            _ => {
                self.queue.get_or_insert_with(Queue::new).enter(recalls, self.is_retry);
                state.flight.handle(now, Input::Queued { caller });
                return None;
            }
        };

        self.batch_place = ticket.as_ref().map(|ticket| ticket.place.clone());
        state.flight.set_timing(now, *timing);
        state.last_start = Some(now);
        Some(Action::Start(WorkStep::Run(ChosenWork {
            caller,
            work: work.take().expect("a waiting caller has its work until it starts"),
            kind: terms.kind,
            settle: terms.settle,
            led: terms.led.clone(),
            span: terms.span.clone(),
            lease: state.flight.led_under(),
            stays_in_requests: terms.stays_in_requests || terms.trigger.is_some(),
            poller: match terms.trigger.take() {
                Some(trigger) => Some(PollerSender::Trigger(trigger)),
                None => (terms.kind.is_request() && !is_answered).then(|| answer.for_poller()),
            },
            permit: permit.map(|permit| (permit, timing.max_work)),
            hedge_turn,
        })))
    }

    /// Takes back the chosen job, so that the next caller leads. The caller of a refresh still receives the stale value.
    fn refuse_job(state: &mut FlightState<T>, now: time::Instant<Local>, caller: CallerId) -> Action<T> {
        let refused = (!state.flight.is_refreshing()).then_some(caller);
        state.flight.handle(now, Input::Queued { caller });
        state.flight.handle(now, Input::Leave { caller });
        Action::RefuseJob(Answered::take(state, refused, CallerAnswer::Refused(Uncoordinated::Overloaded)))
    }

    /// Returns the room for the work of this caller, if that is a hedge.
    fn take_room_for_hedge(&mut self, state: &FlightState<T>, caller: CallerId) -> Option<Room> {
        match *self.hedge.take_if(|_| state.flight.is_hedge(caller))? {
            Hedge::Ready(room) => Some(room),
            Hedge::Waiting(_) => None,
        }
    }

    /// Waits for room if the flight wants a hedge. Returns whether it may have new commands.
    pub(super) fn poll_hedge(
        &mut self,
        cx: &mut Context<'_>,
        flight: &TableFlight<T>,
        state: &mut FlightState<T>,
        now: impl FnOnce() -> time::Instant<Local>,
    ) -> bool {
        // Work that has replaced a slow refresh is a hedge already.
        let is_spent =
            || state.flight.is_cut_off() && self.outage.as_ref().is_some_and(|it| it.has_abandoned_refresh());
        // Without a retry, the work of any waiting caller may be chosen, and clones of a group can differ in `hedge`.
        let all_agree = || {
            state.flight.waiting_retry().is_some() || state.waiters.values().all(|waiter| waiter.terms.timing.hedges)
        };
        state.flight.wants_hedge()
            && (self.hedge.is_some() || !is_spent() && all_agree())
            && self.hedge.get_or_insert_with(|| Hedge::new(&flight.table.hedges, state)).poll(cx, state, now())
    }

    /// Returns a hedge that will not start, so that it can be dropped after the lock.
    pub(super) fn take_unwanted_hedge(&mut self, state: &FlightState<T>) -> Option<Box<Hedge>> {
        self.hedge.take_if(|_| !state.flight.wants_hedge() && !state.flight.awaits_hedge())
    }

    /// See [`Queue::keep_refresher`].
    pub(super) fn keep_refresher(&mut self, state: &FlightState<T>, answered: &mut Answered<T>) {
        if let (Some(queue), Some(queued)) = (&mut self.queue, state.flight.next_queued()) {
            queue.keep_refresher(queued, answered);
        }
    }

    /// See [`Queue::poll`].
    pub(super) fn poll_queue(
        &mut self,
        cx: &mut Context<'_>,
        flight: &LocalFlight<T>,
        state: &mut FlightState<T>,
        now: impl FnOnce() -> time::Instant<Local>,
        actions: &mut Vec<Action<T>>,
    ) -> bool {
        self.queue.as_mut().is_some_and(|queue| queue.poll(cx, flight, state, now(), actions))
    }

    /// Returns the queue if no work is left in it, so that it can be dropped after the lock. Work that asks the store again keeps its
    /// place, or its permit.
    pub(super) fn take_empty_queue(&mut self, state: &FlightState<T>) -> Option<Box<Queue<T>>> {
        self.queue.take_if(|_| state.flight.next_queued().is_none() && !state.flight.is_beginning())
    }
}

/// Running work.
impl<T: Clone + Send + Sync + 'static> Worker<T> {
    pub(super) fn start(
        &mut self,
        step: WorkStep<T>,
        flight: &TableFlight<T>,
        results: &mut Results<T>,
        waker: &Waker,
    ) {
        match step {
            WorkStep::Recall => self.recall(flight, results),
            WorkStep::Run(chosen) => self.run(chosen, flight, &results.ledger, waker),
        }
    }

    /// Answers the callers from the cache for outages, or gives the queued work an expired copy to start from.
    fn recall(&mut self, flight: &TableFlight<T>, results: &mut Results<T>) {
        let copy = self.outage.as_mut().and_then(|outage| outage.recall(results.ended()));
        let stored = copy.map(|copy| copy.stored.clone());
        if copy.is_some_and(|copy| copy.is_usable) {
            self.previous = None;
            results.set_stale(stored);
            flight.handle(Input::Recalled);
            return;
        }

        self.previous = stored.map(|value| Box::new(Previous { value, is_served: false }));
        if let (Some(queue), Some(refresh)) =
            (&mut self.queue, self.outage.as_ref().and_then(|it| it.running_refresh()))
        {
            queue.await_refresh(refresh);
        }
    }

    /// Starts work: within its caller, inline, or in a task.
    fn run(&mut self, chosen: ChosenWork<T>, flight: &TableFlight<T>, ledger: &Ledger, waker: &Waker) {
        let ChosenWork {
            caller,
            work,
            kind,
            settle,
            mut led,
            span,
            lease,
            poller,
            stays_in_requests,
            permit,
            hedge_turn,
        } = chosen;
        let is_job = kind == CallKind::Job;
        let refreshes = self.refreshes();
        let uncoordinated = lease.and_then(Result::err);
        let window = Window::new(ledger, &flight.key, settle, self.written.clone());
        let marks = if is_job { None } else { self.outage.as_mut().map(|outage| outage.start(&window)) };

        // The work may return the previous value. It is judged after the stamp is taken, so that no purge falls between the two.
        let previous = self.previous.as_ref().map(|old| &old.value);
        let previous = previous
            .filter(|old| ledger.judge(old.subject(Some(&flight.key)), Use::InsteadOfError).is_usable())
            .cloned();
        let head = Arc::default();
        let trace = span.work(flight.monitor.name(), || flight.key.digest(), refreshes);
        let started = Instant::now();
        let is_cut_off = uncoordinated == Some(Uncoordinated::Unavailable);
        let unknown_write = if is_cut_off { window.unknown_write() } else { None };
        let (storing, stored) = refreshes.then(oneshot::channel).unzip();
        self.storing = storing;
        let start = Start {
            previous,
            refreshes,
            uncoordinated,
            fence: lease.and_then(Result::ok),
            recent_write: unknown_write.or_else(|| window.recent_write(ledger, &flight.key, started)),
            window: window.clone(),
            announce: flight.local.announce(caller, Arc::clone(&head)),
            trace: Some(trace.clone()),
            stored,
        };

        // Nested work always has its own task, because a stack is limited.
        let is_brief = self.history.as_ref().is_some_and(|history| history.is_brief());
        let is_inline = is_brief && !self.has_waited && led.is_empty() && !refreshes;
        let name = Some(flight.monitor.name());
        let guard = permit.map(|(permit, max_work)| (PermitGuard::new(permit, name, &mut led.slot), max_work));
        let permit = guard.as_ref().and_then(|_| led.slot.clone());
        let is_hedge = hedge_turn.is_some();
        // The database may be slow for everyone, and then the clients of abandoned work are about to retry too.
        if !refreshes && hedge_turn.is_none() {
            flight.table.evict_surplus();
        }

        let work = match hedge_turn {
            Some(turn) => as_hedge(work, turn),
            None => work,
        };
        let work = || match guard {
            Some((guard, max_work)) => Box::pin(guard.run(max_work, work(start))),
            None => work(start),
        };
        let inputs = Arc::clone(&window.inputs);
        let work = trace.carry(led.start(&*flight.table, &flight.key, flight.waits(), inputs, is_hedge, work));
        let task = match poller {
            Some(sender) => {
                let (in_caller, poller) = InCaller::staying(work, stays_in_requests.then(|| Arc::clone(&head)));
                sender.send(poller);
                Running::InCaller(Relay::new(in_caller, caller, started))
            }
            None => Running::start(work, &flight.local, is_inline.then_some(waker)),
        };

        let tags = window.tags(is_job.then_some(Tag::JOB).into_iter().collect());
        self.executions.push(Execution {
            caller,
            task,
            trace,
            started,
            tags,
            window,
            refreshes,
            uncoordinated,
            marks,
            head,
            permit,
            may_be_awaited: false,
        });
        if uncoordinated.is_some() && flight.table.uncacheable.contains(flight.key.digest()) {
            flight.handle(Input::Uncacheable);
        }
    }

    /// Returns work that has ended, with its result.
    pub(super) fn poll_result(
        &mut self,
        cx: &mut Context<'_>,
        flight: &TableFlight<T>,
    ) -> Option<(Execution<T>, TaskResult<T>)> {
        for (index, execution) in self.executions.iter_mut().enumerate() {
            if let Poll::Ready(result) = Pin::new(&mut execution.task).poll(cx) {
                if !matches!(result, Ok(WorkResult::Declined)) {
                    flight.table.parking.finished(flight.key.digest());
                }
                return Some((self.executions.swap_remove(index), result));
            }
        }
        None
    }

    /// Finds requests for work whose own request has left or stalled. Returns an execution for which the flight must wait no longer.
    pub(super) fn poll_unattended(
        &mut self,
        cx: &mut Context<'_>,
        flight: &TableFlight<T>,
        backend: &AnyBackend,
    ) -> Option<Execution<T>> {
        // Of a query and its hedge, only the hedge may be parked, because the first query may hang.
        let newest = self.executions.iter().map(|execution| (execution.started, execution.caller)).max();
        let index = self.executions.iter_mut().rposition(|execution| {
            let Running::InCaller(relay) = &mut execution.task else { return false };
            let may_park = newest == Some((execution.started, execution.caller));
            relay.poll_unattended(cx, flight, backend, may_park).is_ready()
        })?;

        let execution = self.executions.swap_remove(index);
        if let Running::InCaller(Relay { work, .. }) = &execution.task {
            // Otherwise each request in turn would run a refresh that is slower than its patience, instead of taking the stale response.
            if execution.refreshes && work.has_started() {
                flight.table.refresh_pauses.failed(flight.key.digest(), Duration::ZERO);
            }
            // Work that could continue waits for no query, so it needs no permit. Its age may be due to a pause of this process.
            if work.is_ready() {
                drop(execution.permit.as_ref().and_then(|slot| slot.end()));
            }
            work.release();
        }
        Some(execution)
    }

    /// Passes the result of an execution to the flight.
    pub(super) fn finish(
        &mut self,
        mut execution: Execution<T>,
        result: TaskResult<T>,
        flight: &TableFlight<T>,
        results: &mut Results<T>,
    ) {
        // The time that the query of a batch has spent in the queue is not work.
        execution.started = execution.started.max(self.query_start().unwrap_or(execution.started));
        let Execution { caller, started, refreshes, uncoordinated, .. } = execution;
        let marks = execution.marks.take();
        let window = execution.window.clone();
        let (mut ended, outcome) = execution.end(result);

        self.has_unshareable_error |= outcome == WorkOutcome::Failed { shareable: false };
        if uncoordinated.is_some() || outcome == WorkOutcome::Value {
            flight.table.uncacheable.note(flight.key.digest(), outcome);
        }
        let pauses = &flight.table.refresh_pauses;
        if outcome == WorkOutcome::Value {
            pauses.succeeded(flight.key.digest(), started);
        } else if refreshes && (ended.error.is_some() || matches!(outcome, WorkOutcome::Failed { .. })) {
            pauses.failed(flight.key.digest(), Duration::ZERO);
        }

        // Before the flight learns of the result, because it must not store one that was purged while the work ran.
        results.add_tags(&mut ended, &window);
        let full = ended.value.as_ref().map(|(_, lifetimes)| *lifetimes).unwrap_or_default();
        let validity = window.judge(&results.ledger, &ended.tags, &full, started);
        if !validity.is_usable() {
            lease(LeaseEvent::Superseded);
            flight.supersede();
        } else if let (Some(limited), Some((_, lifetimes))) = (validity.limit(), &mut ended.value)
            // A stale value that replaces an error keeps its pause, or each caller would try again.
            && !(full.fresh.is_zero() && pauses.contains(flight.key.digest()))
        {
            *lifetimes = limited;
            ended.tags.set_provisional();
        }
        if let Some(history) = &self.history {
            history.record(ended.cost, ended.value.is_some() && !flight.state().work_waits);
        }
        if let (Some(outage), Some(marks)) = (&mut self.outage, marks) {
            let lease = flight.state().flight.led_under();
            outage.worked(&ended, outcome, &marks, lease);
        }

        results.set_ended(ended);
        flight.handle(Input::Worked(caller, outcome));
        self.has_outrun = !self.is_idle();
    }

    /// Returns whether a result has just arrived beside other work, which is [detached](Self::detach_outrun) after the answers.
    pub(super) fn take_outrun(&mut self) -> bool {
        mem::take(&mut self.has_outrun)
    }

    /// Notes the callers that receive another result while their own work runs.
    pub(super) fn note_answered(&mut self, answered: &Answered<T>) {
        if !matches!(answered.answer, CallerAnswer::Value(_)) {
            return;
        }
        for execution in &mut self.executions {
            execution.may_be_awaited |= answered.waiters.iter().any(|(caller, _)| *caller == execution.caller);
        }
    }

    /// Stops waiting for work that another result has outrun. Each caller that has no answer yet receives its own result.
    pub(super) fn detach_outrun(&mut self, flight: &TableFlight<T>) {
        if self.is_idle() {
            return;
        }
        let mut state = flight.state();
        let outrun = self.executions.extract_if(.., |execution| !state.flight.is_running(execution.caller));
        let outrun: Vec<_> = outrun.collect();
        for execution in outrun {
            let waiter = state.waiters.remove(execution.caller);
            let (budget, places) = if execution.tags.is_job() && self.spares_jobs() {
                (&flight.table.jobs, usize::MAX)
            } else {
                (&flight.table.detached, self.max_detached)
            };
            execution.continue_alone(waiter, Arc::clone(budget), places, self.detached_limit);
        }
    }

    pub(super) fn cancel(&mut self, flight: &LocalFlight<T>) {
        if self.runs_job() {
            flight.monitor.job_cancelled(self.detached_limit);
        }
        self.executions.drain(..).for_each(|execution| execution.task.abort());
    }

    fn query_start(&self) -> Option<Instant> {
        self.batch_place.as_ref()?.query_start()
    }
}

/// Time, and the limit for work without a waiting caller.
impl<T: Clone + Send + Sync + 'static> Worker<T> {
    /// Returns when the queue, or work that runs within its caller, needs [`handle_timeout`](Self::handle_timeout).
    pub(super) fn due(&mut self) -> Option<Instant> {
        let queue = self.queue.as_ref().and_then(|queue| queue.due());
        self.in_callers().map(|work| work.next_look).chain(queue).min()
    }

    /// Passes a timeout to the flight, and checks that callers still poll their work.
    pub(super) fn handle_timeout(&mut self, instant: Instant, flight: &LocalFlight<T>, timing: Timing) {
        flight.serves_hits.store(false, Ordering::Relaxed);
        let now = flight.now();
        let (is_overdue, may_job_hang, others_wait) = {
            let mut state = flight.state();
            // The work of a batch is overdue `max_work` after its query has left the queue.
            let worked = self.query_start().map(|start| instant.duration_since(start));
            if let Some(worked) = worked.filter(|worked| *worked < timing.max_work) {
                state.flight.set_timing(now.before(worked), timing);
            }
            state.flight.handle_timeout(now);
            let others_wait = state.waiters.values().any(|waiter| waiter.work.is_some());
            (state.flight.is_overdue(), state.flight.may_job_hang(now), others_wait)
        };

        if is_overdue {
            flight.monitor.overdue(timing.max_work);
        }
        if may_job_hang && !mem::replace(&mut self.has_reported_job, true) {
            flight.monitor.job_abandoned(timing.detached);
        }
        self.in_callers().for_each(|work| work.look(instant, others_wait));
    }

    fn in_callers(&mut self) -> impl Iterator<Item = &mut Relay<T>> {
        self.executions.iter_mut().filter_map(|execution| match &mut execution.task {
            Running::InCaller(work) => Some(work),
            Running::Task(_) | Running::Ended(_) => None,
        })
    }

    /// Keeps the reservation of an early refresh until its work starts.
    pub(super) fn reserve(&mut self, reservation: Reservation) {
        self.reserved = Some(reservation);
    }

    fn runs_job(&self) -> bool {
        self.executions.iter().any(|execution| execution.tags.is_job())
    }

    /// Returns whether jobs are bounded by refusing new jobs. An explicit `max_detached` cancels them like any other work.
    fn spares_jobs(&self) -> bool {
        self.kept_detached < self.max_detached
    }

    pub(super) fn is_counted_as(&self, detachment: Option<Detachment>) -> bool {
        detachment.is_some() == self.detached.is_some()
    }

    /// Counts the flight against `max_detached`, or no longer does. Above the limit, its work is evicted.
    pub(super) fn count_as(&mut self, detachment: Option<Detachment>, flight: &TableFlight<T>) {
        let budget = match detachment {
            None => return self.detached = None,
            Some(_) if self.detached.is_some() => return,
            Some(_) if self.runs_job() && self.spares_jobs() => {
                return self.detached = flight.table.jobs.take(usize::MAX);
            }
            Some(Detachment::Abandoned) => &flight.table.detached,
            Some(Detachment::Refresh) => &flight.table.refreshing,
        };

        let has_permit = self.executions.iter().any(Execution::has_permit);
        let is_abandoned = detachment == Some(Detachment::Abandoned);
        let limit = if has_permit && is_abandoned { usize::MAX } else { self.max_detached };
        self.detached = self.reserved.take().or_else(|| budget.take(limit));
        if self.detached.is_none() {
            flight.handle(Input::Evict);
        } else if is_abandoned && !has_permit && budget.used() > self.kept_detached {
            flight.table.add_surplus(&flight.local);
        }
    }
}

/// What the worker learns from the rest of the flight.
impl<T: Clone + Send + Sync + 'static> Worker<T> {
    /// The driver has to wait for an event.
    pub(super) fn note_wait(&mut self) {
        self.has_waited = true;
    }

    /// A new `begin` invalidates the value that the previous `begin` has returned, even if the store never answers it.
    pub(super) fn note_command(&mut self, output: &Output) {
        if let Output::Begin { .. } = output {
            self.previous = None;
        }
    }

    /// `ended` is the last result of the flight, which becomes a copy for outages if the store has not received it.
    pub(super) fn note_reply(&mut self, reply: &StoreReply<T>, ended: Option<&Ended<T>>) {
        match reply {
            StoreReply::Begun { begun: Ok(Begun::Lead { previous, .. }), value, .. } => {
                let is_served = previous.as_ref().is_some_and(RecordInfo::is_usable);
                self.previous = value.clone().map(|value| Box::new(Previous { value, is_served }));
            }
            StoreReply::Begun { .. } => self.previous = None,
            StoreReply::Other(input @ (Input::Completed(..) | Input::Unstorable(_) | Input::Aborted(..))) => {
                self.batch_place = None;
                self.storing = None;
                match (&mut self.outage, input) {
                    (Some(outage), Input::Completed(_, None)) => outage.not_stored(ended),
                    (Some(outage), Input::Completed(..) | Input::Unstorable(_)) => outage.store_answered(),
                    _ => {}
                }
            }
            StoreReply::Checked { .. } | StoreReply::Hedged { .. } | StoreReply::Sent | StoreReply::Other(_) => {}
        }
    }

    /// Takes what a lease says about the key out of a reply, while it still has its watch.
    pub(super) fn note_lease(&mut self, reply: &mut StoreReply<T>) {
        if let StoreReply::Begun { begun: Ok(Begun::Lead { .. }), watch: Some(watch), .. }
        | StoreReply::Hedged { watch: Some(watch), .. } = reply
        {
            self.written = watch.take_written();
            self.is_retry = watch.is_given_up();
        }
    }

    /// Counts running work that an invalidation supersedes.
    pub(super) fn note_notice(&self, notice: &Notice) {
        if !self.is_idle() && matches!(notice, Notice::Invalidated) {
            lease(LeaseEvent::Superseded);
        }
    }

    /// If the callers receive an expired copy from the cache for outages, the first caller's work refreshes it.
    pub(super) fn note_stale_answer(&mut self, answered: &mut Answered<T>, results: &Results<T>) {
        if let (Some(outage), Some((_, first))) = (&mut self.outage, answered.waiters.first_mut())
            && results.stale().is_some_and(|stale| stale.is_outage_copy)
        {
            outage.served(first);
        }
    }
}
