//! The indexes in other slots to which this process has added [lasting keys](super::lasting). The sweepers of all replicas must learn of them.

use std::{collections::HashSet, mem, sync::Mutex, time::Duration};

use tokio::{sync::Notify, time::Instant};

use crate::sync::lock;

/// One announcement covers the scripts that are sent for its index within this time.
const COVERED: Duration = Duration::from_secs(5);

/// The time from an announcement to the look at its index, by which all those scripts have run.
pub(super) const LOOK_AFTER: Duration = COVERED.saturating_mul(2);

#[derive(Debug, Default)]
pub(super) struct UsedIndexes {
    names: Mutex<UsedNames>,
    added: Notify,
}

#[derive(Debug, Default)]
struct UsedNames {
    /// The indexes that were used since a time.
    recent: Option<(Instant, HashSet<String>)>,
    unannounced: Vec<String>,
}

impl UsedIndexes {
    /// Call this before the script is sent. Nothing waits for the announcement, because it goes to another node, which may be down.
    pub(super) fn insert(&self, index: &str) {
        let mut names = lock(&self.names);
        names.recent.take_if(|(since, _)| since.elapsed() >= COVERED);
        if names.recent.get_or_insert_with(|| (Instant::now(), HashSet::new())).1.insert(index.to_owned()) {
            names.unannounced.push(index.to_owned());
            self.added.notify_one();
        }
    }

    /// Waits until there may be indexes to announce.
    pub(super) async fn changed(&self) {
        self.added.notified().await;
    }

    pub(super) fn take_unannounced(&self) -> Vec<String> {
        mem::take(&mut lock(&self.names).unannounced)
    }
}
