//! The calls that replace, invalidate and purge values.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    iter, mem,
    time::Duration,
};

use tokio::runtime::Handle;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Group;
use crate::{
    backend::{BackendError, Lifetimes, ProcessState, Purge, Record, Tag, Write, WriteKind},
    engine::Doubted,
    group::key::GroupKey,
    key::Key,
    monitor::invalidation,
};

tokio::task_local! {
    /// The backends for which nested writes have stopped waiting, during the current poll of the enclosing write.
    static TIMED_OUT: RefCell<Vec<ProcessState>>;
    /// Whether a nested write has committed and waits for the near caches, during the current poll of the enclosing write.
    static HAS_COMMITTED: Cell<bool>;
}

/// A write that the database may commit. If it is dropped with its keys, its outcome is unknown.
struct OpenWrite<'a, T: Clone + Send + Sync + 'static> {
    group: &'a Group<T>,
    /// The keys in all versions.
    keys: Vec<Key>,
    /// The number of keys that the caller has named.
    count: usize,
    /// Whether a nested write has committed. A drop during its wait must not leave these keys with the mere expiry of an unknown outcome.
    has_committed: bool,
    /// For a drop on a thread without a runtime.
    runtime: Option<Handle>,
    _attached: TaskTrackerToken,
}

impl<T: Clone + Send + Sync + 'static> OpenWrite<'_, T> {
    fn after_commit(&self) -> Write {
        let config = &self.group.config;
        config.options.write(if config.write_kind.removes() { WriteKind::Accepted } else { config.write_kind })
    }

    /// Invalidates the keys after the result of the write. It does not wait for a backend on which a nested write has just `timed_out`.
    ///
    /// Returns whether it has sent invalidations, and the store has acknowledged all of them.
    async fn end(mut self, is_ok: bool, mut timed_out: Vec<ProcessState>) -> bool {
        let engine = &self.group.engine;
        let has_budget = !timed_out.iter().any(|state| state.is(engine.process_state()));

        let mut is_acknowledged = false;
        if is_ok {
            let keys = mem::take(&mut self.keys);
            (0..self.count).for_each(|_| invalidation("application"));
            if !keys.is_empty() {
                match engine.write_all(&keys, self.after_commit(), has_budget).await {
                    Some(is_delivered) => is_acknowledged = is_delivered,
                    None => timed_out.push(engine.process_state().clone()),
                }
            }
        } else {
            let expiry = self.doubt(&Handle::current());
            match if has_budget { expiry.await } else { Some(false) } {
                Some(true) => is_acknowledged = true,
                Some(false) => timed_out.push(engine.process_state().clone()),
                None => {}
            }
        }

        let _ = TIMED_OUT.try_with(|enclosing| enclosing.borrow_mut().extend(timed_out));
        is_acknowledged
    }

    fn doubt(&mut self, runtime: &Handle) -> impl Future<Output = Option<bool>> + use<T> {
        let Group { engine, config, .. } = self.group;
        (0..self.count).for_each(|_| invalidation("unknown_outcome"));
        let keys = mem::take(&mut self.keys);
        if self.has_committed {
            let _entered = runtime.enter();
            keys.iter().for_each(|key| drop(engine.write(key, self.after_commit())));
        }

        let values: Vec<_> = keys.into_iter().map(|key| Doubted::Value(key, config.options.settle)).collect();
        engine.expect_late_commit(values, !config.write_kind.removes(), runtime)
    }
}

impl<T: Clone + Send + Sync + 'static> Drop for OpenWrite<'_, T> {
    fn drop(&mut self) {
        if !self.keys.is_empty()
            && let Some(runtime) = Handle::try_current().ok().or(self.runtime.take())
        {
            drop(self.doubt(&runtime));
        }
    }
}

/// Tells the enclosing write, if there is one, that the database has committed.
fn report_commit() {
    let _ = HAS_COMMITTED.try_with(|enclosing| enclosing.set(true));
}

