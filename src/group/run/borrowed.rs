//! Work that borrows from its caller, and therefore stays there.
//!
//! The flight receives a *stub* in its place, which it treats like any other work. When the stub runs, it gives the caller its
//! [`Turn`], and waits for the result.

use std::{future::ready, ops::ControlFlow, sync::Arc, thread, time::Duration};

use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    time::{Instant, timeout},
};

use super::{
    Group,
    departures::{Departures, Leader},
    erased::{Boxed, CallError, ErasedGroup, Loading, Miss},
    parked::Pulse,
};
use crate::{
    backend::Lifetimes,
    engine::{
        AnyValue, CallKind, LedKeys, NotLoaded, RecentWrite, Start, Window, abandon_permit, limit_own_ttl,
        without_permit, work_is_gone,
    },
    group::key_type::KeyOf,
    key::Key,
};

/// A caller that has the stored value waits no longer than this for the permit to refresh it.
const REFRESH_PATIENCE: Duration = Duration::from_secs(1);

/// The request of a flight that a caller runs its work. Dropping it tells the flight that the caller has left.
struct Turn {
    led: LedKeys,
    recent_write: Option<RecentWrite>,
    window: Window,
    /// See [`Start::stored`].
    stored: Option<oneshot::Receiver<()>>,
    reply: Reply,
    pulse: Arc<Pulse>,
}

/// The way back to the stub.
struct Reply {
    /// For the value, or for `None` after a failure.
    stub: Option<oneshot::Sender<Option<AnyValue>>>,
    leader: Leader,
}

impl Reply {
    fn send(&mut self, value: Option<AnyValue>) {
        self.leader.finished();
        drop(self.stub.take().map(|stub| stub.send(value)));
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        match &self.stub {
            None => {}
            // The flight has continued without this caller.
            Some(stub) if stub.is_closed() => {}
            Some(_) if thread::panicking() => self.send(None),
            // The stub would learn of it only after an immediate retry has arrived.
            Some(_) => self.leader.left(),
        }
    }
}

impl<T: Clone + Send + Sync + 'static, K: Send + Sync + 'static> Group<T, K> {
    /// Like [`run`](Self::run), but the work runs in the caller's task, so it can borrow, and sees the caller's task-local values and
    /// span. Both methods share their flights and values.
    ///
    /// ```
    /// # use std::io;
    /// # use tower_singleflight::Group;
    /// # struct Pool;
    /// # async fn load_user(_: &Pool, id: u64) -> io::Result<String> { Ok(id.to_string()) }
    /// async fn user(users: &Group<String, u64>, pool: &Pool, id: u64) -> io::Result<String> {
    ///     users.run_borrowed(id, || load_user(pool, id)).await
    /// }
    /// ```
    ///
    /// Write the closure directly in the call, so that Rust infers `FnOnce`. The call can wait for Redis and for other callers, so
    /// [hold no connection](crate::docs::group#connections-and-transactions) meanwhile.
    ///
    /// Lend a connection instead of the pool only if the query needs that very session: with five connections and a Redis that answers
    /// after 100 ms, a replica then serves at most 50 hits a second. All callers of a group, or of a shared
    /// [`max_executions`](Self::max_executions), must use the same form. If the callers that lend a connection hold the whole pool while
    /// they wait for work that still needs one, all of them time out.
    ///
    /// A value is never refreshed before its TTL ends. Within [`stale_while_revalidate`](Self::stale_while_revalidate), one caller waits
    /// for its own work and receives the new value, and the others receive the stale one. If that work fails, or has no
    /// [permit](Self::max_executions) within a second, its caller receives the stale value too, as it would from `run`.
    ///
    /// Work that has started is never dropped while its caller waits, even if another execution ends first.
    ///
    /// The work advances only while this future is polled, which `buffered` and `select!` stop doing while the body of their loop runs.
    /// If the work is ready to continue and is not polled for about 750 ms, it gives up its key and its permit, with a warning in the log.
    /// If it is polled again, it starts or continues without a permit, and its result is returned to this caller but not cached. Queueing
    /// again would stall the loop after each item. In such a loop, prefer [`run`](Self::run) or [`run_many`](Self::run_many).
    ///
    /// # Errors
    ///
    /// Returns the error of this caller's own `work`. Only a group with a stale window can return a value in its place.
    ///
    /// # Panics
    ///
    /// The same as for [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops its work. The database may still run the query, so the work keeps its permit for the group's usual time.
    /// The newest waiting caller takes over immediately, and after two such departures, one caller on each replica. A successor has used part of its own
    /// timeout, so if it leaves too, the next new caller starts at once beside the running work. If the work takes longer than callers
    /// wait, nothing is ever cached, and the log recommends `run`.
    #[doc(alias = "get_with")]
    pub async fn run_borrowed<F, Fut, E>(&self, key: impl KeyOf<K>, work: F) -> Result<T, E>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<T, E>>,
    {
        let (group, key) = (self.for_key(&key), self.erased.key(&key));
        let value = match group.local_hit(&key, CallKind::Borrowed) {
            Some(hit) => hit.value,
            None => Box::pin(group.lend(&key, async { work().await.map(AnyValue::new) })).await?,
        };
        group.note_use(&value);
        Ok(value.take())
    }
}

