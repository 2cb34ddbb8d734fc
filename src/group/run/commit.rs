//! The calls that run a database write, and invalidate whatever becomes of it or its caller.

use super::{Group, erased::ErasedGroup};
use crate::{
    engine::{AnnouncedCommit, Changed, Commit},
    group::{key::GroupKey, key_type::KeyOf},
    key::Key,
};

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
    /// **When it starts**, it already expires the value, without waiting for the reply. That covers a process that dies after a commit
    /// of up to 5 s. If the process later exits without [`drain`](crate::docs::production#graceful-shutdown), other replicas remove all
    /// values of this group once.
    ///
    /// **After `Ok`**, the value is deleted before this returns. New values are then cached only briefly for 5 s, or for
    /// [`settle`](Self::settle) if that is longer. On an [`expiring`](Self::expiring) clone, it is an ordinary soft purge instead.
    ///
    /// **After an `Err`, a panic or a cancellation**, the database may still commit, for example once it gets a row lock. The value
    /// therefore [expires immediately, and new ones are cached briefly for a minute](crate::docs::invalidation#writes-of-unknown-outcome).
    ///
    /// All this applies in every [mode](Self::mode), and to [other versions](Self::also_invalidate_versions). Do not use the key of a
    /// [job](Self::run_strict), because each invalidation lets it run again. A custom backend always deletes the value, and caches new ones for their whole TTL.
    ///
    /// # Cost
    ///
    /// On a key that is read constantly, a successful write costs about 7 queries, and one more each time that its commit takes twice as
    /// long beyond a second. A failed write costs about 8 queries and three Redis commands.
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
    /// process that dies during a long list may not have sent them all. If a write of more than 10 000 keys fails, the whole group expires.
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
            self.erased.add_all_versions(&key, &mut all);
            count += 1;
        }
        self.erased.commit(Changed::of_keys(all, self.erased.config.options.settle), count).run(future)
    }

    /// Like [`write`](Self::write), for a database write that changes values whose keys it does not know, such as lists.
    ///
    /// It purges these [tags](Self::tags) in all groups and layers of the application, as [`purge_tags`](Self::purge_tags) does.
    /// So if the process later exits without `drain`, other replicas purge the whole cache once.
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
        let changed = Changed::of_tags(self.erased.engine.process_state().tag_case.purge(tags).tags());
        self.erased.commit(changed, 0).run(future)
    }
}

impl ErasedGroup {
    fn add_all_versions(&self, key: &dyn GroupKey, keys: &mut Vec<Key>) {
        keys.push(self.key_in(self.config.version, key).finish_compact());
        keys.extend(self.keys_in_other_versions(key));
    }

    fn commit(&self, changed: Changed, count: usize) -> AnnouncedCommit<'_> {
        let Self { engine, config } = self;
        engine.commit(Commit { changed, count, kind: config.write_kind, max_work: config.options.max_work })
    }
}
