//! Runs the flights of fingerprints, and reports what they show.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    fingerprint::{Fingerprint, FingerprintCodec},
    overlaps::{Execution, Overlaps},
    races::Races,
    trial::{End, Forecast, Observed, Reporter, Sharing, Trial},
};
use crate::{
    engine::{
        answer::{Answer, Source, Work, WorkResult},
        budget::Budget,
        call::{Call, CallKind},
        operations::Engine,
        options::Options,
        table::Table,
    },
    key::Key,
    monitor::{Mismatch, Monitor, ShadowMonitor, ShadowTally},
    protocol::flight::Uncoordinated,
};

/// The maximum number of requests that a layer or group observes at a time. It bounds the memory while the store or the work hangs.
const MAX_TRIALS: usize = 16_384;

/// The number of keys that a request tries, because only a result shows which requests it is for.
const MAX_KEYS: usize = 3;

/// The resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);

/// The time by which a write may be noted after its effect has shown, or before the estimated start of the shared execution.
const WRITE_MARGIN: Duration = Duration::from_secs(1);

/// The longest time around a refill in which an invalidation and a change are attributed to the same write.
const MAX_LAG: Duration = Duration::from_secs(10);

/// The time after its last request for which shadow mode counts as in use.
const IN_USE: Duration = Duration::from_secs(300);

/// The shadow mode of a layer or group, and of its clones.
pub(crate) struct Shadow {
    engine: Engine<Arc<Fingerprint>>,
    pub(crate) monitor: Arc<ShadowMonitor>,
    trials: Arc<Budget>,
    overlaps: Overlaps,
    /// The same without concurrent mismatches, which do not show when a result has changed.
    versions: Arc<Overlaps>,
    races: Arc<Races>,
    created: Instant,
    /// The seconds from `created` to the last observed request.
    last_observed: AtomicU64,
}

impl Shadow {
    /// Returns the shadow mode on the backend of `real`.
    pub(crate) fn new<T: Clone + Send + Sync + 'static>(real: &Engine<T>) -> Arc<Self> {
        let name = real.monitor.name();
        let mut engine = Engine::new(real.backend.clone(), Arc::new(FingerprintCodec), name)
            .with_brief_work()
            .with_tags(|fingerprint: &Arc<Fingerprint>| fingerprint.tags.clone());
        // No real request waits or is refreshed, so the usual metrics and warnings must not say so.
        engine.table = Arc::new(Table::for_shadow());
        engine.monitor = Monitor::muted(name);
        // During an outage, the memory for copies belongs to the layers and groups that are on.
        engine.has_copies = false;

