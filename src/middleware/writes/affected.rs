//! The keys and tags of a write, and their invalidation for each outcome.

use std::sync::Arc;

use tokio::runtime::Handle as Runtime;

use crate::{
    backend::{Purge, Tag, Write, WriteKind},
    engine::{Doubted, PurgeStatus},
    middleware::{config::family::WrittenKeys, context::Context},
    monitor::invalidation,
    semantics::write_outcome::WriteOutcome,
};

/// What a write may have changed.
///
/// It holds nothing of the request, so it can outlast the response: outer middleware may need the only reference to its transaction.
pub(super) struct Affected {
    pub(super) context: Arc<Context>,
    /// What a success does.
    pub(super) kind: WriteKind,
    pub(super) keys: WrittenKeys,
    /// Distinct, and including the `named` ones.
    pub(super) tags: Vec<Tag>,
    /// The tags for the handler's `PurgeTags`.
    pub(super) named: Vec<Tag>,
    /// The response names further tags that cannot be read. Responses have no tag in common that a narrower purge than of all could name.
    pub(super) has_unreadable_tags: bool,
}

impl Affected {
    /// Invalidates as the outcome requires, and waits for the near caches. The invalidation continues after the first poll.
    pub(super) async fn settle(&self, outcome: WriteOutcome) {
        let has_changes = self.invalidate(outcome).await;
        self.wait_for_near_caches(has_changes).await;
    }

    /// Returns whether there was something to invalidate. It waits for the store within its budget.
    pub(super) async fn invalidate(&self, outcome: WriteOutcome) -> bool {
        match outcome {
            WriteOutcome::Succeeded => self.remove().await,
            WriteOutcome::Refused if !self.named.is_empty() => {
                self.purge(Purge::Tags(self.named.clone())).await;
                true
            }
            WriteOutcome::Refused | WriteOutcome::DryRun => false,
            WriteOutcome::Unknown => self.doubt(&Runtime::current()).await.is_some(),
        }
    }

    /// Waits until no near cache can serve what was invalidated. Call it last, before the client learns of the outcome.
    pub(super) async fn wait_for_near_caches(&self, has_changes: bool) {
        if has_changes {
            self.context.engine.process_state().wait_for_near_caches().await;
        }
    }

    /// Starts the invalidations for a write that was dropped, or has panicked.
    pub(super) fn abandon(&self) {
        if let Ok(runtime) = Runtime::try_current() {
            drop(self.doubt(&runtime));
        }
    }

    async fn remove(&self) -> bool {
        let start = |(key, settle)| {
            let write = Write { kind: self.kind, settle };
            let engine = Arc::clone(&self.context.engine);
            self.context.engine.tasks().spawn(async move { engine.write_within_budget(&key, write).await })
        };
        let tasks: Vec<_> = self.keys.iter().cloned().map(start).collect();

        let has_changes = self.has_unreadable_tags || !self.tags.is_empty() || !tasks.is_empty();
        if self.has_unreadable_tags {
            self.purge(Purge::All).await;
        } else if !self.tags.is_empty() {
            self.purge(Purge::Tags(self.tags.clone())).await;
        }
        for task in tasks {
            // If the backend panics for one key, the others are still invalidated.
            let _ = task.await;
        }
        has_changes
    }

    async fn purge(&self, purge: Purge) {
        let kind = if purge == Purge::All { WriteKind::Removed } else { self.kind };
        let status = self.context.engine.purge_within_budget(purge, kind).await;
        if status == PurgeStatus::Unsupported {
            self.context.diagnostics().on_unpurged();
        }
    }

    fn doubt(&self, runtime: &Runtime) -> impl Future<Output = Option<bool>> + use<> {
        let Context { config, engine, .. } = &*self.context;
        let is_soft = config.invalidation.expires;
        invalidation("unknown_outcome");

        let mut doubted: Vec<_> = self.tags.iter().copied().map(Doubted::Tag).collect();
        if config.tag_of_everything().is_some_and(|tag| self.tags.contains(&tag)) && engine.has_windows() && !is_soft {
            // Clients can invent URIs, and the tag covers them all. Only a replica that does not tag its responses needs the keys.
            let _entered = runtime.enter();
            for (key, settle) in &self.keys {
                drop(engine.write(key, Write { kind: WriteKind::Unknown, settle: *settle }));
            }
        } else {
            doubted.extend(self.keys.iter().map(|(key, settle)| Doubted::Key(key.clone(), *settle)));
        }
        engine.expect_late_commit(doubted, is_soft, runtime)
    }
}

/// A write whose response has arrived, but that may still commit. If it is dropped, its outcome is unknown.
pub(super) struct Unsettled(Option<Arc<Affected>>);

impl Unsettled {
    pub(super) fn new(affected: &Arc<Affected>) -> Self {
        Self(Some(Arc::clone(affected)))
    }

    /// Ends the watch, because the caller takes care of the write.
    pub(super) fn take(mut self) -> Arc<Affected> {
        self.0.take().expect("only this method and the drop take it")
    }
}

impl Drop for Unsettled {
    fn drop(&mut self) {
        self.0.take().inspect(|affected| affected.abandon());
    }
}