/// What the store or the flight has for a caller.
#[expect(clippy::large_enum_variant, reason = "it is only returned, and a box would cost an allocation")]
enum Next<'a> {
    /// The value, after which the flight may still need the caller for a refresh.
    Value(AnyValue, Option<oneshot::Receiver<Turn>>),
    /// Its turn, and the answer that follows.
    Turn(Turn, Boxed<'a, Result<AnyValue, NotLoaded>>),
}

impl ErasedGroup {
    /// Runs `work` if the flight asks for it. Only this and [`take_turn`](Self::take_turn) are compiled for each call of an application.
    async fn lend<E>(
        self: &Arc<Self>,
        key: &Key,
        work: impl Future<Output = Result<AnyValue, E>>,
    ) -> Result<AnyValue, E> {
        if let Some(unshared) = self.unshared() {
            let call = unshared.start(key);
            return Ok(call.end(work.await)?.value);
        }

        let (turn, answer) = match self.join_as_lender(key).await {
            Next::Turn(turn, answer) => (turn, answer),
            Next::Value(value, None) => return Ok(value),
            Next::Value(value, Some(turn)) => {
                let refresh = async { Some(self.take_turn(key, self.turn_to_refresh(turn).await?, work).await) };
                return match without_permit(self.config.limiter.as_ref(), refresh).await {
                    Some(Ok(refreshed)) => Ok(refreshed),
                    Some(Err(error)) => self.instead_of_error(value).ok_or(error),
                    None => Ok(value),
                };
            }
        };

        let (window, began) = (turn.window.clone(), turn.reply.leader.started);
        match tokio::join!(biased; self.take_turn(key, turn, work), answer) {
            (Ok(value), Err(NotLoaded::Late)) => {
                self.limit_outer_ttl(&value, &window, began);
                Ok(value)
            }
            (Ok(value), _) => Ok(value),
            (Err(error), Ok(value)) => self.instead_of_error(value).ok_or(error),
            // The flight has not seen the error of a parked caller.
            (Err(error), Err(NotLoaded::Late)) => self.value_for_late_error(key).await.ok_or(error),
            (Err(error), Err(_)) => Err(error),
        }
    }

