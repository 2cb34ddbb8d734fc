//! Tags whose case does not matter, as in Cloudflare's `Cache-Tag`.
//!
//! A result has such a tag twice: as it was written, which a process without this setting purges, and in a *caseless* form that no other tag has. So all
//! other tags stay exact.

use std::sync::atomic::{AtomicBool, Ordering};

use super::{Purge, Tag};

/// Whether a layer over this backend handle has such tags. Other applications do not pay a second entry in the list of purges.
#[derive(Debug, Default)]
pub(crate) struct TagCase {
    is_ignored: AtomicBool,
}

impl TagCase {
    pub(crate) fn ignore(&self) {
        self.is_ignored.store(true, Ordering::Relaxed);
    }

    /// Returns the name that all spellings of a tag have in common. Its first byte is not UTF-8, unlike that of any other name.
    pub(crate) fn caseless(name: &[u8]) -> Vec<u8> {
        [&[0xfe], String::from_utf8_lossy(name).to_lowercase().as_bytes()].concat()
    }

    /// Returns the names that a purge of these tags must cover.
    pub(crate) fn names(&self, tags: impl IntoIterator<Item: AsRef<str>>) -> Vec<Vec<u8>> {
        let mut names = Vec::new();
        for tag in tags {
            let name = tag.as_ref().as_bytes();
            names.push(name.to_vec());
            names.extend(self.is_ignored.load(Ordering::Relaxed).then(|| Self::caseless(name)));
        }
        names
    }

    /// Returns the purge of these tags in the whole application.
    pub(crate) fn purge(&self, tags: impl IntoIterator<Item: AsRef<str>>) -> Purge {
        Purge::Tags(self.names(tags).iter().map(Tag::new).collect())
    }
}
