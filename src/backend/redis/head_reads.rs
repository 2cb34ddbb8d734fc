//! Lets concurrent hits on a cluster share one read of the head of the list of purges, which is on a single node.
//!
//! A hit must know each purge that was acknowledged before it arrived. Any read that is sent after its arrival shows those, even one
//! that precedes the hit's own record. A hit that finds no such read sends one immediately, so sharing never adds a round trip.

use std::sync::{
    Mutex,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::watch;

use super::error::Failure;
use crate::sync::lock;

/// The number of reads that had started when a hit arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Arrived(u64);

type Outcome = Result<(), Failure>;

#[derive(Default)]
pub(super) struct HeadReads {
    started: AtomicU64,
    latest: Mutex<Option<watch::Receiver<Option<Outcome>>>>,
}

impl HeadReads {
    pub(super) fn arrive(&self) -> Arrived {
        Arrived(self.started.load(Ordering::SeqCst))
    }

    /// Waits for a read that has started since the caller `arrived`. Starts `read` if there is none.
    pub(super) async fn share<F>(&self, arrived: Arrived, read: impl FnOnce() -> F) -> Outcome
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let mut outcome = match &mut *lock(&self.latest) {
            Some(latest) if self.arrive() != arrived => latest.clone(),
            latest => {
                self.started.fetch_add(1, Ordering::SeqCst);
                let (finished, outcome) = watch::channel(None);
                let read = read();
                // In a task, because the caller who starts it may be dropped, or not be polled.
                tokio::spawn(async move { finished.send(Some(read.await)) });
                latest.insert(outcome).clone()
            }
        };

        let outcome = outcome.wait_for(Option::is_some).await;
        outcome.ok().and_then(|outcome| outcome.clone()).unwrap_or_else(|| Err(Failure::shutting_down()))
    }
}