    fn join_as_lender<'a>(self: &'a Arc<Self>, key: &'a Key) -> Boxed<'a, Next<'a>> {
        Box::pin(async move {
            let miss = match self.read(key, CallKind::Borrowed).await {
                ControlFlow::Break(hit) => return Next::Value(hit.value, None),
                ControlFlow::Continue(miss) => miss,
            };
            let (caller, mut turn) = oneshot::channel();
            let pulse = Arc::new(Pulse::default());
            let mut answer: Boxed<'_, _> = Box::pin(self.coalesce_stub(key, miss, caller, Arc::clone(&pulse)));
            let value = tokio::select! {
                biased;
                Ok(turn) = &mut turn => return Next::Turn(turn, answer),
                value = &mut answer => value,
                never = pulse.beat(), if self.config.limiter.is_some() => match never {},
            };
            let Ok(value) = value else { work_is_gone().await };

            // The flight drops the stub before it answers, unless it needs the stub for a refresh.
            match turn.try_recv() {
                Err(TryRecvError::Closed) => Next::Value(value, None),
                Ok(turn) => Next::Turn(turn, Box::pin(ready(Ok(value)))),
                Err(TryRecvError::Empty) => Next::Value(value, Some(turn)),
            }
        })
    }

    fn turn_to_refresh(&self, turn: oneshot::Receiver<Turn>) -> Boxed<'static, Option<Turn>> {
        let patience = self.config.options.wait_timeout.unwrap_or(Duration::MAX).min(REFRESH_PATIENCE);
        Box::pin(async move { timeout(patience, turn).await.ok()?.ok() })
    }

    fn value_for_late_error<'a>(&'a self, key: &'a Key) -> Boxed<'a, Option<AnyValue>> {
        Box::pin(async { Some(self.stand_in(key).await?.value) })
    }

    /// Returns the value for a caller whose own work has failed, although its flight has a value, for example from a hedge.
    ///
    /// A failed statement aborts the caller's transaction. If the error were hidden, the commit would roll back and still report success.
    fn instead_of_error(&self, value: AnyValue) -> Option<AnyValue> {
        let has_stale_window = !self.config.stale_while_revalidate.is_zero() || !self.config.stale_if_error.is_zero();
        has_stale_window.then_some(value)
    }

    /// Makes outer work provisional if the result of a parked caller would have been. The flight does that for the results that it sees.
    fn limit_outer_ttl(&self, value: &AnyValue, window: &Window, began: Instant) {
        let (fresh, stale) = self.config.lifetimes(value);
        let lifetimes = Lifetimes { fresh, stale, keep: fresh.saturating_add(stale) };
        let fresh_time = self.engine.fresh_time(window, &self.engine.tags_of(value), lifetimes, began);
        limit_own_ttl(fresh_time.derived(Duration::ZERO));
    }

    /// Joins the flight with a stub. Fails if the caller was parked, or if its own work has failed and no value replaces its error.
    async fn coalesce_stub(
        self: &Arc<Self>,
        key: &Key,
        mut miss: Miss,
        caller: oneshot::Sender<Turn>,
        pulse: Arc<Pulse>,
    ) -> Result<AnyValue, NotLoaded> {
        let departures: Arc<Departures> = self.engine.process_state().get();
        let monitor = self.engine.monitor().clone();
        let digest = key.digest();
        let arrived = Instant::now();
        let has_permit = self.config.limiter.is_some();
        miss.is_retry = departures.take_retry(digest);

        let stub = move |start: &mut Start<AnyValue>| -> Loading {
            let stored = start.stored.take();
            let window = start.window.clone();
            let stub = async move {
                // A caller that has stopped waiting for its turn is no leader that leaves.
                if caller.is_closed() {
                    return Err(NotLoaded::Late);
                }
                let (stub, result) = oneshot::channel();
                let leader =
                    Leader { departures, monitor: monitor.clone(), key: digest, arrived, started: Instant::now() };
                let reply = Reply { stub: Some(stub), leader };
                // Before the turn is sent, because the caller may take it immediately on another thread.
                let parked = pulse.parked();
                drop(caller.send(Turn {
                    led: LedKeys::current(),
                    recent_write: RecentWrite::current(),
                    window,
                    stored,
                    reply,
                    pulse: Arc::clone(&pulse),
                }));

                tokio::select! {
                    biased;
                    result = result => {
                        let Ok(value) = result else {
                            if has_permit {
                                abandon_permit();
                            }
                            return Err(NotLoaded::Late);
                        };
                        value.ok_or(NotLoaded::Failed)
                    }
                    () = parked => {
                        monitor.leader_is_parked();
                        Err(NotLoaded::Late)
                    }
                }
            };
            Box::pin(async { stub.await.map_err(CallError::Apart) })
        };

        let result = self.coalesce(key.clone(), miss, stub, CallKind::Borrowed.into(), None).await;
        result.map(|shared| shared.value).map_err(|error| error.cause())
    }

    async fn take_turn<E>(
        &self,
        key: &Key,
        turn: Turn,
        work: impl Future<Output = Result<AnyValue, E>>,
    ) -> Result<AnyValue, E> {
        let Turn { led, recent_write, stored, mut reply, pulse, .. } = turn;
        let result = pulse.track(led.carry(RecentWrite::scope(recent_write, work))).await;
        reply.send(result.as_ref().ok().cloned());

        // Otherwise the next call of this caller could return the value from before its refresh.
        if let Some(stored) = stored {
            self.until_stored(key, stored).await;
        }
        result
    }

    fn until_stored<'a>(&'a self, key: &'a Key, stored: oneshot::Receiver<()>) -> Boxed<'a, ()> {
        Box::pin(async { _ = self.engine.within_budget(key, stored).await })
    }
}
