//! The queue of writes that have not reached the store.
//!
//! A failed invalidation or purge is retried with backoff until it succeeds, because the old value would otherwise return with the
//! store. Until then, this process does not use what the write concerns: the key, or the values with one of the tags. A failed `put` is retried
//! as an invalidation.
//!
//! An expiry or a window is retried too, but holds nothing back meanwhile: it permits the old value for a while.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::{sync::Mutex as AsyncMutex, task::JoinSet, time::sleep};

use crate::{
    backend::{AnyBackend, BackendError, Backoff, ErrorKind, Purge, Tag, Tags, Write, WriteKind},
    key::Key,
    monitor::retry_overflow,
    sync::lock,
};

/// The greatest number of keys and tags in the queue. Further ones become a purge of everything.
const CAPACITY: usize = 10_000;

/// The number of writes that are retried concurrently.
const CONCURRENT: usize = 128;

/// What an entry of the queue is about.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Target {
    Key(Key),
    /// All pending purges, which are sent together.
    Purges,
    /// A write that is more than a removal. If it removes, it also has one of the entries above.
    KeyWindow(Key, Write),
    TagWindow(Tag, WriteKind),
}

impl Target {
    fn is_window(&self) -> bool {
        matches!(self, Self::KeyWindow(..) | Self::TagWindow(..))
    }
}

#[derive(Clone)]
struct Entry {
    /// The number of the last failure. A success that was sent before it does not include it.
    number: u64,
    /// One retry at a time: a second one would invalidate the work that follows the first.
    turn: Arc<AsyncMutex<()>>,
}

#[derive(Default)]
struct Queue {
    entries: HashMap<Target, Entry>,
    /// The tags of the pending purges.
    tags: Arc<BTreeSet<Tag>>,
    /// The number of entries that are windows. They have their own capacity, so that failing requests never cause an overflow.
    windows: usize,
    failures: u64,
    has_task: bool,
}

/// The writes of this process that have failed.
#[derive(Default)]
pub(crate) struct RetryQueue {
    queue: Mutex<Queue>,
    /// The number of entries. It is nearly always zero, and readers then need no lock.
    len: AtomicUsize,
}

/// The tags whose purge was pending before a read. The result of that read may be older than the purge.
pub(crate) struct PendingTags(Option<Arc<BTreeSet<Tag>>>);

impl PendingTags {
    pub(crate) fn concern(&self, value: &Tags) -> bool {
        self.0.as_ref().is_some_and(|pending| value.tags.iter().any(|tag| pending.contains(tag)))
    }

    /// Returns the purge of the pending tags, if there are any.
    pub(crate) fn purge(&self) -> Option<Purge> {
        self.0.as_ref().filter(|tags| !tags.is_empty()).map(|tags| Purge::Tags(tags.iter().copied().collect()))
    }
}

/// Returns whether a purge is retried after this error. A backend that cannot purge will never do it.
pub(crate) fn is_retried(backend: &AnyBackend, error: &BackendError) -> bool {
    error.kind() != ErrorKind::Config || backend.extras().can_purge()
}

/// Returns whether a failed write is retried as a removal. An expiry becomes one if there is no room for its window.
fn needs_removal(kind: WriteKind, has_window: bool) -> bool {
    kind.removes() || kind == WriteKind::Expired && !has_window
}

impl RetryQueue {
    /// Returns whether any write is pending that may concern `key`, also through the tags of its value.
    pub(crate) fn may_concern(&self, key: &Key) -> bool {
        self.len.load(Ordering::Relaxed) > 0 && (self.entry(&Target::Purges).is_some() || self.concerns(key))
    }

    /// Returns whether a write is pending that concerns `key`, whatever its tags are.
    pub(crate) fn concerns(&self, key: &Key) -> bool {
        self.len.load(Ordering::Relaxed) > 0 && !lock(&self.queue).concerning(key).is_empty()
    }

    pub(crate) fn pending_tags(&self) -> PendingTags {
        PendingTags((self.len.load(Ordering::Relaxed) > 0).then(|| Arc::clone(&lock(&self.queue).tags)))
    }

