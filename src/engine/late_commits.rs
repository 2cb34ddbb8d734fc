//! The cure for a write of unknown outcome: invalidate now, and again and again, because the database may still commit it.
//!
//! For example, an `UPDATE` waits for a row lock, and its client leaves. A reader caches the old row, and 20 s later the `UPDATE` commits.
//! A longer window would not help, because each reader applies its own `settle`.
//!
//! Any client can cause such a write. So at most one failure in each [`GRACE`] expires results immediately, and none during a flood. It
//! starts a *series*, whose other failures keep the window open, in which results are fresh for a second, and end no flight.
//!
//! A process that dies can do none of this, so a group also invalidates once when its write starts.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot},
    time::{Instant, timeout_at},
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    changes::{BATCH, Changed},
    operations::Engine,
    retries::PurgeStatus,
};
use crate::{
    backend::{ProcessState, Purge, Tag, Write, WriteKind, WriteNumber, patient_timeout},
    bounded::Throttle,
    key::Key,
    monitor::log_due,
    protocol::writes::GRACE,
    sync::lock,
};

/// A schedule ends with the first invalidation that is this long after the last failure.
const LATEST_COMMIT: Duration = Duration::from_secs(60);

/// The shortest pause after the last failure. Within [`GRACE`], an invalidation would only continue a series, and would not expire the
/// result that was stored in between.
const MIN_PAUSE: Duration = GRACE.saturating_add(Duration::from_millis(100));

/// A series with this many further failures is a flood, which ends only with a pause of [`GRACE`].
const FLOOD: u32 = 5;

/// The greatest number of schedules of a backend handle, for its groups and for its layers.
const MAX_SCHEDULES: usize = 10_000;

/// Once the schedules of long lists hold this many keys and tags, a further list has none.
const MAX_LISTED: usize = 250_000;

/// What a write of unknown outcome may have changed.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Doubted {
    /// One key or tag of a group, or a list that is longer than a batch.
    Values(Changed),
    /// The key of a layer, with its `settle`.
    Key(Key, Duration),
    Tag(Tag),
}

impl Doubted {
    /// Returns what has its own schedule. Keys have one each, so that clients cannot start further series by combining a hot key with others.
    pub(crate) fn of_values(changed: &Changed) -> Vec<Self> {
        let size = if changed.len() > BATCH { changed.len() } else { 1 };
        changed.chunks(size).map(Self::Values).collect()
    }

    fn len(&self) -> usize {
        if let Self::Values(changed) = self { changed.len() } else { 1 }
    }
}

/// What a schedule sends, again and again.
type Invalidation = (Doubted, WriteKind);

/// An entry of the [`ProcessState`].
#[derive(Default)]
struct Schedules {
    /// Apart from the keys of layers, so that the clients of a layer cannot use up their room.
    of_values: HashMap<Invalidation, Schedule>,
    of_layers: HashMap<Invalidation, Schedule>,
    warnings: Throttle,
}

impl Schedules {
    fn table(&mut self, (doubted, _): &Invalidation) -> &mut HashMap<Invalidation, Schedule> {
        if matches!(doubted, Doubted::Values(_)) { &mut self.of_values } else { &mut self.of_layers }
    }
}

struct Schedule {
    /// Orders the schedules, because a seeded simulation must always do the same.
    number: WriteNumber,
    /// The last failure. The pauses that it needs are also short enough for all earlier failures.
    failed: Instant,
    /// The first failure of the series, and the number of further ones.
    series: (Instant, u32),
    /// Set if the next invalidation is due immediately. `drain` waits for this token, and not for the task.
    urgent: Option<TaskTrackerToken>,
    /// Set if that invalidation is the first of a series. It receives whether the store has acknowledged it.
    first: Option<oneshot::Sender<bool>>,
    changed: Arc<Notify>,
}

