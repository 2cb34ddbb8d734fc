//! The state that the mutexes of one process share: a clock, and a queue of callers for each lock.

use std::{
    collections::HashMap,
    mem,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{self, OwnedMutexGuard, watch},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::error::{LockError, NodeOutcome, QuorumError, Taken};
use crate::{
    backend::{clock::Clock, lock::LockKey},
    key::Key,
    protocol::{quorum::LockValidity, time},
    sync::lock,
};

/// A time on the clock of [`ProcessLocks`].
pub(super) type Moment = time::Instant<time::Local>;

/// A holder whose validity has ended has this long to send its release before the next caller of its process continues.
const RELEASE_DELAY: Duration = Duration::from_millis(1);

/// The longest wait for the reply to a release, whose task may belong to a runtime that is blocked.
const MAX_RELEASE_WAIT: Duration = Duration::from_secs(1);

/// Unused queues are not removed while there are fewer than this.
const MIN_CLEANUP_LEN: usize = 64;

/// The clock and the queues of one process, kept in the [`ProcessState`](crate::backend::ProcessState) of the first node.
pub(super) struct ProcessLocks {
    pub(super) clock: Clock,
    queues: Mutex<HashMap<Key, Weak<LocalQueue>>>,
}

/// The callers of this process that want one lock.
pub(super) struct LocalQueue {
    first: Arc<sync::Mutex<()>>,
    holder: watch::Sender<Option<LocalHolder>>,
    /// The last attempt, if it has failed because of nodes.
    failure: watch::Sender<Option<Arc<FailedAttempt>>>,
    /// The releases that the nodes have not answered yet.
    releases: TaskTracker,
}

/// The holder of a lock, if it is in this process.
#[derive(Clone)]
pub(super) struct LocalHolder {
    pub(super) validity: watch::Receiver<LockValidity>,
    pub(super) metadata: Option<Arc<str>>,
}

/// The permission to request a lock from its nodes. One caller per process and lock has it.
pub(super) struct QueuePermit {
    pub(super) queue: Arc<LocalQueue>,
    _first: OwnedMutexGuard<()>,
}

/// A release that the nodes have not answered yet.
pub(super) struct PendingRelease {
    _token: TaskTrackerToken,
    /// Otherwise a new `Mutex` with this name would find a new queue.
    _queue: Arc<LocalQueue>,
}

/// An attempt that has failed because of nodes, for the callers that wait behind it.
pub(super) struct FailedAttempt {
    error: QuorumError,
    pub(super) sent: Moment,
    pub(super) took: Duration,
    node_timeout: Duration,
    min_replicas: u32,
}

impl FailedAttempt {
    pub(super) fn new(error: &QuorumError, key: &LockKey, sent: Moment, now: Moment) -> Self {
        Self {
            error: error.duplicate(),
            sent,
            took: now.since(sent),
            node_timeout: key.timeout,
            min_replicas: key.min_replicas,
        }
    }

    pub(super) fn error(&self) -> LockError {
        LockError::Quorum(self.error.duplicate())
    }

    /// Returns whether a caller with the settings of `key` and this number of nodes would have failed too.
    pub(super) fn applies_to(&self, key: &LockKey, nodes: usize) -> bool {
        let has_timed_out = self.error.nodes.iter().any(|outcome| matches!(outcome, NodeOutcome::TimedOut));
        nodes == self.error.nodes.len()
            && key.min_replicas >= self.min_replicas
            && (!has_timed_out || key.timeout <= self.node_timeout)
    }
}

impl ProcessLocks {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, queues: Mutex::default() }
    }

    pub(super) fn now(&self) -> Moment {
        Moment::ZERO.after(self.clock.elapsed())
    }

    pub(super) fn instant(&self, moment: Moment) -> Instant {
        self.clock.instant(Duration::from_micros(moment.as_micros()))
    }

    /// Returns the holder of the lock if it is in this process and its validity has not ended.
    pub(super) fn holder(&self, queue: &LocalQueue) -> Option<Taken> {
        let holder = queue.holder.borrow();
        let LocalHolder { validity, metadata } = holder.as_ref()?;
        let left = validity.borrow().until().since(self.now());
        let holder = metadata.as_deref().map(str::to_owned);
        (!left.is_zero()).then_some(Taken { holder, expires_in: Some(left), nodes: Vec::new() })
    }

    /// Waits until no caller of this process holds the lock, and the release of the last holder has been sent.
    ///
    /// A request that overtakes the release would be refused, or be granted the lock of an equal token.
    pub(super) async fn wait_until_released(&self, queue: &LocalQueue) {
        let mut holders = queue.holder.subscribe();
        loop {
            let Some(mut holder) = holders.borrow_and_update().clone() else { return };
            let until = holder.validity.borrow_and_update().until();
            // A guard may be dropped long after its validity has ended.
            let deadline = self.instant(until.after(RELEASE_DELAY));
            tokio::select! {
                _ = holders.changed() => {}
                // The holder has extended the lock, or is about to release it.
                Ok(()) = holder.validity.changed() => {}
                () = sleep_until(deadline) => return,
            }
        }
    }

    /// Returns the queue of a lock. It exists as long as a caller refers to it.
    pub(super) fn queue(&self, key: &Key) -> Arc<LocalQueue> {
        let mut queues = lock(&self.queues);
        if let Some(queue) = queues.get(key).and_then(Weak::upgrade) {
            return queue;
        }
        // Removes unused queues before the table would grow.
        if queues.len() >= MIN_CLEANUP_LEN && queues.len() == queues.capacity() {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }
        let queue = Arc::new(LocalQueue {
            first: Arc::default(),
            holder: watch::Sender::default(),
            failure: watch::Sender::default(),
            releases: TaskTracker::new(),
        });
        // Only a closed tracker reports that it is empty. It still hands out tokens.
        queue.releases.close();
        queues.insert(key.clone(), Arc::downgrade(&queue));
        queue
    }
}

