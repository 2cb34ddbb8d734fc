//! What the engine's callers can ask about the writes that concern a result.

use tokio::time::Instant;

use super::{answer::StoredValue, operations::Engine, window::Window};
use crate::backend::{FreshTime, Lifetimes, Tag, Tags, Use, Validity};

impl<T> Engine<T> {
    /// Returns the verdict on using a stored value.
    pub(crate) fn judge(&self, stored: &StoredValue<T>, usage: Use<'_>) -> Validity {
        self.ledger.judge(stored.subject(None), usage)
    }

    /// Returns the verdict on storing the result of an execution that `began` then.
    pub(crate) fn judge_storing(
        &self,
        window: &Window,
        tags: &Tags,
        lifetimes: &Lifetimes,
        began: Instant,
    ) -> Validity {
        window.judge(&self.ledger, tags, lifetimes, began)
    }

    /// Returns the verdict on giving the result of an execution to a caller that arrives now.
    pub(crate) fn judge_joining(&self, window: &Window, tags: &Tags) -> Validity {
        self.ledger.judge(window.subject(tags), Use::Join(self.ledger.stamp(), None))
    }

    /// Returns the fresh time that the result of an execution would have if it were stored now.
    pub(crate) fn fresh_time(&self, window: &Window, tags: &[Tag], lifetimes: Lifetimes, began: Instant) -> FreshTime {
        window.fresh_time(&self.ledger, tags, lifetimes, began)
    }

    /// Waits until a condition on a verdict holds. It is checked after each purge.
    pub(crate) async fn until_verdict(&self, holds: impl Fn() -> bool) {
        self.ledger.until(holds).await;
    }
}
