//! Reads and changes of stored values, without work.

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{
    answer::{Hit, Shared, Source, StoredValue},
    engine::Engine,
    purges::purge,
    store_client::decode,
};
use crate::{
    backend::{BackendError, ErrorKind, Found, Purge, Record, Tags, patient_timeout},
    key::Key,
    monitor::{LeaseEvent, lease},
    protocol::flight::Input,
};

impl<T: Clone + Send + Sync + 'static> Engine<T> {
    /// Stores a record, and invalidates the running flights of the key and its variants.
    pub(crate) async fn put(&self, key: &Key, record: Record) -> Result<(), BackendError> {
        self.end_outage_copies(key);
        let result = self.retries.write(&self.backend, key, self.backend.put(key, record)).await;
        self.invalidate_flights(key);
        result
    }

    /// Returns whether this process has seen a value that should still be fresh in the store.
    pub(crate) fn is_known_fresh(&self, key: &Key) -> bool {
        self.backend.is_known_fresh(key)
    }

    /// Returns the stored value at any age.
    pub(crate) async fn get_at_any_age(&self, key: &Key) -> Result<Option<StoredValue<T>>, BackendError> {
        Ok(self.read(key).await?.and_then(|found| decode(&*self.codec, &found)))
    }

    /// Returns the value in the cache for outages at any age. Call it only if the store has not answered.
    pub(crate) fn outage_copy(&self, key: &Key) -> Option<StoredValue<T>> {
        Some(self.copies()?.recall(key)?.stored)
    }

    /// A write ends them here and not in the backend, which also sends the retries of old writes.
    fn end_outage_copies(&self, key: &Key) {
        self.backend.outage_cache().inspect(|cache| cache.end(key));
    }

    /// Returns the stored value, fresh or stale.
    pub(crate) async fn get(&self, key: &Key) -> Result<Option<Shared<T>>, BackendError> {
        if let Some(Hit { value, age, .. }) = self.reader.local(key) {
            return Ok(Some(Shared { value, source: Source::Hit { age } }));
        }
        let found = match self.read(key).await {
            Ok(found) => found.filter(Found::is_usable),
            Err(error) => {
                let copy = self.copies().and_then(|copies| copies.recall(key)).filter(|copy| copy.is_usable);
                let copy = copy.ok_or(error)?.stored;
                return Ok(Some(Shared { source: copy.source(), value: copy.value }));
            }
        };
        Ok(found.and_then(|found| {
            let age = found.age;
            let source = if found.is_fresh() { Source::Hit { age } } else { Source::Stale { age } };
            Some(Shared { value: self.codec.decode(found.payload).ok()?, source })
        }))
    }

    /// Returns the tags of a value that is stored without work. No earlier purge concerns it.
    pub(super) fn tags(&self, value: &T) -> Tags {
        Tags { tags: (self.tags)(value), ..Tags::default() }
    }

    pub(super) fn encode(&self, value: &T) -> Result<Bytes, BackendError> {
        self.codec.encode(value).map_err(|error| {
            BackendError::new(ErrorKind::Config, "the codec cannot encode this value").with_source(error)
        })
    }

    /// Deletes the stored value, and invalidates the running flights of the key and its variants.
    ///
    /// After an error, this is retried until the store has received it. It starts with this call, and continues if the future is dropped.
    pub(crate) fn invalidate(&self, key: &Key) -> impl Future<Output = Result<(), BackendError>> + Send + use<T> {
        self.end_outage_copies(key);
        let (sender, received) = oneshot::channel();
        let (engine, primary) = (self.clone(), key.clone());
        tokio::spawn(self.unfinished.start().run(async move {
            let result = engine.retries.write(&engine.backend, &primary, engine.backend.invalidate(&primary)).await;
            engine.invalidate_flights(&primary);
            let _ = sender.send(result);
        }));

        let (engine, key) = (self.clone(), key.clone());
        async move {
            received.await.unwrap_or_else(|_| {
                engine.invalidate_flights(&key);
                Err(BackendError::new(ErrorKind::Unknown, "the backend has panicked"))
            })
        }
    }

    /// Purges values by tag, or all, like [`purge`].
    pub(crate) async fn purge(&self, values: Purge) -> Result<(), BackendError> {
        purge(&self.backend, values).await
    }

    /// Like [`purge`](Self::purge), without an error, and returns within the budget of the store.
    pub(crate) async fn purge_within_budget(&self, purge: Purge) {
        let previous = self.purges.last();
        if patient_timeout(self.backend.budget(), self.purge(purge.clone())).await.is_none() {
            self.purges.purge_here(&purge, previous);
        }
    }

    /// Like [`invalidate`](Self::invalidate), without an error, and returns within the budget of the store.
    ///
    /// The flights of this process are invalidated in any case.
    pub(crate) async fn invalidate_within_budget(&self, key: &Key) {
        if self.within_budget(key, self.invalidate(key)).await.is_none() {
            // The write is acknowledged now, so this process must not read the old value while the command is on its way.
            self.retries.add_key(&self.backend, key);
            self.invalidate_flights(key);
        }
    }

    /// Reads a record, after the writes that concern it and have failed before. Otherwise this process would return the old value.
    async fn read(&self, key: &Key) -> Result<Option<Found>, BackendError> {
        let mut is_flushed = !self.retries.concerns(key) || Box::pin(self.retries.flush(&self.backend, key)).await;
        while is_flushed {
            let pending = self.retries.pending_tags();
            let found = self.backend.get(key).await?;
            if !found.as_ref().is_some_and(|found| pending.concern(&found.tags)) {
                return Ok(found);
            }
            is_flushed = Box::pin(self.retries.flush_purges(&self.backend)).await;
        }
        Err(BackendError::new(ErrorKind::Unavailable, "the last change of this value has not reached the store"))
    }

    /// Invalidates the flights of this process without waiting for the notice of the store. The notice would be too late
    /// for a caller that invalidates and then runs its work, and it does not reach flights without a lease.
    fn invalidate_flights(&self, key: &Key) {
        for flight in self.table.family(key) {
            let leads = flight.state().flight.led_under().is_some_and(|lease| lease.is_ok());
            if leads {
                lease(LeaseEvent::Superseded);
            }
            self.table.remove(&flight);
            flight.update(|_| ((), Some(Input::Supersede)));
        }
    }
}
