//! A flight of this process, and the callers that wait for it.

use std::{
    future::Future,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker, ready},
};

use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot},
};

use super::{
    admission::Queueing,
    answer::{Announce, Announcement, Answer, EarlierPurges, Served, Work},
    batch::Ticket,
    budget::Permit,
    callers::Callers,
    holder::NestedCall,
    hosted,
    nesting::{LedKeys, Wait, Waits},
};
use crate::{
    backend::{KeptLease, PurgeNumber},
    key::Key,
    monitor::{CallerSpan, Monitor},
    protocol::{
        flight::{Attempt, CallerId, Flight, Input, Timing},
        time::{Instant, Local},
    },
};

/// One flight of this process.
pub(super) struct LocalFlight<T> {
    pub(super) key: Key,
    /// That of the layer or group whose caller started the flight.
    pub(super) monitor: Monitor,
    origin: tokio::time::Instant,
    state: Mutex<State<T>>,
    pub(super) sent: Arc<Sent>,
    waits: OnceLock<Arc<Waits>>,
}

/// What the requests of a flight have done before their answer.
#[derive(Default)]
pub(super) struct Sent {
    /// One of them can change the store. The driver then needs a task.
    asks_store: AtomicBool,
    /// The lease of the last attempt, which the store may have granted.
    lease: Mutex<Option<(Attempt, KeptLease)>>,
}

impl Sent {
    pub(super) fn asks_store(&self) -> bool {
        self.asks_store.load(Ordering::Relaxed)
    }

    pub(super) fn set_asks_store(&self) {
        self.asks_store.store(true, Ordering::Relaxed);
    }

    pub(super) fn lease(&self) -> MutexGuard<'_, Option<(Attempt, KeptLease)>> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The way to a caller that waits.
pub(super) struct Reply<T>(oneshot::Sender<Message<T>>);

pub(super) enum Message<T> {
    Answer(Answer<T>),
    /// The caller polls its own work, and waits for the next message.
    Host(hosted::Host<T>, oneshot::Receiver<Self>),
}

impl<T> Reply<T> {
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

    /// Takes the way to the caller for [`host`](HostReply::send), and leaves a new one.
    pub(super) fn for_host(&mut self) -> HostReply<T> {
        let (next, receiver) = Self::new();
        HostReply(mem::replace(self, next), receiver)
    }
}

/// The way to a caller that will poll its own work.
pub(super) struct HostReply<T>(Reply<T>, oneshot::Receiver<Message<T>>);

impl<T> HostReply<T> {
    /// If the caller has left, the work moves into a task.
    pub(super) fn send(self, host: hosted::Host<T>) {
        drop(self.0.0.send(Message::Host(host, self.1)));
    }
}

pub(super) struct State<T> {
    pub(super) flight: Flight,
    pub(super) waiters: Callers<Waiter<T>>,
    last_caller: CallerId,
    /// The last state that was reported to the tickets.
    is_undecided: bool,
    /// The intermediate result of the running work, if all callers may receive it.
    pub(super) announced: Option<Announcement>,
    driver_waker: Option<Waker>,
    inline_driver: Option<InlineDriver>,
    /// The first poll of the work did not end it.
    pub(super) work_waits: bool,
}

/// The driver of a flight.
pub(super) type DriverFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A driver without a task. The only caller of its flight polls it.
pub(super) struct InlineDriver {
    driver: DriverFuture,
    /// The caller that has polled it.
    host: Option<Host>,
}

struct Host {
    waker: Waker,
    /// The runtime with the timers of the driver.
    runtime: Option<Handle>,
}

/// A caller that waits for its answer.
pub(super) struct Waiter<T> {
    /// The caller's own work, until it starts.
    pub(super) work: Option<Work<T>>,
    pub(super) answer: Reply<T>,
    /// Counts the caller against `max_waiters`.
    pub(super) permit: Option<Permit>,
    pub(super) ticket: Option<Ticket>,
    /// Its work may refresh a value that expires soon.
    pub(super) refreshes_early: bool,
    /// The keys for which the caller itself runs work.
    pub(super) led: LedKeys,
    pub(super) span: CallerSpan,
    /// The time limits for its work.
    pub(super) timing: Timing,
    /// The limit for work that runs without a waiting caller.
    pub(super) max_detached: usize,
    pub(super) earlier_purges: EarlierPurges,
    /// It arrived before this flight existed, so each request of the flight confirms it.
    pub(super) rejoins: bool,
    /// Its work is that of [`run_strict`](super::Group::run_strict).
    pub(super) is_job: bool,
    pub(super) hosts_work: bool,
    pub(super) takes_offers: bool,
    /// Dropping the last clone tells the work that its announcement has reached everybody.
    pub(super) unserved: Option<Arc<oneshot::Sender<()>>>,
    /// `None` if its work needs no permit.
    pub(super) queueing: Option<Box<Queueing>>,
    pub(super) nested: Weak<NestedCall>,
}

impl<T> Waiter<T> {
    /// Takes the work out of a caller that is answered, for a refresh.
    pub(super) fn for_refresh(&mut self) -> Self {
        Self {
            work: self.work.take(),
            answer: Reply::new().0,
            permit: None,
            ticket: None,
            refreshes_early: false,
            led: mem::take(&mut self.led),
            span: self.span.clone(),
            timing: self.timing,
            max_detached: self.max_detached,
            earlier_purges: self.earlier_purges,
            rejoins: false,
            is_job: self.is_job,
            hosts_work: false,
            takes_offers: false,
            unserved: None,
            queueing: self.queueing.take(),
            nested: Weak::new(),
        }
    }
}

impl<T> LocalFlight<T> {
    pub(super) fn new(key: Key, monitor: Monitor, timing: Timing) -> Self {
        let state = State {
            flight: Flight::new(timing),
            waiters: Callers::default(),
            last_caller: 0,
            is_undecided: true,
            announced: None,
            driver_waker: None,
            inline_driver: None,
            work_waits: false,
        };
        let origin = tokio::time::Instant::now();
        Self { key, monitor, origin, state: Mutex::new(state), sent: Arc::default(), waits: OnceLock::new() }
    }

