//! Tests of the engine without a group, and the helpers that the tests of `group` use too.

mod announced;
mod variants;

use std::{
    future::{pending, poll_fn},
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use tokio::time::sleep;

use super::*;
use crate::{
    backend::{
        Backend, BackendError, ErrorKind, Memory,
        hooked::{Hooked, hook},
    },
    codec::Json,
    key::Key,
};

pub(crate) const MS: Duration = Duration::from_millis(1);

/// What an engine holds at the moment.
pub(crate) struct EngineUsage {
    pub(crate) flights: usize,
    /// The keys that are being read.
    pub(crate) reads: usize,
    pub(crate) waiters: usize,
    pub(crate) detached: usize,
}

impl<T: Clone + Send + Sync + 'static> Engine<T> {
    pub(crate) fn usage(&self) -> EngineUsage {
        EngineUsage {
            flights: self.table.len(),
            reads: self.reader.len(),
            waiters: self.table.waiters.used(),
            detached: self.table.detached.used(),
        }
    }

    pub(crate) fn shares_flights_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.table, &other.table)
    }
}

pub(crate) fn engine(backend: impl Backend) -> Engine<u64> {
    Engine::new(backend.into_any_backend(), Arc::new(Json), "test")
}

/// Returns a backend that fails every begin.
pub(crate) fn unavailable() -> Hooked {
    let begin = hook(|| async { Err(BackendError::new(ErrorKind::Unavailable, "gone")) });
    Hooked { begin, ..Hooked::new(Memory::new()) }
}

/// Runs all tasks until each of them waits for something.
pub(crate) async fn settle() {
    sleep(MS).await;
}

/// Polls a future once.
pub(crate) async fn start<F: Future + Unpin>(future: &mut F) {
    let pending = poll_fn(|cx| Poll::Ready(Pin::new(&mut *future).poll(cx).is_pending())).await;
    assert!(pending, "the future is not ready at its first poll");
}
