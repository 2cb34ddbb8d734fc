//! Purges by tag, and their effect on running flights.

use std::{mem, sync::Arc};

use tokio::sync::oneshot;

use super::{execution::Ended, retries::is_retried, state::EngineState};
use crate::{
    backend::{AnyBackend, BackendError, ErrorKind, KnownPurges, Purge, PurgeNumber, Tag, Tags, WriteKind},
    group::answer::EarlierPurges,
    monitor::count_purge,
};

/// Returns the tags of a value.
pub(crate) type TagsOf<T> = dyn Fn(&T) -> Vec<Tag> + Send + Sync;

/// The tags of a flight's results, and the purges that this process knows.
pub(super) struct Purges<T> {
    pub(super) known: Arc<KnownPurges>,
    pub(super) tags: Arc<TagsOf<T>>,
}

impl<T> Clone for Purges<T> {
    fn clone(&self) -> Self {
        Self { known: Arc::clone(&self.known), tags: Arc::clone(&self.tags) }
    }
}

impl<T> Purges<T> {
    pub(super) fn last(&self) -> PurgeNumber {
        self.known.last()
    }

    pub(super) fn is_purged(&self, tags: &Tags) -> bool {
        self.known.is_purged(tags)
    }

    /// Returns whether a caller must not receive a value, because it may have been purged before the caller arrived.
    pub(super) fn is_outdated(&self, value: &Tags, caller: EarlierPurges) -> bool {
        let (EarlierPurges::AtLeast(last) | EarlierPurges::AtMost(last)) = caller;
        last > value.last_purge && self.is_purged(value)
    }

    /// Adds the tags of the value to a result. Returns whether it was purged while the work ran.
    pub(super) fn tag(&self, ended: &mut Ended<T>) -> bool {
        if let Some((value, _)) = &ended.value {
            let known = mem::replace(&mut ended.tags.tags, (self.tags)(value));
            ended.tags.tags.extend(known);
        }
        self.is_purged(&ended.tags)
    }
}

/// Purges values by tag, or all, or applies another kind of write to tags, in all layers and groups over `backend`.
///
/// After an error, this is [retried](is_retried) until the store has received it. It also continues if the future is dropped.
pub(crate) async fn purge(backend: &AnyBackend, purge: Purge, kind: WriteKind) -> Result<(), BackendError> {
    count_purge(match purge {
        Purge::Tags(_) => "tag",
        Purge::All => "all",
    });
    let (sender, received) = oneshot::channel();
    let unfinished = &backend.process_state().unfinished;
    let backend = backend.clone();
    unfinished.spawn(async move {
        let known = &backend.process_state().purges;
        let previous = known.last();
        let result = backend.purge_as(&purge, kind).await;
        if result.is_err() && kind.removes() {
            known.purge_here(&purge, previous);
        }
        if result.as_ref().is_err_and(|error| is_retried(&backend, error)) {
            EngineState::of(&backend).retries.add_purge(&backend, &purge, kind);
        }
        let _ = sender.send(result);
    });
    received.await.unwrap_or_else(|_| Err(BackendError::new(ErrorKind::Unknown, "the backend has panicked")))
}
