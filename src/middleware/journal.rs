//! Tells all replicas when each write route last succeeded, so that a mismatch in shadow mode can name the writes before it.
//!
//! Each route has an empty record, which every write replaces. Its age is the time since the last write, on the clock of the store.
//! One more record, the index, lists the routes. Only the index is read and then written, and only for a route that it lacks.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    runtime::Handle,
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    backend::AnyBackend,
    bounded::Table,
    engine::{Budget, Notes},
    sync::lock,
};

/// The maximum number of routes that a replica tells apart. Without a router, clients can invent them.
const MAX_ROUTES: usize = 200;

/// The maximum length of a route.
const MAX_ROUTE: usize = 200;

/// The route of the writes beyond these limits.
const ANY_ROUTE: &str = "/*";

/// The number of routes at which the index forgets its oldest one.
const MAX_INDEXED: usize = 256;

/// The maximum number of writes that wait to be noted. It bounds the memory while the store hangs.
const MAX_PENDING: usize = 16_384;

/// The lifetime of the records.
const KEPT: Duration = Duration::from_secs(24 * 60 * 60);

/// The minimum time between two readings of all records, and the time after which a new entry of the index is checked.
const PAUSE: Duration = Duration::from_millis(100);

/// The name of the index, which no route has.
const INDEX: &str = "";

/// The writes of a layer, on all replicas.
pub(crate) struct Journal {
    notes: Notes,
    pending: Arc<Budget>,
    routes: Mutex<Table<String, (), MAX_ROUTES>>,
    /// Held while the index is changed, so that only other replicas can overwrite the change.
    indexing: tokio::sync::Mutex<()>,
    reading: tokio::sync::Mutex<Option<Reading>>,
}

/// The time since the last write of each route.
struct Reading {
    at: Instant,
    ages: Vec<(String, Duration)>,
}

impl Journal {
    pub(super) fn new(backend: AnyBackend, layer: &str) -> Self {
        let notes = Notes::new(backend, "shadow writes 1", layer);
        Self {
            notes,
            pending: Arc::default(),
            routes: Mutex::default(),
            indexing: <_>::default(),
            reading: <_>::default(),
        }
    }

    /// Tells all replicas, in the background, that a write to this route has just succeeded.
    pub(super) fn note_write(self: &Arc<Self>, route: String) {
        let Ok(runtime) = Handle::try_current() else { return };
        let Some(reservation) = self.pending.take(MAX_PENDING) else { return };
        let journal = Arc::clone(self);
        runtime.spawn(async move {
            let _reservation = reservation;
            journal.add(&route).await
        });
    }

    async fn add(&self, route: &str) -> Option<()> {
        let route = self.bounded(route);
        self.notes.put_bytes(route, Bytes::new(), KEPT).await.ok()?;

        // Another replica may replace the index at the same time, so look again.
        for _ in 0..3 {
            if self.index().await?.iter().any(|known| known == route) {
                break;
            }
            self.add_to_index(route).await?;
            sleep(PAUSE).await;
        }
        Some(())
    }

    /// Returns the routes with a write in the `window` before `end`, or since then. Concurrent callers share one reading.
    pub(super) async fn routes_within(&self, window: Duration, end: Instant) -> Vec<String> {
        let asked = Instant::now();
        let mut last = self.reading.lock().await;
        let reading = match last.take() {
            Some(reading) if reading.at > asked => reading,
            outdated => {
                if let Some(outdated) = outdated {
                    sleep_until(outdated.at + PAUSE).await;
                }
                Reading { at: Instant::now(), ages: self.ages().await }
            }
        };

        let reading = last.insert(reading);
        let max_age = window + reading.at.duration_since(end);
        reading.ages.iter().filter(|(_, age)| *age <= max_age).map(|(route, _)| route.clone()).collect()
    }

    fn bounded<'a>(&self, route: &'a str) -> &'a str {
        if route.len() <= MAX_ROUTE && lock(&self.routes).row(route).is_some() { route } else { ANY_ROUTE }
    }

    async fn ages(&self) -> Vec<(String, Duration)> {
        let mut reads = JoinSet::new();
        for route in self.index().await.unwrap_or_default() {
            let notes = self.notes.clone();
            reads.spawn(async move { notes.get_record(&route).await.ok()?.map(|found| (route, found.age)) });
        }

        let mut ages = Vec::new();
        while let Some(age) = reads.join_next().await {
            ages.extend(age.ok().flatten());
        }
        ages.sort_unstable();
        ages
    }

    /// Returns `None` if the store does not answer.
    async fn index(&self) -> Option<Vec<String>> {
        let payload = self.notes.get_record(INDEX).await.ok()?.map(|found| found.payload).unwrap_or_default();
        Some(String::from_utf8_lossy(&payload).lines().take(MAX_INDEXED).map(str::to_owned).collect())
    }

    async fn add_to_index(&self, route: &str) -> Option<()> {
        let _indexing = self.indexing.lock().await;
        let mut routes = self.index().await?;
        if routes.iter().any(|known| known == route) {
            return Some(());
        }
        routes.insert(0, route.to_owned());
        routes.truncate(MAX_INDEXED);
        self.notes.put_bytes(INDEX, routes.join("\n").into(), KEPT).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Backend, Memory};

    /// Fails if invented routes fill the store, or if a write beyond the limit is forgotten.
    #[tokio::test(start_paused = true)]
    async fn invented_routes_are_bounded() {
        let journal = Journal::new(Memory::new().into_any_backend(), "shop");
        for route in 0..1000 {
            journal.add(&format!("PUT /{route}")).await.unwrap();
        }
        let routes = journal.routes_within(KEPT, Instant::now()).await;
        assert_eq!((routes.len(), &*routes[0]), (MAX_ROUTES + 1, ANY_ROUTE));
    }
}
