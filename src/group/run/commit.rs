//! The calls that run a database write, and invalidate whatever becomes of it or its caller.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
};

use tokio::{runtime::Handle, task::yield_now};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Group;
use crate::{
    backend::{ProcessState, WriteKind},
    engine::{Changed, Doubted},
    group::key_type::KeyOf,
    monitor::invalidation,
};

tokio::task_local! {
    /// The backends for which nested writes have stopped waiting, during the current poll of the enclosing write.
    static TIMED_OUT: RefCell<Vec<ProcessState>>;
    /// Whether a nested write has committed and waits for the near caches, during the current poll of the enclosing write.
    static HAS_COMMITTED: Cell<bool>;
}

/// A write that the database may commit. If it is dropped before its end, its outcome is unknown.
struct OpenWrite<'a, T: Clone + Send + Sync + 'static, K> {
    group: &'a Group<T, K>,
    /// The keys in all versions, or the tags. `None` if there are none, and after the end.
    changed: Option<Changed>,
    /// The number of keys that the caller has named. Tags have their own metric.
    count: usize,
    /// Whether a nested write has committed. A drop during its wait must not leave these keys with the mere expiry of an unknown outcome.
    has_committed: bool,
    /// For a drop on a thread without a runtime.
    runtime: Option<Handle>,
    _attached: TaskTrackerToken,
}

impl<T: Clone + Send + Sync + 'static, K> OpenWrite<'_, T, K> {
    fn after_commit(&self) -> WriteKind {
        let kind = self.group.config.write_kind;
        if kind.removes() { WriteKind::Accepted } else { kind }
    }

    /// Invalidates after the result of the write. It does not wait for a backend on which a nested write has just `timed_out`.
    ///
    /// Returns whether it has sent invalidations.
    async fn end(mut self, is_ok: bool, timed_out: &mut Vec<ProcessState>) -> bool {
        let engine = &self.group.engine;
        let has_budget = !timed_out.iter().any(|state| state.is(engine.process_state()));

        // `None` if nothing was sent.
        let is_in_time = match self.changed.take() {
            None => None,
            Some(changed) if is_ok => {
                (0..self.count).for_each(|_| invalidation("application"));
                Some(engine.write_all(&changed, self.after_commit(), has_budget).await.is_some())
            }
            Some(changed) => {
                let expiry = self.doubt(&changed, &Handle::current());
                if has_budget { expiry.await } else { Some(false) }
            }
        };
        if is_in_time == Some(false) {
            timed_out.push(engine.process_state().clone());
        }
        is_in_time.is_some()
    }

    fn doubt(&self, changed: &Changed, runtime: &Handle) -> impl Future<Output = Option<bool>> + use<T, K> {
        let Group { engine, config, .. } = self.group;
        (0..self.count).for_each(|_| invalidation("unknown_outcome"));
        if self.has_committed {
            let _entered = runtime.enter();
            drop(engine.write_all(changed, self.after_commit(), false));
        }
        engine.expect_late_commit(Doubted::of_values(changed), !config.write_kind.removes(), runtime)
    }
}

impl<T: Clone + Send + Sync + 'static, K> Drop for OpenWrite<'_, T, K> {
    fn drop(&mut self) {
        if let Some(changed) = self.changed.take()
            && let Some(runtime) = Handle::try_current().ok().or(self.runtime.take())
        {
            drop(self.doubt(&changed, &runtime));
        }
    }
}

/// Tells the enclosing write, if there is one, that the database has committed.
fn report_commit() {
    let _ = HAS_COMMITTED.try_with(|enclosing| enclosing.set(true));
}

