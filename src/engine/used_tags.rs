//! The tags of the values that a handler has taken from groups, so that a layer can compare them with the tags of its response.

use std::{
    cell::RefCell,
    pin::{Pin, pin},
};

use crate::backend::Tag;

/// The number of tags that are noted for one handler. No response can have more.
const MAX_TAGS: usize = 1000;

tokio::task_local! {
    static USED: RefCell<UsedTags>;
}

/// The tags, by the name of their group.
#[derive(Default)]
pub(crate) struct UsedTags(Vec<(Vec<u8>, Vec<Tag>)>);

impl UsedTags {
    /// Runs a handler, and returns the tags of the values that it has used in its own task.
    pub(crate) async fn of<F: Future>(handler: Pin<&mut F>) -> (F::Output, Self) {
        let mut handler = pin!(USED.scope(RefCell::default(), handler));
        let output = handler.as_mut().await;
        (output, handler.take_value().unwrap_or_default().into_inner())
    }

    /// Notes the tags of a value, if a layer waits for the caller's response.
    pub(crate) fn note(group: &[u8], tags: impl FnOnce() -> Vec<Tag>) {
        let _ = USED.try_with(|used| {
            // Before the borrow, because this is code of the application.
            let tags = tags();
            if tags.is_empty() {
                return;
            }

            let Self(groups) = &mut *used.borrow_mut();
            match groups.iter_mut().find(|(name, _)| name == group) {
                Some((_, known)) => known.extend(tags.into_iter().take(MAX_TAGS.saturating_sub(known.len()))),
                None => groups.push((group.to_vec(), tags)),
            }
        });
    }

    /// Returns the names of the groups with a tag that is not among `tags`.
    pub(crate) fn groups_beyond(&self, tags: &[Tag]) -> impl Iterator<Item = &[u8]> {
        self.0.iter().filter(|(_, used)| used.iter().any(|tag| !tags.contains(tag))).map(|(group, _)| &**group)
    }
}