    /// Returns a flight that refreshes a value with the work of a caller that has received it.
    ///
    /// It is in no table: callers continue to read the value from the store, which knows if it was invalidated.
    pub(super) fn refreshing(&self, caller: &mut Waiter<T>) -> Arc<Self>
    where
        T: 'static,
    {
        let flight = Self::new(self.key.clone(), self.monitor.clone(), caller.timing);
        let counted = |work: Work<T>| -> Work<T> {
            let monitor = self.monitor.clone();
            Box::new(move |start| {
                monitor.early_refresh();
                work(start)
            })
        };
        let mut waiter = caller.for_refresh();
        waiter.work = waiter.work.map(counted);
        flight.update(|state| {
            let (caller, _) = state.add(waiter);
            ((), Some(Input::Refresh { caller }))
        });
        Arc::new(flight)
    }

    /// Returns the flights that its work waits for.
    pub(super) fn waits(&self) -> &Arc<Waits> {
        self.waits.get_or_init(Arc::default)
    }

    pub(super) fn now(&self) -> Instant<Local> {
        Instant::ZERO.after(self.origin.elapsed())
    }

    /// Converts a point on the clock of the flight. Returns `None` if it is too far in the future.
    pub(super) fn instant_of(&self, at: Instant<Local>) -> Option<tokio::time::Instant> {
        self.origin.checked_add(at.since(Instant::ZERO))
    }