impl<T: Clone + Send + Sync + 'static, K: Send + Sync + 'static> Group<T, K> {
    /// Runs a database write and invalidates `key` on all replicas, as in `users.write(id, tx.commit()).await?`.
    ///
    /// **`future` must include the commit.** It may borrow, runs in the caller's task, and its result is returned unchanged. Unlike a
    /// call of [`invalidate`](Self::invalidate) after the commit, this also works if the caller is cancelled in between.
    ///
    /// ```
    /// # use std::io;
    /// # use tower_singleflight::Group;
    /// # struct Transaction;
    /// # impl Transaction { async fn commit(self) -> io::Result<()> { Ok(()) } }
    /// # async fn example(users: Group<String>, teams: Group<String>, id: u64, team: u64) -> io::Result<()> {
    /// # let tx = Transaction;
    /// users.write(id, tx.commit()).await?;
    ///
    /// # let tx = Transaction;
    /// // Nest the calls for several groups. A team is built from cached users, so `users` is innermost.
    /// teams.write(team, users.write(id, tx.commit())).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The innermost key is invalidated first. In the other order, a reader could rebuild the team from the outdated user. For several keys
    /// of one group, use [`write_many`](Self::write_many), and for lists, [`write_tags`](Self::write_tags).
    ///
    /// **When it starts**, it already sends the invalidation, without waiting for the reply. That covers a process that dies after a commit
    /// of up to 5 s. With [`stale_if_error`](Self::stale_if_error), the value only expires at this point, so it outlasts a failed write.
    /// If the process later exits without [`drain`](crate::docs::production#graceful-shutdown), other replicas purge the whole cache once.
    ///
    /// **After `Ok`**, the value is deleted before this returns. New values are then cached only briefly for 5 s, or for
    /// [`settle`](Self::settle) if that is longer. On an [`expiring`](Self::expiring) clone, it is an ordinary soft purge instead.
    ///
    /// **After an `Err`, a panic or a cancellation**, the database may still commit, for example once it gets a row lock. The value
    /// therefore [expires immediately, and again at doubling intervals](crate::docs::invalidation#writes-of-unknown-outcome).
    ///
    /// All this applies in every [mode](Self::mode), and to [other versions](Self::also_invalidate_versions). Do not use the key of a
    /// [job](Self::run_strict), because each invalidation lets it run again. A custom backend always deletes the value, and caches new ones for their whole TTL.
    ///
    /// # Cost
    ///
    /// On a key that is read constantly, a successful write costs about 7 queries, and one more each time that its commit takes twice as
    /// long beyond 200 ms. A failed write costs about 25 queries and ten Redis commands. A key that keeps failing costs up to two commands
    /// per second on each replica.
    ///
    /// # Errors
    ///
    /// Only the error of `future`. If Redis does not answer within its budget, the invalidation is retried in the background, and other
    /// replicas may return the old value meanwhile. Directly nested calls wait for that timeout only once.
    ///
    /// # Panics
    ///
    /// If `future` panics, or if this is polled outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// Dropping this drops `future`, and the value expires as described above. That holds even before the first poll, because `future` may
    /// be the handle of a task that is already running.
    pub fn write<Fut, R, E>(&self, key: impl KeyOf<K>, future: Fut) -> impl Future<Output = Result<R, E>>
    where
        Fut: Future<Output = Result<R, E>>,
    {
        self.write_many([key], future)
    }

    /// Like [`write`](Self::write), for a database write that changes several keys, as in `sessions.write_many(&ids, tx.commit()).await?`.
    ///
    /// ```
    /// # use std::io;
    /// # use tower_singleflight::Group;
    /// # struct Transaction;
    /// # impl Transaction { async fn commit(self) -> io::Result<()> { Ok(()) } }
    /// # async fn delete_sessions(_: &mut Transaction, _: u64) -> io::Result<Vec<String>> { Ok(Vec::new()) }
    /// # async fn example(sessions: Group<Option<u64>>, mut tx: Transaction, user: u64) -> io::Result<()> {
    /// let revoked = delete_sessions(&mut tx, user).await?; // DELETE … RETURNING id
    /// sessions.write_many(&revoked, tx.commit()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The keys are collected when this is called. Without keys, it only runs `future`. If one value is built from another, nest the calls
    /// instead, because the order of the keys does not count.
    ///
    /// It takes any number of keys, and needs about 200 bytes for each. They are sent in batches of 512, one round trip after the other, so a
    /// process that dies during a long list may not have sent them all.
    ///
    /// # Errors
    ///
    /// Only the error of `future`. Each batch waits for Redis for one budget, and if it is late, the rest continues in the background. While
    /// more than 5000 keys remain, it waits for the `command_timeout` instead, because 10 000 keys that wait for a retry purge the whole cache.
    ///
    /// # Panics
    ///
    /// The same as for [`write`](Self::write).
    ///
    /// # Cancel safety
    ///
    /// The same as for [`write`](Self::write), for each key.
    pub fn write_many<Fut, R, E>(
        &self,
        keys: impl IntoIterator<Item: KeyOf<K>>,
        future: Fut,
    ) -> impl Future<Output = Result<R, E>>
    where
        Fut: Future<Output = Result<R, E>>,
    {
        let mut all = Vec::new();
        let mut count = 0;
        for key in keys {
            all.push(self.key_in(self.config.version, &key).finish_compact());
            all.extend(self.keys_in_other_versions(&key));
            count += 1;
        }
        self.commit(Changed::Keys(all.into(), self.config.options.settle), count, future)
    }