    /// Sends the pending writes that concern `key`. Returns whether the store has received them.
    pub(crate) async fn flush(self: &Arc<Self>, backend: &AnyBackend, key: &Key) -> bool {
        let targets = lock(&self.queue).concerning(key);
        self.retry_all(backend, targets).await;
        !self.concerns(key)
    }

    /// Sends the pending purges. Returns whether the store has received them.
    pub(crate) async fn flush_purges(self: &Arc<Self>, backend: &AnyBackend) -> bool {
        self.retry_all(backend, [Target::Purges]).await;
        self.entry(&Target::Purges).is_none()
    }

    async fn retry_all(self: &Arc<Self>, backend: &AnyBackend, targets: impl IntoIterator<Item = Target>) {
        // In tasks, so that no caller waits for its turn behind another one that is not polled.
        let retry = |target| Arc::clone(self).retry(backend.clone(), target);
        let mut retries: JoinSet<_> = targets.into_iter().map(retry).collect();
        while retries.join_next().await.is_some() {}
    }

    /// Sends a command that applies `write` to `key`, or replaces its value. The success of a removal includes all earlier ones that failed.
    pub(crate) async fn write(
        self: &Arc<Self>,
        backend: &AnyBackend,
        key: &Key,
        write: Write,
        command: impl Future<Output = Result<(), BackendError>>,
    ) -> Result<(), BackendError> {
        let target = Target::Key(key.clone());
        let before = self.entry(&target).filter(|_| write.kind.removes());
        let result = command.await;
        match (&result, before) {
            (Err(_), _) => self.add_key(backend, key, write),
            (Ok(()), Some(before)) => self.remove(&target, before.number),
            (Ok(()), None) => {}
        }
        result
    }

    pub(crate) fn add_key(self: &Arc<Self>, backend: &AnyBackend, key: &Key, write: Write) {
        let mut queue = lock(&self.queue);
        let is_added = write != Write::REMOVAL && queue.add_window(Target::KeyWindow(key.clone(), write));
        if needs_removal(write.kind, is_added) {
            let target = Target::Key(key.clone());
            if queue.has_room_for(1) || queue.entries.contains_key(&target) {
                queue.add(target);
            } else {
                queue.overflow();
            }
        }
        self.start(backend, queue);
    }

    pub(crate) fn add_purge(self: &Arc<Self>, backend: &AnyBackend, purge: &Purge, kind: WriteKind) {
        let mut queue = lock(&self.queue);
        let is_added = kind != WriteKind::Removed
            && purge.tags().iter().all(|tag| queue.add_window(Target::TagWindow(*tag, kind)));
        if needs_removal(kind, is_added) {
            if *purge == Purge::All || queue.has_room_for(purge.tags().len()) {
                Arc::make_mut(&mut queue.tags).extend(purge.tags());
                queue.add(Target::Purges);
            } else {
                queue.overflow();
            }
        }
        self.start(backend, queue);
    }

    /// Starts the task that empties the queue, unless it runs. `drain` waits for it.
    fn start(self: &Arc<Self>, backend: &AnyBackend, mut queue: MutexGuard<'_, Queue>) {
        self.len.store(queue.entries.len(), Ordering::Relaxed);
        if std::mem::replace(&mut queue.has_task, true) {
            return;
        }

        // A runtime that shuts down drops the task immediately, which needs the lock.
        drop(queue);
        let task = RetryTask { retries: Arc::clone(self), is_done: false };
        backend.process_state().unfinished.spawn(task.run(backend.clone()));
    }

    /// Sends a write again, unless it has succeeded meanwhile.
    async fn retry(self: Arc<Self>, backend: AnyBackend, target: Target) {
        let Some(Entry { turn, .. }) = self.entry(&target) else { return };
        let _turn = turn.lock().await;
        let Some(Entry { number, .. }) = self.entry(&target) else { return };

        let is_done = match &target {
            Target::Key(key) => backend.invalidate(key).await.is_ok(),
            Target::KeyWindow(key, write) => backend.write(key, *write).await.is_ok(),
            Target::TagWindow(tag, kind) => !backend
                .purge_as(&Purge::Tags(vec![*tag]), *kind)
                .await
                .is_err_and(|error| is_retried(&backend, &error)),
            Target::Purges => {
                let purges = lock(&self.queue).purges();
                let mut is_done = true;
                for purge in purges {
                    is_done &= !backend.purge(purge).await.is_err_and(|error| is_retried(&backend, &error));
                }
                is_done
            }
        };
        if is_done {
            self.remove(&target, number);
        }
    }

