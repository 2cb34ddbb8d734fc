//! Whether the copy of the list of purges has followed one server all along.
//!
//! Two primaries number their purges independently. A process that has seen purge 9 on the old primary would never ask the new one for
//! purge 7, so after a change it downloads all recent purges. The same server can only have added later ones.

use std::{mem, sync::Mutex};

use crate::sync::lock;

/// The id of a server changes with each restart and each promotion. It is empty if scripts cannot ask for it.
#[derive(Debug, Default)]
pub(crate) struct PurgeSource(Mutex<Source>);

#[derive(Debug, Default)]
enum Source {
    #[default]
    NoneYet,
    Only(String),
    Unknown,
}

impl PurgeSource {
    /// Notes a server from which purges may arrive from now on.
    pub(crate) fn meet(&self, id: &str) {
        let mut source = lock(&self.0);
        match &*source {
            Source::NoneYet => *source = Source::Only(id.into()),
            Source::Only(known) if known == id => {}
            Source::Only(_) | Source::Unknown => *source = Source::Unknown,
        }
    }

    pub(crate) fn forget(&self) {
        *lock(&self.0) = Source::Unknown;
    }

    /// Makes this server the only source, and returns whether it was that before. If not, the caller must download its recent purges,
    /// or [`forget`](Self::forget) it again.
    pub(crate) fn adopt(&self, id: &str) -> bool {
        let before = mem::replace(&mut *lock(&self.0), Source::Only(id.into()));
        matches!(before, Source::Only(known) if known == id && !id.is_empty())
    }
}
