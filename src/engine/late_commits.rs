//! Invalidates a key again and again after a write of unknown outcome, because the database may still commit it.
//!
//! For example, an `UPDATE` waits for a row lock, and its client leaves. A reader caches the old row, and 20 s later the `UPDATE` commits.
//! A longer window would not help, because each reader applies its own `settle`.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    sync::Notify,
    time::{Instant, timeout_at},
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{operations::Engine, retries::retry_key};
use crate::{
    backend::{ProcessState, Write, WriteKind},
    bounded::Throttle,
    key::Key,
    monitor::log_due,
    protocol::writes::GRACE,
    sync::lock,
};

/// A schedule ends with the first invalidation that is this long after the last failure.
const LATEST_COMMIT: Duration = Duration::from_secs(60);

/// The shortest pause between two invalidations of a key. Within [`GRACE`], the second would only continue a series, and would not
/// expire the value that was stored in between.
const MIN_PAUSE: Duration = GRACE.saturating_add(Duration::from_millis(100));

/// The greatest number of schedules of a backend handle.
const MAX_KEYS: usize = 10_000;

/// An entry of the [`ProcessState`].
#[derive(Default)]
struct Schedules {
    keys: HashMap<Key, Schedule>,
    warnings: Throttle,
}

struct Schedule {
    /// The last failure. The pauses that it needs are also short enough for all earlier failures.
    failed: Instant,
    /// Set if the next invalidation is due immediately. `drain` waits for this token, and not for the task.
    urgent: Option<TaskTrackerToken>,
    changed: Arc<Notify>,
}

impl<T: Clone + Send + Sync + 'static> Engine<T> {
    /// Like [`write_within_budget`](Self::write_within_budget), for at least one key, and with one budget for all. Returns `None` if it has
    /// not waited for the replies, and otherwise whether all have succeeded.
    pub(crate) async fn write_all(&self, keys: &[Key], write: Write, has_budget: bool) -> Option<bool> {
        let number = self.ledger.log.next();
        let sent: Vec<_> = keys.iter().map(|key| self.write(key, write)).collect();
        let mut answered = 0;
        let replies = async {
            let mut is_delivered = true;
            for reply in sent {
                is_delivered &= reply.await.is_ok();
                answered += 1;
            }
            is_delivered
        };

        let is_delivered = async { if has_budget { self.within_budget(&keys[0], replies).await } else { None } }.await;
        if is_delivered.is_none() && write.kind.removes() {
            // Too many pending keys become a purge of everything, so the keys that were answered must not count.
            for key in &keys[answered..] {
                retry_key(&self.backend, key, Write::REMOVAL, number);
                self.invalidate_flights(key);
            }
        }
        is_delivered
    }

    /// Starts the schedule of `key`, or makes it start over.
    pub(crate) fn expect_late_commit(&self, key: Key, settle: Duration, runtime: &Handle) {
        let _entered = runtime.enter();
        let write = Write { kind: if self.has_windows() { WriteKind::Unknown } else { WriteKind::Removed }, settle };
        let state = self.process_state();
        state.before_drain.get_or_init(|| hurry_all);
        let shared = state.get::<Mutex<Schedules>>();
        let mut schedules = lock(&shared);

        if let Some(schedule) = schedules.keys.get_mut(&key) {
            schedule.failed = Instant::now();
            if state.is_stopping() {
                schedule.urgent = Some(self.unfinished.token());
            }
            schedule.changed.notify_one();
        } else if schedules.keys.len() < MAX_KEYS {
            let changed = Arc::new(Notify::new());
            let urgent = Some(self.unfinished.token());
            schedules.keys.insert(key.clone(), Schedule { failed: Instant::now(), urgent, changed: changed.clone() });
            // A runtime that has shut down drops the task inside `spawn`, and that takes the lock.
            drop(schedules);
            runtime.spawn(Task { schedules: shared, key, is_done: false }.run(self.clone(), write, changed));
        } else {
            log_due!(
                WARN ONCE, schedules.warnings, "full";
                "`Group::write` has failed or was cancelled for {MAX_KEYS} keys within about a minute, so further keys are invalidated \
                 only once, and a late commit can leave their values outdated for the TTL: reject invalid requests before `write`, \
                 or call `purge_all` when the database has recovered"
            );
            drop(schedules);
            drop(self.write(&key, write));
        }
    }
}

/// Makes each schedule send one invalidation that `drain` waits for.
fn hurry_all(state: &ProcessState) {
    for schedule in lock(&state.get::<Mutex<Schedules>>()).keys.values_mut() {
        schedule.urgent = Some(state.unfinished.token());
        schedule.changed.notify_one();
    }
}

/// Runs the schedule of one key, and removes it in the end.
struct Task {
    schedules: Arc<Mutex<Schedules>>,
    key: Key,
    is_done: bool,
}

enum Step {
    Send(Option<TaskTrackerToken>),
    WaitUntil(Instant),
}

impl Task {
    async fn run<T: Clone + Send + Sync + 'static>(mut self, engine: Engine<T>, write: Write, changed: Arc<Notify>) {
        let mut sent = Instant::now();
        while let Some(step) = self.next(sent) {
            match step {
                Step::WaitUntil(due) => drop(timeout_at(due, changed.notified()).await),
                Step::Send(_unfinished) => {
                    sent = Instant::now();
                    if engine.write_all(std::slice::from_ref(&self.key), write, true).await != Some(true) {
                        // The retries reach only the store, and this replica serves its own copy meanwhile.
                        engine.end_outage_copies(&self.key);
                    }
                }
            }
        }
    }

    /// Returns what follows the invalidation that was `sent` then. A new failure can only bring the next invalidation forward.
    fn next(&mut self, sent: Instant) -> Option<Step> {
        let mut schedules = lock(&self.schedules);
        let schedule = schedules.keys.get_mut(&self.key)?;
        let covered = sent.saturating_duration_since(schedule.failed);
        if covered > LATEST_COMMIT {
            // Under the same lock, or a new failure could be added to a schedule that has ended.
            self.is_done = true;
            schedules.keys.remove(&self.key);
            if schedules.keys.is_empty() {
                // Frees the table, and lets the next incident warn again.
                *schedules = Schedules::default();
            }
            return None;
        }

        let due = sent + covered.max(MIN_PAUSE);
        let urgent = schedule.urgent.take();
        Some(if urgent.is_some() || due <= Instant::now() { Step::Send(urgent) } else { Step::WaitUntil(due) })
    }
}

/// If the task ends with its runtime, the next failure of the key starts another one.
impl Drop for Task {
    fn drop(&mut self) {
        let mut schedules = lock(&self.schedules);
        if !self.is_done && schedules.keys.remove(&self.key).is_some_and(|schedule| schedule.urgent.is_some()) {
            log_due!(
                WARN ONCE, schedules.warnings, "shutdown";
                "the runtime has shut down during a `Group::write`, so its value can stay outdated for the TTL: stop all writers, \
                 and then call the backend's `drain`"
            );
        }
    }
}