impl<T: Clone + Send + Sync + 'static> Engine<T> {
    /// Starts the schedules for a write of unknown outcome, or makes them start over. A soft one keeps the stale window.
    ///
    /// The future need not be polled. It waits within one budget for the invalidations that are sent immediately, and returns whether
    /// the store has acknowledged them, or `None` if there are none.
    pub(crate) fn expect_late_commit<I: IntoIterator<Item = Doubted>>(
        &self,
        doubted: I,
        is_soft: bool,
        runtime: &Handle,
    ) -> impl Future<Output = Option<bool>> + use<T, I> {
        let _entered = runtime.enter();
        let kind = self.kind_of_schedule(is_soft);
        let firsts: Vec<_> = doubted.into_iter().filter_map(|doubted| self.schedule((doubted, kind))).collect();

        let budget = self.budget();
        async move {
            if firsts.is_empty() {
                return None;
            }
            let replies = async {
                let mut is_acknowledged = true;
                for first in firsts {
                    is_acknowledged &= first.await.unwrap_or(false);
                }
                is_acknowledged
            };
            Some(patient_timeout(budget, replies).await.unwrap_or(false))
        }
    }

    fn kind_of_schedule(&self, is_soft: bool) -> WriteKind {
        match (self.has_windows(), is_soft) {
            (false, _) => WriteKind::Removed,
            (true, true) => WriteKind::Expired,
            (true, false) => WriteKind::Unknown,
        }
    }

    /// Sends the invalidation of a write that starts, in the background. Dropping the result ends it after the current batch.
    ///
    /// `kind` is what a success will send. If values `replace_errors`, they only expire, because the write may fail for a database that is down.
    pub(crate) fn expect_commit(
        &self,
        changed: &Changed,
        kind: WriteKind,
        replace_errors: bool,
    ) -> oneshot::Receiver<()> {
        let is_soft = !kind.removes();
        let changed = self.without_series(changed, self.kind_of_schedule(is_soft));
        let (needed, need) = oneshot::channel();
        let engine = self.clone();
        self.unfinished.spawn(async move {
            let send = |kind| engine.try_write(&changed, kind, || !needed.is_closed());
            if replace_errors && !is_soft && engine.has_windows() {
                tokio::join!(biased; send(WriteKind::Expired), send(WriteKind::Unknown));
            } else {
                send(kind).await;
            }
        });
        need
    }

    /// Leaves out what has just failed. Its schedule keeps the window open, and each further write would otherwise cost an execution.
    fn without_series(&self, changed: &Changed, kind: WriteKind) -> Changed {
        let schedules = self.process_state().get::<Mutex<Schedules>>();
        let table = &lock(&schedules).of_values;
        if table.is_empty() || changed.len() > BATCH {
            return changed.clone();
        }

        let has_series = |at: usize| {
            let schedule = table.get(&(Doubted::Values(changed.at(at..at + 1)), kind));
            schedule.is_some_and(|schedule| schedule.failed.elapsed() < GRACE)
        };
        changed.at((0..changed.len()).filter(|at| !has_series(*at)))
    }

    /// Returns the reply to the immediate invalidation, if this failure starts a series.
    fn schedule(&self, invalidation: Invalidation) -> Option<oneshot::Receiver<bool>> {
        let state = self.process_state();
        state.before_drain.get_or_init(|| hurry_all);
        let shared = state.get::<Mutex<Schedules>>();
        let mut schedules = lock(&shared);
        let table = schedules.table(&invalidation);
        let failed = Instant::now();
        let (first, reply) = oneshot::channel();

        if let Some(schedule) = table.get_mut(&invalidation) {
            let (began, further) = schedule.series;
            let starts_series = failed - if further < FLOOD { began } else { schedule.failed } >= GRACE;
            schedule.series = if starts_series { (failed, 0) } else { (began, further.saturating_add(1)) };
            schedule.failed = failed;
            if starts_series {
                schedule.first = Some(first);
            }
            if starts_series || state.is_stopping() {
                schedule.urgent = Some(self.unfinished.token());
            }
            schedule.changed.notify_one();
            return starts_series.then_some(reply);
        }

        let listed = || table.keys().map(|(doubted, _)| doubted.len()).sum::<usize>();
        if table.len() >= MAX_SCHEDULES || invalidation.0.len() > 1 && listed() >= MAX_LISTED {
            log_due!(
                WARN ONCE, schedules.warnings, "full";
                "writes have failed or were cancelled for at least {MAX_SCHEDULES} keys or tags within about a minute, so further ones are \
                 invalidated only once, and a late commit can leave their results outdated for the TTL: reject invalid requests \
                 before the write, or call `purge_all` when the database has recovered"
            );
            drop(schedules);
            let engine = self.clone();
            self.unfinished.spawn(async move { engine.send(&invalidation.0, invalidation.1).await });
            return None;
        }

        let changed = Arc::new(Notify::new());
        let urgent = Some(self.unfinished.token());
        let number = self.ledger.log.next();
        let schedule =
            Schedule { number, failed, series: (failed, 0), urgent, first: Some(first), changed: Arc::clone(&changed) };
        table.insert(invalidation.clone(), schedule);
        // A runtime that has shut down drops the task inside `spawn`, and that takes the lock.
        drop(schedules);
        tokio::spawn(Task { schedules: shared, invalidation, is_done: false }.run(self.clone(), changed));
        Some(reply)
    }

    /// Returns whether the store has acknowledged the write within its budget.
    async fn send(&self, doubted: &Doubted, kind: WriteKind) -> bool {
        match *doubted {
            Doubted::Values(ref changed) => {
                let is_acknowledged = self.write_all(changed, kind, true).await == Some(true);
                if !is_acknowledged {
                    // The retries reach only the store, and this replica serves its own copies meanwhile.
                    changed.keys().iter().for_each(|key| self.end_outage_copies(key));
                }
                is_acknowledged
            }
            Doubted::Key(ref key, settle) => self.write_within_budget(key, Write { kind, settle }).await,
            Doubted::Tag(tag) => {
                self.purge_within_budget(Purge::Tags(vec![tag]), kind).await == PurgeStatus::Acknowledged
            }
        }
    }

    /// Ends the fresh time immediately, like [`send`](Self::send).
    ///
    /// In an outage, failing requests must not fill the log of pending writes, whose overflow purges everything.
    async fn expire(&self, doubted: &Doubted) -> bool {
        match doubted {
            _ if self.ledger.log.has_room_for_expiries(doubted.len()) => self.send(doubted, WriteKind::Expired).await,
            Doubted::Values(changed) => self.try_write(changed, WriteKind::Expired, || true).await,
            Doubted::Key(..) | Doubted::Tag(_) => true,
        }
    }
}