        let monitor = Arc::new(ShadowMonitor::new(name));
        #[cfg(feature = "admin")]
        real.process_state().process.add_shadow(&monitor);
        Arc::new(Self {
            races: Arc::new(Races::new(engine.clone())),
            engine,
            monitor,
            trials: Arc::default(),
            overlaps: Overlaps::new(),
            versions: Arc::new(Overlaps::new()),
            created: Instant::now(),
            last_observed: AtomicU64::new(0),
        })
    }

    /// Returns whether a request was observed recently.
    pub(crate) fn is_in_use(&self) -> bool {
        self.created.elapsed() < Duration::from_secs(self.last_observed.load(Ordering::Relaxed)) + IN_USE
    }

    /// Notes how long a write has taken, because its commit can show that much earlier than its invalidation.
    pub(crate) fn note_write_duration(&self, duration: Duration) {
        self.races.note_write(duration);
    }

    /// Starts to observe a request of a layer or group with these options. Returns `None` if too many are observed.
    pub(crate) fn observe<O: Observed>(
        self: &Arc<Self>,
        request: O,
        tally: ShadowTally,
        options: &Options,
    ) -> Option<Reporter<O>> {
        // A service may be called outside the runtime that polls its future.
        let runtime = Handle::try_current().ok()?;
        let Some(reservation) = self.trials.take(MAX_TRIALS) else {
            self.monitor.skipped(MAX_TRIALS);
            return None;
        };
        let (trial, reporter) = Trial::start(request, tally, self.engine.ledger.stamp(), reservation);
        self.last_observed.store(trial.started.duration_since(self.created).as_secs(), Ordering::Relaxed);
        // The other limits protect the real work, so a fingerprint takes no permit of `max_executions`.
        let Options { lease_ttl, wait_timeout, max_work, max_detached, kept_detached, settle, .. } = *options;
        let options =
            Options { lease_ttl, wait_timeout, max_work, max_detached, kept_detached, settle, ..Options::default() };
        let call = Call::new(CallKind::Plain, options);

        let shadow = Arc::clone(self);
        runtime.spawn(async move { shadow.predict(&trial, &call).await });
        Some(reporter)
    }

    /// Counts a request, and compares its result with the one that it would have received.
    async fn predict<O: Observed>(&self, trial: &Arc<Trial<O>>, call: &Call) {
        let prediction = self.find(trial, call).await;
        let end = trial.end().await;
        if trial.request.is_delegated() {
            return;
        }

        trial.tally.request(trial.started);
        end.inspect(|end| trial.request.conclude(&end.output, prediction.forecast()));
        match (prediction, end) {
            (Prediction::Received { key, shared, source }, Some(end)) => {
                let Some((execution, window)) = self.compare(trial, end, &key, &shared, source).await else { return };
                let age = execution.started.duration_since(execution.stored);
                let writes = if shared.unchanged_refill.is_some() && age <= MAX_LAG {
                    // The write that caused the refill needs no rule, so the window ends after it.
                    Box::pin(self.name_lag(trial, &key, &shared, execution, window.min(age))).await
                } else {
                    Box::pin(writes_before(trial, window)).await
                };
                if let Some(writes) = writes {
                    trial.tally.changed_after(&writes);
                }
            }
            (Prediction::Uncacheable, end) => {
                // The cause lies in the results, and this result may show it.
                let reason = match end.map(|end| trial.request.sharing(&end.output)) {
                    Some(Sharing::Refused { reason, .. }) => reason,
                    _ => Uncoordinated::Uncacheable.label(),
                };
                trial.tally.execution(reason, trial.started);
            }
            (Prediction::Alone(reason), _) => trial.tally.execution(reason, trial.started),
            (Prediction::Received { .. } | Prediction::Answered | Prediction::Led, _) => {}
        }
    }

    /// Finds out how a request would be answered.
    async fn find<O: Observed>(&self, trial: &Arc<Trial<O>>, call: &Call) -> Prediction {
        let request = &trial.request;
        if let Some(key) = request.looks_first()
            && Box::pin(self.is_stored(request, &key)).await
        {
            return Prediction::Answered;
        }
        if let Some(reason) = request.bypasses() {
            return Prediction::Alone(reason);
        }

        for _ in 0..MAX_KEYS {
            let key = request.key();
            let answer = match self.engine.local_hit(&key) {
                Some((found, _)) => Answer::Value(found.value, Source::Hit { age: found.age }),
                None => {
                    Box::pin(self.engine.coalesce(key.clone(), lead(trial, &key, &self.versions, &self.races), call))
                        .await
                        .0
                }
            };
            match answer {
                Answer::Value(shared, source) => match source {
                    _ if !request.accepts(&key, &shared) => {}
                    Source::Led | Source::Uncoordinated(_) => return Prediction::Led,
                    source => return Prediction::Received { key, shared, source },
                },
                Answer::Uncoordinated(_, Uncoordinated::Uncacheable, _) => return Prediction::Uncacheable,
                Answer::Uncoordinated(_, reason, _) | Answer::Refused(reason) => {
                    return Prediction::Alone(reason.label());
                }
                _ => return Prediction::Led,
            }
        }
        Prediction::Alone("variants")
    }

    async fn is_stored(&self, request: &impl Observed, key: &Key) -> bool {
        let found = self.engine.within_budget(key, self.engine.get(key)).await.and_then(Result::ok).flatten();
        found.is_some_and(|found| matches!(found.source, Source::Hit { .. }) && request.accepts(key, &found.value))
    }

    /// Reports a mismatch. If it shows a new change over time, returns the execution, and how long before it that change
    /// may have happened.
    async fn compare<O: Observed>(
        &self,
        trial: &Trial<O>,
        end: &End<O::Output>,
        key: &Key,
        shared: &Fingerprint,
        source: Source,
    ) -> Option<(Execution, Duration)> {
        let digest = trial.request.digest(&end.output)?;
        let shared_digest = shared.compared_digest()?;
        let stored = match source {
            Source::Hit { age } | Source::Stale { age } => trial.started.checked_sub(age)?,
            _ => end.at,
        };
        let execution =
            Execution { key: xxh3_64(key.canonical()), digest, started: trial.started, ended: end.at, stored };
        let has_joined = matches!(source, Source::JoinedHere | Source::JoinedElsewhere);
        let is_concurrent = self.overlaps.differs_from_concurrent(execution) || has_joined;
        // A stored fingerprint may have only the digest of the exact bytes.
        let own = (digest != shared_digest).then(|| trial.request.fingerprint(&end.output));
        let Some(own) = own.filter(|own| own.digest != shared.digest) else {
            trial.tally.agreement(trial.started);
            self.versions.replace(execution);
            return None;
        };

        // Before the wait, so that the executions are noted in their order.
        let window = match source {
            Source::Hit { age } | Source::Stale { age } if !is_concurrent => self.window_of_change(execution, age),
            _ => None,
        };
        if trial.tally.may_be_race(digest) && Box::pin(self.races.explain(trial, end, key, (shared, source))).await {
            return None;
        }
        let result = own.differences(shared);
        let request = own.request.differences(&shared.request);
        trial.tally.mismatch(&Mismatch { is_concurrent, result, request });
        Some((execution, window?))
    }

    /// Returns the time between the last execution that had another result and this one, which differs from a fingerprint of this `age`.
    /// Returns `None` if an earlier mismatch has shown the same result, because the writes since then have not changed it.
    fn window_of_change(&self, execution: Execution, age: Duration) -> Option<Duration> {
        let since = |last: &Execution| execution.started.duration_since(last.started);
        match self.versions.replace(execution).filter(|last| since(last) <= age) {
            Some(last) => (last.digest != execution.digest).then(|| since(&last)),
            // The shared execution has probably taken as long as this execution.
            None => Some(age + execution.ended.duration_since(execution.started)),
        }
    }

    /// Reports a `change` that came soon after the `refill` for an invalidation. Unless another write in the `window` before it explains
    /// it, the refill has read data from before its write. Returns those other writes.
    async fn name_lag<O: Observed>(
        &self,
        trial: &Trial<O>,
        key: &Key,
        refill: &Fingerprint,
        change: Execution,
        window: Duration,
    ) -> Option<Vec<String>> {
        // A write commits before it is noted.
        sleep(WRITE_MARGIN).await;
        let writes = trial.request.writes_within(window, change.started).await;
        if writes.as_ref().is_some_and(|writes| !writes.is_empty()) {
            return writes;
        }

        // A result that keeps changing contains a clock or a counter.
        let is_steady = self.versions.last(change.key).is_some_and(|last| last.digest == change.digest);
        // A window that is already open has shortened the lifetime, and then the mismatch ends by itself.
        let stored =
            self.engine.within_budget(key, self.engine.get_at_any_age(key)).await.and_then(Result::ok).flatten();
        let is_lasting = stored.is_some_and(|stored| {
            stored.value.digest == refill.digest
                && refill.unchanged_refill.is_some_and(|fresh| stored.fresh + TICK >= fresh)
        });
        if is_steady && is_lasting {
            trial.tally.changed_after_refill();
        }
        None
    }
}

