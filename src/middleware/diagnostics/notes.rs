//! Small records in which the replicas of a layer tell each other what they have seen. Losing one only delays a finding.

use std::{sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, timeout};

use crate::{
    backend::{AnyBackend, Lifetimes, Record, Tags},
    key::Key,
};

/// The time after which a command counts as failed. No request waits for it.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The store has not answered.
pub(super) struct Unanswered;

#[derive(Clone)]
pub(super) struct Notes {
    pub(super) backend: AnyBackend,
    pub(super) layer: Arc<str>,
}

impl Notes {
    fn key(&self, name: &str) -> Key {
        Key::builder("audit 1").part(&*self.layer).part(name).finish()
    }

    pub(super) async fn put(&self, name: &str, note: &impl Serialize, ttl: Duration) -> Result<(), Unanswered> {
        let payload = postcard::to_stdvec(note).expect("texts and numbers can be encoded").into();
        let lifetimes = Lifetimes { fresh: ttl, ..Lifetimes::default() };
        let record = Record { lifetimes, cost: Duration::ZERO, trace: None, tags: Tags::default(), payload };
        timeout(TIMEOUT, self.backend.put(&self.key(name), record)).await.ok().and_then(Result::ok).ok_or(Unanswered)
    }

    /// Returns a note, and the time at which it was sent.
    pub(super) async fn get<T: DeserializeOwned>(&self, name: &str) -> Result<Option<(T, Instant)>, Unanswered> {
        // The note and this read have taken about equally long to reach the store.
        let asked = Instant::now();
        let found =
            timeout(TIMEOUT, self.backend.get(&self.key(name))).await.ok().and_then(Result::ok).ok_or(Unanswered)?;
        Ok(found.and_then(|found| Some((postcard::from_bytes(&found.payload).ok()?, asked.checked_sub(found.age)?))))
    }
}