/// Makes each schedule send one invalidation that `drain` waits for.
fn hurry_all(state: &ProcessState) {
    let schedules = state.get::<Mutex<Schedules>>();
    let Schedules { of_values, of_layers, .. } = &mut *lock(&schedules);
    let mut all: Vec<_> = of_values.values_mut().chain(of_layers.values_mut()).collect();
    all.sort_unstable_by_key(|schedule| schedule.number);
    for schedule in all {
        schedule.urgent = Some(state.unfinished.token());
        schedule.changed.notify_one();
    }
}

/// Runs one schedule, and removes it in the end.
struct Task {
    schedules: Arc<Mutex<Schedules>>,
    invalidation: Invalidation,
    is_done: bool,
}

enum Step {
    Send { _urgent: Option<TaskTrackerToken>, first: Option<oneshot::Sender<bool>> },
    WaitUntil(Instant),
}

impl Task {
    async fn run<T: Clone + Send + Sync + 'static>(mut self, engine: Engine<T>, changed: Arc<Notify>) {
        let mut sent = Instant::now();
        while let Some(step) = self.next(sent) {
            match step {
                Step::WaitUntil(due) => drop(timeout_at(due, changed.notified()).await),
                Step::Send { _urgent, first } => {
                    sent = Instant::now();
                    let (doubted, kind) = &self.invalidation;
                    // The store cannot tell a new failure from the last invalidation of the schedule, and would grant its grace.
                    let expires = first.is_some() && *kind == WriteKind::Unknown;
                    let expiry = async { !expires || engine.expire(doubted).await };
                    let acknowledged = tokio::join!(biased; expiry, engine.send(doubted, *kind));
                    if let Some(first) = first {
                        let _ = first.send(acknowledged == (true, true));
                    }
                }
            }
        }
    }

    /// Returns what follows the invalidation that was `sent` then. A new failure can only bring the next invalidation forward.
    fn next(&mut self, sent: Instant) -> Option<Step> {
        let mut schedules = lock(&self.schedules);
        let table = schedules.table(&self.invalidation);
        let schedule = table.get_mut(&self.invalidation)?;
        let covered = sent.saturating_duration_since(schedule.failed);
        if covered > LATEST_COMMIT {
            // Under the same lock, or a new failure could be added to a schedule that has ended.
            self.is_done = true;
            table.remove(&self.invalidation);
            if schedules.of_values.is_empty() && schedules.of_layers.is_empty() {
                // Frees the tables, and lets the next incident warn again.
                *schedules = Schedules::default();
            }
            return None;
        }

        // The store must see one series too, or each of these invalidations would end the running flights.
        let continues_series = schedule.failed > sent && self.invalidation.1 == WriteKind::Unknown;
        let due = sent + if continues_series { GRACE / 2 } else { covered.max(MIN_PAUSE) };
        Some(if schedule.urgent.is_some() || due <= Instant::now() {
            Step::Send { _urgent: schedule.urgent.take(), first: schedule.first.take() }
        } else {
            Step::WaitUntil(due)
        })
    }
}

/// If the task ends with its runtime, the next failure starts another one.
impl Drop for Task {
    fn drop(&mut self) {
        if self.is_done {
            return;
        }
        let mut schedules = lock(&self.schedules);
        let schedule = schedules.table(&self.invalidation).remove(&self.invalidation);
        if schedule.is_some_and(|schedule| schedule.urgent.is_some()) {
            log_due!(
                WARN ONCE, schedules.warnings, "shutdown";
                "the runtime has shut down during a write, so results can be outdated for a while: stop all writers, and then \
                 call the backend's `drain`"
            );
        }
    }
}