/// Returns the writes that have succeeded in the `window` before a request.
async fn writes_before<O: Observed>(trial: &Trial<O>, window: Duration) -> Option<Vec<String>> {
    let writes = trial.request.writes_within(window, trial.started).await?;
    if !writes.is_empty() {
        return Some(writes);
    }
    // A write commits before it is noted.
    sleep(WRITE_MARGIN).await;
    trial.request.writes_within(window + WRITE_MARGIN, trial.started).await
}

/// The way in which a request would be answered.
enum Prediction {
    /// With the result of another one.
    Received { key: Key, shared: Arc<Fingerprint>, source: Source },
    /// With a part of a stored result, which cannot be compared with its own.
    Answered,
    /// By its own work in a flight, which has counted the execution.
    Led,
    /// By its own work without a flight, because recent results could not be shared.
    Uncacheable,
    /// By its own work without a flight, for this reason.
    Alone(&'static str),
}

impl Prediction {
    fn forecast(&self) -> Forecast {
        match self {
            Self::Received { .. } | Self::Answered => Forecast::Shared,
            Self::Led | Self::Uncacheable => Forecast::Executed,
            Self::Alone(reason) => Forecast::Alone(reason),
        }
    }
}

/// Returns the work of a flight: it takes as long as the request's own work, and returns the fingerprint of its result.
fn lead<O: Observed>(
    trial: &Arc<Trial<O>>,
    key: &Key,
    versions: &Arc<Overlaps>,
    races: &Arc<Races>,
) -> Work<Arc<Fingerprint>> {
    let trial = Arc::clone(trial);
    let key = key.clone();
    let (versions, races) = (Arc::clone(versions), Arc::clone(races));
    Box::new(move |start| {
        Box::pin(async move {
            let began = Instant::now();
            if start.refreshes
                && let Some(previous) = &start.previous
                && !trial.request.accepts(&key, &previous.value)
            {
                return WorkResult::Declined;
            }
            let end = trial.end().await;
            if trial.request.is_delegated() {
                return WorkResult::Declined;
            }
            let Some(End { output, at }) = end else {
                trial.tally.execution("cancelled", began);
                return WorkResult::Declined;
            };

            // The own work had a head start, at least of the round trip that made this request the leader.
            let rest = at.duration_since(trial.started).saturating_sub(began.elapsed());
            if rest >= TICK {
                sleep(rest).await;
            }

            let sharing = trial.request.sharing(output);
            let reason = match (&sharing, start.uncoordinated) {
                (Sharing::Stored { .. }, Some(reason)) => reason.label(),
                (Sharing::Stored { .. }, None) if start.refreshes => "refresh",
                _ => sharing.reason(),
            };
            trial.tally.execution(reason, began);
            let fingerprint = |tags: Vec<_>| {
                let is_doubtful = races.is_invalidated(&trial, &key, &tags);
                Fingerprint { tags, is_doubtful, ..trial.request.fingerprint(output) }
            };
            match sharing {
                Sharing::Stored { fresh, stale, tags } => {
                    let mut fingerprint = fingerprint(tags);
                    if let (Some(digest), None) = (fingerprint.compared_digest(), start.uncoordinated) {
                        let key = xxh3_64(key.canonical());
                        let own = Execution { key, digest, started: trial.started, ended: *at, stored: Instant::now() };
                        let is_refill = versions.replace(own).is_some_and(|last| is_unchanged_refill(last, own, fresh));
                        fingerprint.unchanged_refill = (is_refill && !start.refreshes).then_some(fresh);
                    }
                    let value = Arc::new(fingerprint);
                    WorkResult::Value { value, fresh, stale, keep: Duration::ZERO, earlier_cost: Duration::ZERO }
                }
                Sharing::Waiting { tags, .. } => WorkResult::ForWaiters(Arc::new(fingerprint(tags))),
                Sharing::Refused { pause, .. } => WorkResult::Uncacheable { ttl: pause, evicts: true },
                Sharing::Failed => WorkResult::Failed(None),
            }
        })
    })
}

/// Returns whether a miss shows that the result was invalidated since the `last` execution, and is still the same.
///
/// This holds for every kind of invalidation and on every replica, and costs no round trip.
fn is_unchanged_refill(last: Execution, miss: Execution, fresh: Duration) -> bool {
    // The margin keeps an ordinary expiry from counting, because ages are estimates.
    let was_fresh = miss.started.duration_since(last.stored) + WRITE_MARGIN < fresh;
    was_fresh && last.digest == miss.digest && miss.started.duration_since(last.started) <= MAX_LAG
}