impl<T: Clone + Send + Sync + 'static> Group<T> {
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
    /// of one group, use [`write_many`](Self::write_many).
    ///
    /// **After `Ok`**, the value is deleted before this returns. New values are then cached only briefly for 5 s, or for
    /// [`settle`](Self::settle) if that is longer. On an [`expiring`](Self::expiring) clone, it is an ordinary soft purge instead.
    ///
    /// **After an `Err`, a panic or a cancellation**, the database may still commit, for example once it gets a row lock. The value
    /// therefore [expires immediately, and again at doubling intervals](crate::docs::invalidation#writes-of-unknown-outcome).
    ///
    /// Both apply in every [mode](Self::mode), and to [other versions](Self::also_invalidate_versions). Do not use the key of a
    /// [job](Self::run_strict), because each invalidation lets it run again. A custom backend always deletes the value, and caches new ones for their whole TTL.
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
    pub fn write<Fut, R, E>(&self, key: impl GroupKey, future: Fut) -> impl Future<Output = Result<R, E>>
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
    /// The keys are collected when this is called. Without keys, it only runs `future`. Each key costs one command, and the commands are
    /// sent concurrently, in no particular order. If one value is built from another, nest the calls instead.
    ///
    /// For more than a few thousand keys, purge a [tag](Self::tags). Keys that Redis has not confirmed within the budget stay outdated
    /// on other replicas until it does, and more than 10 000 of them purge the whole cache.
    ///
    /// # Errors
    ///
    /// Only the error of `future`. All keys together wait for Redis for at most one budget.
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
        keys: impl IntoIterator<Item: GroupKey>,
        future: Fut,
    ) -> impl Future<Output = Result<R, E>>
    where
        Fut: Future<Output = Result<R, E>>,
    {
        let mut open = OpenWrite {
            group: self,
            keys: Vec::new(),
            count: 0,
            has_committed: false,
            runtime: Handle::try_current().ok(),
            _attached: self.engine.attach_write(),
        };
        for key in keys {
            open.keys.extend(iter::once(self.key(&key)).chain(self.keys_in_other_versions(&key)));
            open.count += 1;
        }
        // Otherwise each level of nesting would double the size of the future.
        let mut future = Box::pin(future);

        async move {
            open.runtime = Some(Handle::current());
            let has_committed = &mut open.has_committed;
            let (result, timed_out) = poll_fn(move |cx| {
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

            let state = self.engine.process_state();
            if open.end(result.is_ok(), timed_out).await && !state.near_cache_lag.is_zero() {
                if result.is_ok() {
                    report_commit();
                }
                state.wait_for_near_caches().await;
            }
            result
        }
    }

    /// Deletes the cached value for `key` on all replicas. The result of work already in flight is neither cached nor shared with
    /// later callers.
    ///
    /// In a request handler, prefer [`write`](Self::write): a handler that is cancelled during its commit never reaches this call.
    ///
    /// # Errors
    ///
    /// If Redis does not answer, in which case callers may still receive the old value. The invalidation is retried in the
    /// background, with backoff, until it succeeds or the process exits. The backend's `drain` waits for these retries.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the invalidation continues.
    pub async fn invalidate(&self, key: impl GroupKey) -> Result<(), BackendError> {
        let kind = self.config.write_kind;
        invalidation("application");
        let others = self.write_other_versions(&key, kind);
        self.engine.write(&self.key(key), self.config.options.write(kind)).await.and(others.await)?;
        self.engine.process_state().wait_for_near_caches().await;
        Ok(())
    }

    /// Caches a value for `key` on all replicas. The result of work already in flight is neither cached nor shared with later
    /// callers.
    ///
    /// [`ttl`](Self::ttl) and [`ttl_by`](Self::ttl_by) set how long the value is cached. With a TTL of zero, this only deletes
    /// the cached value.
    ///
    /// # Errors
    ///
    /// If the value cannot be encoded, or if the backend does not answer. The key is then [invalidated](Self::invalidate)
    /// instead.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the value may or may not be stored.
    pub async fn put(&self, key: impl GroupKey, value: &T) -> Result<(), BackendError> {
        let others = self.write_other_versions(&key, WriteKind::Removed);
        self.replace(self.key(key), value).await.and(others.await)?;
        self.engine.process_state().wait_for_near_caches().await;
        Ok(())
    }

    async fn replace(&self, key: Key, value: &T) -> Result<(), BackendError> {
        let (fresh, stale) = self.config.lifetimes(value);
        let removal = self.config.options.write(WriteKind::Removed);
        let on_error = self.config.error_window(value);
        if [fresh, stale, on_error] == [Duration::ZERO; 3] || self.unshared().is_some() {
            return self.engine.write(&key, removal).await;
        }
        let payload = match self.engine.encode(value) {
            Ok(payload) => payload,
            // The stored value is outdated, although it cannot be replaced.
            Err(error) => return self.engine.write(&key, removal).await.and(Err(error)),
        };
        let fresh = self.config.jittered(fresh);
        let lifetimes = Lifetimes { fresh, stale, keep: fresh.saturating_add(on_error) };
        let tags = self.engine.tags(value);
        self.engine.put(&key, Record { lifetimes, cost: Duration::ZERO, trace: None, tags, payload }).await
    }

    fn keys_in_other_versions(&self, key: &impl GroupKey) -> impl Iterator<Item = Key> {
        let others = self.config.also_invalidates.iter().filter(|version| **version != self.config.version);
        others.map(move |version| self.key_in(*version, key))
    }

    /// Starts the invalidations of `key` under the other versions. The future waits for them.
    fn write_other_versions<K: GroupKey>(
        &self,
        key: &K,
        kind: WriteKind,
    ) -> impl Future<Output = Result<(), BackendError>> + use<T, K> {
        let write = self.config.options.write(kind);
        let started: Vec<_> = self.keys_in_other_versions(key).map(|key| self.engine.write(&key, write)).collect();
        async move {
            let mut result = Ok(());
            for invalidation in started {
                result = result.and(invalidation.await);
            }
            result
        }
    }

    /// Sets the tags of a value. Default: none.
    ///
    /// [`purge_tag`](Self::purge_tag) removes all values with a tag. Layers and groups on one backend share their tags.
    ///
    /// ```
    /// # #[cfg(feature = "json")]
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use std::{convert::Infallible, time::Duration};
    /// # use tower_singleflight::{Group, backend::Memory};
    /// // The value of an order contains the numbers of its products.
    /// let orders = Group::<Vec<u64>>::new(Memory::new(), "orders")
    ///     .ttl(Duration::from_secs(60))
    ///     .tags(|products| products.iter().map(|id| format!("product:{id}")).collect::<Vec<_>>());
    ///
    /// orders.run("order 1", || async { Ok::<_, Infallible>(vec![7, 8]) }).await?;
    /// orders.purge_tag("product:7").await?;
    /// assert_eq!(orders.get("order 1").await?, None);
    /// # Ok(()) }
    /// # #[cfg(not(feature = "json"))] fn main() {}
    /// ```
    #[must_use]
    pub fn tags<I>(mut self, tags: impl Fn(&T) -> I + Send + Sync + 'static) -> Self
    where
        I: IntoIterator<Item: AsRef<str>>,
    {
        let tags = move |value: &T| tags(value).into_iter().map(|name| Tag::new(name.as_ref())).collect();
        self.engine = self.engine.with_tags(tags);
        self
    }

    /// Purges all values with a [tag](Self::tags), on all replicas and in all groups and layers of the application. The result of
    /// work already in flight is not shared with later callers if it has the tag.
    ///
    /// A purge takes one round trip to Redis, however many values it affects.
    ///
    /// # Errors
    ///
    /// The same as for [`invalidate`](Self::invalidate).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the purge continues.
    pub async fn purge_tag(&self, tag: impl AsRef<str>) -> Result<(), BackendError> {
        self.purge_tags([tag]).await
    }

    /// Like [`purge_tag`](Self::purge_tag), but purges several tags in one operation.
    ///
    /// # Errors
    ///
    /// The same as for [`invalidate`](Self::invalidate).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the purge continues.
    pub async fn purge_tags(&self, tags: impl IntoIterator<Item: AsRef<str>>) -> Result<(), BackendError> {
        self.engine.purge(self.engine.process_state().tag_case.purge(tags), self.config.write_kind).await
    }

    /// Purges all values and responses of the application, on all replicas and in all groups and layers. Locks are kept, and so
    /// are the jobs and results of [`run_strict`](Self::run_strict).
    ///
    /// # Errors
    ///
    /// The same as for [`invalidate`](Self::invalidate).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the purge continues.
    pub async fn purge_all(&self) -> Result<(), BackendError> {
        self.engine.purge(Purge::All, WriteKind::Removed).await
    }
}