    /// Returns the function with which the work of `caller` announces an intermediate result. It notifies `announces` first.
    /// `last_purge` is the last one before the work started.
    pub(super) fn announce(
        self: &Arc<Self>,
        caller: CallerId,
        announces: Arc<Notify>,
        last_purge: PurgeNumber,
    ) -> Announce
    where
        T: Send + 'static,
    {
        let flight = Arc::clone(self);
        Box::new(move |mut announced| {
            announces.notify_one();
            if let Some(announced) = &mut announced {
                announced.tags.last_purge = last_purge;
            }
            let open = announced.is_some();
            let (_previous, served) = flight.update(|state| {
                let input = Some(Input::Announced { caller, open });
                // Work that was cancelled or outrun may still announce something while other work runs.
                if !state.flight.is_running(caller) || state.flight.opener().is_some_and(|opener| opener != caller) {
                    return ((announced, Served(None)), input);
                }

                // Pending answers may contain the announcement. The driver then removes it after them.
                let keep = !open && state.flight.has_output();
                let previous = if keep { None } else { mem::replace(&mut state.announced, announced) };
                ((previous, Served(open.then(|| state.watch_waiting()))), input)
            });
            served
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, passes the input to the flight, and wakes the driver if it has something to do.
    pub(super) fn update<R>(&self, change: impl FnOnce(&mut State<T>) -> (R, Option<Input>)) -> R {
        let now = self.now();
        let mut state = self.state();
        let before = (state.flight.poll_timeout(), state.flight.is_detached());
        let (result, input) = change(&mut state);
        if let Some(input) = input {
            state.flight.handle(now, input);
        }
        let after = (state.flight.poll_timeout(), state.flight.is_detached());
        let wakes = state.flight.has_output() || after != before || state.flight.is_over();
        let waker = if wakes { state.driver_waker.take() } else { None };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }
}

impl<T> State<T> {
    /// Returns the number of callers that joined a running flight.
    pub(super) fn joined(&self) -> usize {
        self.waiters.joined()
    }

    /// Returns the number of callers that wait for the work of another one.
    #[cfg(feature = "admin")]
    pub(super) fn waiting(&self) -> usize {
        self.waiters.values().filter(|waiter| waiter.work.is_some()).count()
    }

    /// Adds a caller. An inline driver must then be spawned, so that no caller depends on another one being polled.
    pub(super) fn add(&mut self, mut waiter: Waiter<T>) -> (CallerId, Option<InlineDriver>) {
        if let Some(ticket) = &mut waiter.ticket {
            ticket.set_undecided(self.flight.is_undecided());
        }
        self.last_caller += 1;
        self.waiters.insert(self.last_caller, waiter);
        (self.last_caller, self.inline_driver.take())
    }

    /// Reports to the batches of the callers whether the store still has to answer. Returns the spans of callers that wait from now
    /// on.
    pub(super) fn update_waiters(&mut self) -> Vec<CallerSpan> {
        let is_undecided = self.flight.is_undecided();
        if self.is_undecided == is_undecided {
            return Vec::new();
        }
        self.is_undecided = is_undecided;
        for ticket in self.waiters.values_mut().filter_map(|waiter| waiter.ticket.as_mut()) {
            ticket.set_undecided(is_undecided);
        }
        if is_undecided {
            Vec::new()
        } else {
            let starts_to_wait = |waiter: &Waiter<T>| {
                waiter.nested.upgrade().inspect(|nested| nested.wait());
                waiter.span.to_start()
            };
            self.waiters.values().filter_map(starts_to_wait).collect()
        }
    }

    /// Returns the last caller so far, unless the store was asked for the purges after each waiting one had arrived.
    pub(super) fn unsure_of_purges(&self) -> Option<CallerId> {
        let is_unsure = |waiter: &Waiter<T>| matches!(waiter.earlier_purges, EarlierPurges::AtLeast(_));
        self.waiters.values().any(is_unsure).then_some(self.last_caller)
    }

    /// Notes that no purge after `last_purge` was acknowledged before the callers up to `last_caller` arrived.
    pub(super) fn learn_purges(&mut self, last_caller: CallerId, last_purge: PurgeNumber) {
        for waiter in self.waiters.values_up_to(last_caller) {
            if matches!(waiter.earlier_purges, EarlierPurges::AtLeast(_)) {
                waiter.earlier_purges = EarlierPurges::AtMost(last_purge);
            }
        }
    }

    /// Returns a channel that closes when the callers that wait for other work now have their answer.
    fn watch_waiting(&mut self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let sender = Arc::new(sender);
        for waiter in self.waiters.values_mut().filter(|waiter| waiter.work.is_some()) {
            waiter.unserved = Some(Arc::clone(&sender));
        }
        receiver
    }

    /// Lets the next change that concerns the driver wake it.
    pub(super) fn register_waker(&mut self, waker: &Waker) {
        if !self.driver_waker.as_ref().is_some_and(|registered| registered.will_wake(waker)) {
            self.driver_waker = Some(waker.clone());
        }
    }
}

impl InlineDriver {
    /// Moves the driver into a task, on the runtime where it was polled. Without a runtime it is dropped, which lets its
    /// callers run their own work.
    pub(super) fn spawn(self) {
        let (waker, runtime) = self.host.map(|host| (host.waker, host.runtime)).unzip();
        match runtime.flatten().or_else(|| Handle::try_current().ok()) {
            Some(runtime) => drop(runtime.spawn(self.driver)),
            None => drop(self.driver),
        }
        // The host no longer polls the driver, and waits for its answer.
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// The answer to a caller, or an error if the driver is gone.
pub(super) type Received<T> = Result<Answer<T>, oneshot::error::RecvError>;

/// The place of one caller in a flight. Dropping it makes the caller leave.
pub(crate) struct WaiterHandle<T> {
    pub(super) flight: Arc<LocalFlight<T>>,
    pub(super) caller: CallerId,
    messages: oneshot::Receiver<Message<T>>,
    /// The caller polls the driver.
    is_host: bool,
    /// The caller polls its own work.
    work: Option<hosted::Host<T>>,
    /// The caller is itself the work of another flight.
    pub(super) wait: Option<Wait>,
}

impl<T> WaiterHandle<T> {
    pub(super) fn new(flight: Arc<LocalFlight<T>>, caller: CallerId, messages: oneshot::Receiver<Message<T>>) -> Self {
        Self { flight, caller, messages, is_host: false, work: None, wait: None }
    }

    /// Leaves the flight with the caller's own work. Returns `None` if it has started, or if the caller was answered.
    pub(super) fn withdraw(&self) -> Option<Work<T>> {
        let caller = self.caller;
        self.flight.update(|state| {
            let work = state.waiters.get_mut(caller).and_then(|waiter| waiter.work.take());
            if work.is_none() {
                return (None, None);
            }
            state.waiters.remove(caller);
            (work, Some(Input::Leave { caller }))
        })
    }

    /// Makes this caller poll the driver.
    pub(super) fn host(&mut self, driver: DriverFuture) {
        self.is_host = true;
        self.keep_inline(driver, None);
    }

    /// Keeps the driver for the next poll, or moves it into a task if something depends on it that must not wait for this caller. Returns
    /// whether it is kept.
    fn keep_inline(&self, driver: DriverFuture, host: Option<Host>) -> bool {
        let mut state = self.flight.state();
        let is_alone = state.waiters.is_only(self.caller);
        if is_alone && state.flight.is_beginning() && !self.flight.sent.asks_store() {
            state.inline_driver = Some(InlineDriver { driver, host });
            return true;
        }
        drop(state);
        InlineDriver { driver, host: None }.spawn();
        false
    }

    /// Polls the answer, and before that the driver and the work if they run within this caller.
    pub(super) fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Received<T>>
    where
        T: Send + 'static,
    {
        if self.is_host {
            self.is_host = self.poll_driver(cx);
            if self.is_host {
                // This caller polls the driver that will answer it, so the answer need not wake it.
                return Poll::Pending;
            }
        }
        loop {
            self.work.take_if(|work| work.poll(cx).is_ready());
            let answer = match ready!(Pin::new(&mut self.messages).poll(cx)) {
                Ok(Message::Host(work, messages)) => {
                    (self.work, self.messages) = (Some(work), messages);
                    continue;
                }
                Ok(Message::Answer(answer)) => Ok(answer),
                Err(error) => Err(error),
            };
            (self.work, self.wait) = (None, None);
            return Poll::Ready(answer);
        }
    }

    /// Polls the inline driver. Returns whether it continues inline.
    fn poll_driver(&self, cx: &mut Context<'_>) -> bool {
        let inline = self.flight.state().inline_driver.take();
        let Some(InlineDriver { mut driver, .. }) = inline else { return false };
        // A codec or a `Clone` panicked. In a task, that would not be a panic of this caller either.
        let polled = catch_unwind(AssertUnwindSafe(|| driver.as_mut().poll(cx).is_ready()));
        // A driver that is over is dropped here, and answers its remaining callers as it is dropped.
        if polled.unwrap_or(true) {
            // Otherwise this caller would wake itself when it leaves.
            self.flight.state().driver_waker = None;
            return false;
        }
        self.keep_inline(driver, Some(Host { waker: cx.waker().clone(), runtime: Handle::try_current().ok() }))
    }
}

impl<T> Drop for WaiterHandle<T> {
    fn drop(&mut self) {
        let caller = self.caller;
        // The work is code of the caller, and must be dropped outside the lock.
        let (_waiter, inline) = self.flight.update(|state| {
            let waiter = state.waiters.remove(caller);
            let leaves = waiter.is_some() || state.flight.is_audience(caller);
            ((waiter, state.inline_driver.take()), leaves.then_some(Input::Leave { caller }))
        });
        if let Some(inline) = inline {
            inline.spawn();
        }
    }
}
