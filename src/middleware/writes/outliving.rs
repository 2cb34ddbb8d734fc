//! A handler that `IdempotencyLayer` finishes after its caller has left.

use std::sync::Arc;

use http::{Extensions, response};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::target::Target;
use crate::semantics::write_outcome::WriteOutcome;

/// The layers that take a request for a write. They are in its extensions.
#[derive(Clone, Default)]
pub(crate) struct OuterWrites(Vec<Arc<Target>>);

impl OuterWrites {
    pub(super) fn add(extensions: &mut Extensions, target: &Arc<Target>) {
        extensions.get_or_insert_default::<Self>().0.push(Arc::clone(target));
    }

    /// Returns tokens that keep this process registered as a writer until the invalidation.
    pub(crate) fn attach(&self) -> Vec<TaskTrackerToken> {
        self.0.iter().map(|target| target.context.engine.attach_write()).collect()
    }

    /// Invalidates after a response that will not pass these layers, or after an error or a panic.
    pub(crate) async fn invalidate(self, response: Option<response::Parts>) {
        let outcome = |head: &response::Parts| WriteOutcome::of_response(head.status, &head.headers);
        let outcome = response.as_ref().map_or(WriteOutcome::Unknown, outcome);
        // The innermost first, or an outer layer could cache the old response of an inner one again.
        for target in self.0.into_iter().rev().filter(|target| !target.effect.is_read()) {
            target.affected(outcome, response.as_ref()).invalidate(outcome).await;
        }
    }
}
