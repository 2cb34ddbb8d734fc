//! Tells a mismatch from a write that has raced with one of the two executions.
//!
//! A request's own work does not wait for the flight of its fingerprint, so it can read the data before or after a write that this
//! flight does not see. In the mode "on", such a request receives either result, and both are correct.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::sleep;

use super::{
    fingerprint::Fingerprint,
    trial::{End, Observed, Sharing, Trial},
};
use crate::{
    backend::Tag,
    engine::{answer::Source, operations::Engine},
    key::Key,
};

/// The bounds of the wait for the invalidation of a write whose commit a request may have seen.
const MIN_WAIT: Duration = Duration::from_millis(100);
const MAX_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Races {
    engine: Engine<Arc<Fingerprint>>,
    /// The longest recent write of this process, in milliseconds.
    write_ms: AtomicU64,
}

impl Races {
    pub(super) fn new(engine: Engine<Arc<Fingerprint>>) -> Self {
        Self { engine, write_ms: AtomicU64::new(0) }
    }

    pub(super) fn note_write(&self, duration: Duration) {
        let new = duration.min(MAX_WAIT).as_millis() as u64;
        self.write_ms.update(Ordering::Relaxed, Ordering::Relaxed, |old| new.max(old - old / 16));
    }

    /// Returns whether this process has heard of an invalidation of a result with these tags since the request has started.
    pub(super) fn is_invalidated<O: Observed>(&self, trial: &Trial<O>, key: &Key, tags: &[Tag]) -> bool {
        let tags = key.tags().iter().map(|tag| Tag(*tag)).chain(tags.iter().copied());
        self.engine.table.was_invalidated_since(key, trial.started)
            || self.engine.ledger.last_removal(tags) > trial.stamp.purge
    }

    /// Returns whether a write explains why a request's own result differs from the `shared` one.
    pub(super) async fn explain<O: Observed>(
        &self,
        trial: &Trial<O>,
        end: &End<O::Output>,
        key: &Key,
        (shared, source): (&Fingerprint, Source),
    ) -> bool {
        let engine = &self.engine;
        let stored = async || engine.within_budget(key, engine.get_at_any_age(key)).await.and_then(Result::ok);
        if shared.is_doubtful {
            // The next request stores one that can be trusted.
            if stored().await.flatten().is_some_and(|stored| stored.value.is_doubtful) {
                engine.invalidate_within_budget(key).await;
            }
            return true;
        }

        // A handler commits before it invalidates.
        let write = Duration::from_millis(self.write_ms.load(Ordering::Relaxed));
        sleep((2 * write.max(end.at - trial.started)).clamp(MIN_WAIT, MAX_WAIT)).await;
        let (lifetime, tags) = match trial.request.sharing(&end.output) {
            Sharing::Stored { fresh, tags, .. } => (fresh, tags),
            Sharing::Waiting { tags, .. } => (Duration::ZERO, tags),
            Sharing::Refused { .. } | Sharing::Failed => Default::default(),
        };
        if self.is_invalidated(trial, key, &tags) {
            return true;
        }

        // No message tells of an invalidation after the end of a flight, but its record is then gone.
        let is_stale = matches!(source, Source::Stale { .. });
        let was_stored = is_stale || matches!(source, Source::Hit { .. }) || lifetime > trial.started.elapsed();
        was_stored
            && stored()
                .await
                .is_some_and(|stored| stored.is_none_or(|stored| stored.value.digest != shared.digest && !is_stale))
    }
}
