//! Small records in which replicas tell each other what they have seen.
//!
//! Losing a note is harmless, so a failed write is not retried. An acknowledged write is replayed after a failover like any `put`: the
//! replay removes an older note that the new primary may still have, and does not store the text again.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::timeout;

use crate::{
    backend::{AnyBackend, BackendError, Found, Lifetimes, Record, Tags},
    key::Key,
};

/// The time after which a command counts as failed. No request waits for it.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Stores a note. A purge of one of its `tags` ends it early.
pub(super) async fn store_note(
    backend: &AnyBackend,
    key: &Key,
    payload: Bytes,
    ttl: Duration,
    tags: Tags,
) -> Result<(), BackendError> {
    let lifetimes = Lifetimes { fresh: ttl, ..Lifetimes::default() };
    backend.put(key, Record { lifetimes, cost: Duration::ZERO, trace: None, tags, payload }).await
}

/// The store has not answered.
#[derive(Debug)]
pub(crate) struct Unanswered;

/// The notes of a layer on one topic, by name.
#[derive(Clone)]
pub(crate) struct Notes {
    backend: AnyBackend,
    topic: &'static str,
    layer: Arc<str>,
}

impl Notes {
    /// `topic` is the domain of the keys, which all replicas must agree on.
    pub(crate) fn new(backend: AnyBackend, topic: &'static str, layer: &str) -> Self {
        Self { backend, topic, layer: layer.into() }
    }

    fn key(&self, name: &str) -> Key {
        Key::builder(self.topic).part(&*self.layer).part(name).finish()
    }

    pub(crate) async fn put_bytes(&self, name: &str, payload: Bytes, ttl: Duration) -> Result<(), Unanswered> {
        let stored = timeout(TIMEOUT, store_note(&self.backend, &self.key(name), payload, ttl, Tags::default())).await;
        stored.ok().and_then(Result::ok).ok_or(Unanswered)
    }

    pub(crate) async fn get_record(&self, name: &str) -> Result<Option<Found>, Unanswered> {
        timeout(TIMEOUT, self.backend.get(&self.key(name))).await.ok().and_then(Result::ok).ok_or(Unanswered)
    }
}