impl LocalQueue {
    /// Waits for the permit, in the order of arrival.
    pub(super) async fn wait(self: Arc<Self>) -> QueuePermit {
        let first = Arc::clone(&self.first).lock_owned().await;
        QueuePermit { queue: self, _first: first }
    }

    /// Takes the permit if no other caller has it.
    pub(super) fn try_enter(self: Arc<Self>) -> Option<QueuePermit> {
        let first = Arc::clone(&self.first).try_lock_owned().ok()?;
        Some(QueuePermit { queue: self, _first: first })
    }

    /// Returns the failures of the attempts that end from now on.
    pub(super) fn failures(&self) -> watch::Receiver<Option<Arc<FailedAttempt>>> {
        self.failure.subscribe()
    }

    /// Tells the waiting callers that an attempt has failed, or with `None` that the nodes have answered.
    pub(super) fn set_failure(&self, failure: Option<FailedAttempt>) {
        self.failure.send_if_modified(|last| mem::replace(last, failure.map(Arc::new)).is_some() || last.is_some());
    }

    /// Notes a release until the result is dropped.
    pub(super) fn begin_release(self: &Arc<Self>) -> PendingRelease {
        PendingRelease { _token: self.releases.token(), _queue: Arc::clone(self) }
    }

    /// Waits until the nodes have answered the releases of this process, for a caller that may give up if it is refused.
    ///
    /// Sending a release first is not enough. Its task may run late, and it is sent again if the server has forgotten the script.
    pub(super) async fn wait_for_release_replies(&self, node_timeout: Duration) {
        if !self.releases.is_empty() {
            let _ = timeout(node_timeout.min(MAX_RELEASE_WAIT), self.releases.wait()).await;
        }
    }

    pub(super) fn set_holder(&self, holder: LocalHolder) {
        self.holder.send_replace(Some(holder));
    }

    /// Removes the holder with this validity, if it is still the current one.
    pub(super) fn remove_holder(&self, validity: &watch::Receiver<LockValidity>) {
        let is_current = |holder: &mut LocalHolder| holder.validity.same_channel(validity);
        self.holder.send_if_modified(|holder| holder.take_if(is_current).is_some());
    }
}

/// Numbers all requests of this process. The numbers of one holder must grow, even if several mutexes send its requests.
static SEQUENCE: AtomicU64 = AtomicU64::new(1);

/// Returns a number greater than all before.
pub(super) fn next_seq() -> u64 {
    SEQUENCE.fetch_add(1, Ordering::Relaxed)
}

/// Makes all later numbers greater than `seq`, which another process has used.
pub(super) fn skip_seq(seq: u64) {
    SEQUENCE.fetch_max(seq.saturating_add(1), Ordering::Relaxed);
}