    /// Like [`write`](Self::write), for a database write that changes values whose keys it does not know, such as lists.
    ///
    /// It purges these [tags](Self::tags) in all groups and layers of the application, as [`purge_tags`](Self::purge_tags) does.
    ///
    /// ```
    /// # use std::io;
    /// # use tower_singleflight::Group;
    /// # struct Transaction;
    /// # impl Transaction { async fn commit(self) -> io::Result<()> { Ok(()) } }
    /// # async fn example(notes: Group<String>, lists: Group<Vec<String>>, tx: Transaction, id: u64) -> io::Result<()> {
    /// lists.write_tags(["lists"], notes.write(id, tx.commit())).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Only the error of `future`. If a custom backend cannot purge, the log says so.
    ///
    /// # Panics
    ///
    /// The same as for [`write`](Self::write).
    ///
    /// # Cancel safety
    ///
    /// The same as for [`write`](Self::write), for each value with one of the tags.
    pub fn write_tags<Fut, R, E>(
        &self,
        tags: impl IntoIterator<Item: AsRef<str>>,
        future: Fut,
    ) -> impl Future<Output = Result<R, E>>
    where
        Fut: Future<Output = Result<R, E>>,
    {
        let changed = Changed::Tags(self.engine.process_state().tag_case.purge(tags).tags().into());
        self.commit(changed, 0, future)
    }

    fn commit<Fut, R, E>(&self, changed: Changed, count: usize, future: Fut) -> impl Future<Output = Result<R, E>>
    where
        Fut: Future<Output = Result<R, E>>,
    {
        let mut open = OpenWrite {
            group: self,
            changed: (changed.len() > 0).then_some(changed),
            count,
            has_committed: false,
            runtime: Handle::try_current().ok(),
            _attached: self.engine.attach_write(),
        };
        if open.changed.is_some() {
            self.engine.note_write(None);
        }
        // Otherwise each level of nesting would double the size of the future.
        let mut future = Box::pin(future);

        async move {
            open.runtime = Some(Handle::current());
            let replace_errors = !self.config.stale_if_error.is_zero();
            let start = |changed| self.engine.expect_commit(changed, open.after_commit(), replace_errors);
            let first_invalidation = open.changed.as_ref().map(start);
            // Lets that invalidation leave, even if the commit blocks this thread.
            yield_now().await;

            let has_committed = &mut open.has_committed;
            let (result, mut timed_out) = poll_fn(move |cx| {
                let poll = || {
                    let polled = future.as_mut().poll(cx).map(|result| (result, TIMED_OUT.with(RefCell::take)));
                    *has_committed |= HAS_COMMITTED.with(Cell::get);
                    polled
                };
                let polled =
                    HAS_COMMITTED.sync_scope(Cell::new(false), || TIMED_OUT.sync_scope(RefCell::default(), poll));
                if *has_committed {
                    report_commit();
                }
                polled
            })
            .await;
            drop(first_invalidation);

            let state = self.engine.process_state();
            if open.end(result.is_ok(), &mut timed_out).await && !state.near_wait.remaining().is_zero() {
                if result.is_ok() {
                    report_commit();
                }
                state.wait_for_near_caches().await;
            }
            let _ = TIMED_OUT.try_with(|enclosing| enclosing.borrow_mut().extend(timed_out));
            result
        }
    }
}
