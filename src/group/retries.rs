//! The queue of writes that have not reached the store.
//!
//! A failed invalidation or purge is retried with backoff until it succeeds, because the old value would otherwise return with the
//! store. Until then, this process does not read what the write concerns. A failed `put` is retried as an invalidation.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{sync::Mutex as AsyncMutex, task::JoinSet, time::sleep};

use crate::{
    backend::{AnyBackend, BackendError, ErrorKind, Purge, Tag, Unfinished},
    key::Key,
    monitor::retry_overflow,
};

/// The time before the first retry. It doubles each time.
const MIN_DELAY: Duration = Duration::from_millis(50);

/// The longest time between two retries.
const MAX_DELAY: Duration = Duration::from_millis(500);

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
    tags: BTreeSet<Tag>,
    failures: u64,
    has_task: bool,
}

/// The writes of this process that have failed.
#[derive(Default)]
pub(super) struct RetryQueue {
    queue: Mutex<Queue>,
    /// The number of entries. It is nearly always zero, and readers then need no lock.
    len: AtomicUsize,
}

/// Returns whether a purge is retried after this error. A backend that cannot purge will never do it.
pub(crate) fn is_retried(backend: &AnyBackend, error: &BackendError) -> bool {
    error.kind() != ErrorKind::Config || backend.can_purge()
}

impl RetryQueue {
    /// Returns whether a write is pending that may concern `key`.
    pub(super) fn concerns(&self, key: &Key) -> bool {
        self.len.load(Ordering::Relaxed) > 0 && Self::targets(key).iter().any(|target| self.entry(target).is_some())
    }

    /// Sends the pending writes that may concern `key`. Returns whether the store has received them.
    pub(super) async fn flush(self: &Arc<Self>, backend: &AnyBackend, key: &Key) -> bool {
        // In tasks, so that no caller waits for its turn behind another one that is not polled.
        let retries = Self::targets(key).map(|target| Arc::clone(self).retry(Arc::clone(backend), target));
        let mut retries: JoinSet<_> = retries.into_iter().collect();
        while retries.join_next().await.is_some() {}
        !self.concerns(key)
    }

    /// Sends a command that replaces or deletes the value of `key`. Its success includes all earlier failures.
    pub(super) async fn write(
        self: &Arc<Self>,
        backend: &AnyBackend,
        key: &Key,
        command: impl Future<Output = Result<(), BackendError>>,
    ) -> Result<(), BackendError> {
        let target = Target::Key(key.clone());
        let before = self.entry(&target);
        let result = command.await;
        match (&result, before) {
            (Err(_), _) => self.add_key(backend, key),
            (Ok(()), Some(before)) => self.remove(&target, before.number),
            (Ok(()), None) => {}
        }
        result
    }

    pub(super) fn add_key(self: &Arc<Self>, backend: &AnyBackend, key: &Key) {
        let mut queue = self.queue();
        let target = Target::Key(key.clone());
        if queue.has_room_for(1) || queue.entries.contains_key(&target) {
            queue.add(target);
        } else {
            queue.overflow();
        }
        self.start(backend, queue);
    }

    pub(super) fn add_purge(self: &Arc<Self>, backend: &AnyBackend, purge: &Purge) {
        let mut queue = self.queue();
        if *purge == Purge::All || queue.has_room_for(purge.tags().len()) {
            queue.tags.extend(purge.tags());
            queue.add(Target::Purges);
        } else {
            queue.overflow();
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
        let unfinished = backend.process_state().get::<Unfinished>().start();
        tokio::spawn(unfinished.run(task.run(Arc::clone(backend))));
    }

    /// Sends a write again, unless it has succeeded meanwhile.
    async fn retry(self: Arc<Self>, backend: AnyBackend, target: Target) {
        let Some(Entry { turn, .. }) = self.entry(&target) else { return };
        let _turn = turn.lock().await;
        let Some(Entry { number, .. }) = self.entry(&target) else { return };

        let is_done = match &target {
            Target::Key(key) => backend.invalidate(key).await.is_ok(),
            Target::Purges => {
                let purges = self.queue().purges();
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
        let mut queue = self.queue();
        if queue.entries.get(target).is_some_and(|entry| entry.number == number) {
            queue.entries.remove(target);
            if *target == Target::Purges {
                queue.tags.clear();
            }
            self.len.store(queue.entries.len(), Ordering::Relaxed);
        }
    }

    fn targets(key: &Key) -> [Target; 3] {
        [Target::Key(key.primary().clone()), Target::Key(key.clone()), Target::Purges]
    }

    fn entry(&self, target: &Target) -> Option<Entry> {
        self.queue().entries.get(target).cloned()
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    fn has_room_for(&self, writes: usize) -> bool {
        self.entries.len() + self.tags.len() + writes <= CAPACITY
    }

    fn add(&mut self, target: Target) {
        self.failures += 1;
        self.entries.entry(target).or_insert_with(|| Entry { number: 0, turn: Arc::default() }).number = self.failures;
    }

    /// Replaces a write for which there is no room with a purge of everything: a miss is better than an old value.
    fn overflow(&mut self) {
        retry_overflow(CAPACITY);
        self.tags.insert(Tag::EVERYTHING);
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
        let mut delay = MIN_DELAY;
        while !self.is_done {
            sleep(delay).await;
            delay = MAX_DELAY.min(delay * 2);

            let mut entries: Vec<_> = self.retries.queue().entries.clone().into_iter().collect();
            // Purges first, because they hold up every read. A map has no order, and a seeded simulation must always do the same.
            entries.sort_unstable_by_key(|(target, entry)| (*target != Target::Purges, entry.number));
            for batch in entries.chunks(CONCURRENT) {
                let retry = |(target, _): &(Target, Entry)| {
                    Arc::clone(&self.retries).retry(Arc::clone(&backend), target.clone())
                };
                let mut retries: JoinSet<_> = batch.iter().map(retry).collect();
                while retries.join_next().await.is_some() {}
            }

            let mut queue = self.retries.queue();
            self.is_done = queue.entries.is_empty();
            queue.has_task = !self.is_done;
        }
    }
}

/// If the task ends with its runtime, the writes stay in the queue. The next read sends them, and the next failure starts another task.
impl Drop for RetryTask {
    fn drop(&mut self) {
        if !self.is_done {
            self.retries.queue().has_task = false;
        }
    }
}
