//! The keys or tags of a write through a group, and their invalidation in batches.

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;

use super::{
    operations::Engine,
    retries::{is_retried, purge, retry_key, retry_purge},
};
use crate::{
    backend::{Purge, Tag, Write, WriteKind, WriteNumber, patient_timeout, write_log::SPARE_PENDING},
    key::Key,
    monitor::cannot_purge_tags,
};

/// The greatest number of keys or tags in one command, which then occupies Redis for about 10 ms.
pub(super) const BATCH: usize = 512;

/// What a write changes.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Changed {
    /// With the `settle` of their group.
    Keys(Arc<[Key]>, Duration),
    Tags(Arc<[Tag]>),
}

impl Changed {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Keys(keys, _) => keys.len(),
            Self::Tags(tags) => tags.len(),
        }
    }

    /// Returns the keys or tags at these positions.
    pub(super) fn at(&self, positions: impl Iterator<Item = usize>) -> Self {
        match self {
            Self::Keys(keys, settle) => Self::Keys(positions.map(|at| keys[at].clone()).collect(), *settle),
            Self::Tags(tags) => Self::Tags(positions.map(|at| tags[at]).collect()),
        }
    }

    pub(super) fn chunks(&self, size: usize) -> impl Iterator<Item = Self> {
        (0..self.len()).step_by(size).map(move |start| self.at(start..self.len().min(start + size)))
    }

    pub(super) fn keys(&self) -> &[Key] {
        if let Self::Keys(keys, _) = self { keys } else { &[] }
    }
}

impl<T: Clone + Send + Sync + 'static> Engine<T> {
    /// Like [`write`](Self::write), for any number of keys or tags. Their batches are sent one after the other.
    ///
    /// The future need not be polled. It waits for each batch within its own budget, and for none without `has_budget`. It returns `None` if
    /// the store is late, and otherwise whether that has acknowledged all batches.
    pub(crate) fn write_all(
        &self,
        changed: &Changed,
        kind: WriteKind,
        has_budget: bool,
    ) -> impl Future<Output = Option<bool>> + Send + use<T> {
        let number = self.ledger.log.next();
        if kind.removes() {
            changed.keys().iter().for_each(|key| self.end_outage_copies(key));
        }
        let (replied, mut replies) = mpsc::unbounded_channel();
        self.unfinished.spawn(self.clone().send_batches(changed.clone(), kind, number, replied));

        let engine = self.clone();
        let changed = changed.clone();
        async move {
            for answered in (0..changed.len()).step_by(BATCH) {
                let reply = match changed.keys().get(answered) {
                    _ if !has_budget => None,
                    Some(key) => engine.within_budget(key, replies.recv()).await,
                    None => patient_timeout(engine.budget(), replies.recv()).await,
                };
                let rest = answered..changed.len();
                match reply {
                    Some(Some(true)) => {}
                    Some(Some(false)) => return Some(false),
                    Some(None) => {
                        // The backend has panicked.
                        changed.at(rest).keys().iter().for_each(|key| engine.invalidate_flights(key));
                        return Some(false);
                    }
                    // As pending writes, so many could become a purge of everything. One late reply is no reason for that.
                    None if rest.len() > SPARE_PENDING => replies.recv().await.filter(|ok| *ok).map(drop)?,
                    None => {
                        if kind.removes() {
                            // The write returns now, so this process must not read the old values while the commands are on their way.
                            engine.retry_later(&changed.at(rest), None, number);
                        }
                        return None;
                    }
                }
            }
            Some(true)
        }
    }

    /// Reports for each batch whether the store has acknowledged it. After a failure, the rest is left to the retries.
    async fn send_batches(
        self,
        changed: Changed,
        kind: WriteKind,
        number: WriteNumber,
        replied: mpsc::UnboundedSender<bool>,
    ) {
        let mut sent = 0;
        for batch in changed.chunks(BATCH) {
            sent += batch.len();
            let _unsent = self.ledger.log.on_their_way(changed.len() - sent);
            let result = match batch {
                Changed::Keys(keys, settle) => self.send_write(&keys, Write { kind, settle }).await,
                Changed::Tags(tags) => purge(&self.backend, Purge::Tags(tags.to_vec()), kind).await,
            };

            if let Err(error) = &result {
                if matches!(changed, Changed::Tags(_)) && !is_retried(&self.backend, error) {
                    cannot_purge_tags();
                } else if sent < changed.len() {
                    self.retry_later(&changed.at(sent..changed.len()), Some(kind), number);
                }
            }
            let _ = replied.send(result.is_ok());
            if result.is_err() {
                return;
            }
        }
    }

    /// Makes a write pending. Without a `kind`, it is a removal that opens no window, because the write itself is still on its way.
    fn retry_later(&self, changed: &Changed, kind: Option<WriteKind>, number: WriteNumber) {
        match changed {
            Changed::Keys(keys, settle) => {
                let write = kind.map_or(Write::REMOVAL, |kind| Write { kind, settle: *settle });
                for key in keys.iter() {
                    retry_key(&self.backend, key, write, number);
                    if write.kind != WriteKind::Unknown {
                        self.invalidate_flights(key);
                    }
                }
            }
            Changed::Tags(tags) => {
                retry_purge(&self.backend, &Purge::Tags(tags.to_vec()), kind.unwrap_or(WriteKind::Removed), number);
            }
        }
    }

    /// Sends a write that another one will follow, so it is never retried. Returns whether the store has acknowledged it.
    ///
    /// It ends after a batch that has failed, or when it is no longer `needed`.
    pub(super) async fn try_write(&self, changed: &Changed, kind: WriteKind, is_needed: impl Fn() -> bool) -> bool {
        for batch in changed.chunks(BATCH) {
            let result = match batch {
                _ if !is_needed() => return false,
                Changed::Keys(keys, settle) => self.backend.write_all(&keys, Write { kind, settle }).await,
                Changed::Tags(tags) => self.backend.purge_as(&Purge::Tags(tags.to_vec()), kind).await,
            };
            if result.is_err() {
                return false;
            }
        }
        true
    }
}