    /// Removes an entry, unless another write has failed since the failure with this number.
    fn remove(&self, target: &Target, number: u64) {
        let mut queue = lock(&self.queue);
        if queue.entries.get(target).is_some_and(|entry| entry.number == number) {
            queue.entries.remove(target);
            queue.windows -= usize::from(target.is_window());
            if *target == Target::Purges {
                queue.tags = Arc::default();
            }
            self.len.store(queue.entries.len(), Ordering::Relaxed);
        }
    }

    fn entry(&self, target: &Target) -> Option<Entry> {
        lock(&self.queue).entries.get(target).cloned()
    }
}

impl Queue {
    fn concerning(&self, key: &Key) -> Vec<Target> {
        let everything = self.tags.contains(&Tag::EVERYTHING).then_some(Target::Purges);
        let keys = [key.primary()].into_iter().chain(key.is_variant().then_some(key));
        keys.cloned().map(Target::Key).chain(everything).filter(|target| self.entries.contains_key(target)).collect()
    }

    fn has_room_for(&self, writes: usize) -> bool {
        self.entries.len() - self.windows + self.tags.len() + writes <= CAPACITY
    }

    fn add(&mut self, target: Target) {
        self.failures += 1;
        self.entries.entry(target).or_insert_with(|| Entry { number: 0, turn: Arc::default() }).number = self.failures;
    }

    /// Returns `false` if there is no room.
    fn add_window(&mut self, target: Target) -> bool {
        if !self.entries.contains_key(&target) {
            if self.windows == CAPACITY {
                return false;
            }
            self.windows += 1;
        }
        self.add(target);
        true
    }

    /// Replaces a write for which there is no room with a purge of everything: a miss is better than an old value.
    fn overflow(&mut self) {
        retry_overflow(CAPACITY);
        Arc::make_mut(&mut self.tags).insert(Tag::EVERYTHING);
        self.add(Target::Purges);
    }

    /// Returns the pending purges. A purge of everything does not include those by tag, because it spares strict jobs.
    fn purges(&self) -> Vec<Purge> {
        let tags: Vec<_> = self.tags.iter().copied().filter(|tag| *tag != Tag::EVERYTHING).collect();
        let all = self.tags.contains(&Tag::EVERYTHING).then_some(Purge::All);
        all.into_iter().chain((!tags.is_empty()).then_some(Purge::Tags(tags))).collect()
    }
}

/// The task that retries all writes.
struct RetryTask {
    retries: Arc<RetryQueue>,
    is_done: bool,
}

impl RetryTask {
    async fn run(mut self, backend: AnyBackend) {
        let mut backoff = Backoff::STORE;
        while !self.is_done {
            sleep(backoff.pause()).await;

            let mut entries: Vec<_> = lock(&self.retries.queue).entries.clone().into_iter().collect();
            // Purges first, because they concern many values. A map has no order, and a seeded simulation must always do the same.
            entries.sort_unstable_by_key(|(target, entry)| (*target != Target::Purges, entry.number));
            for batch in entries.chunks(CONCURRENT) {
                self.retries
                    .retry_all(&backend, batch.iter().map(|(target, _)| target.clone()).collect::<Vec<_>>())
                    .await;
            }

            let mut queue = lock(&self.retries.queue);
            self.is_done = queue.entries.is_empty();
            queue.has_task = !self.is_done;
        }
    }
}

/// If the task ends with its runtime, the writes stay in the queue. The next read sends them, and the next failure starts another task.
impl Drop for RetryTask {
    fn drop(&mut self) {
        if !self.is_done {
            lock(&self.retries.queue).has_task = false;
        }
    }
}
