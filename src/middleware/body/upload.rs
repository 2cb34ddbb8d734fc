//! Whether the handler of a gRPC call has received all of its messages.
//!
//! tonic reports a cancelled request stream as a clean end, and relies on the handler being dropped. So if a client leaves after three of
//! ten rows, a handler that the layer keeps running would commit those three as the whole import.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use http::Extensions;

/// Counts the bodies of a call that are still open or have broken off. It travels in the request, because the outermost layer decides
/// whether the call continues, and may be unable to watch the body itself.
#[derive(Clone, Default)]
pub(crate) struct Uploads(Arc<AtomicUsize>);

impl Uploads {
    pub(crate) fn attach(extensions: &mut Extensions) -> Self {
        extensions.get_or_insert_default::<Self>().clone()
    }

    pub(crate) fn are_complete(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }

    pub(super) fn open(&self) -> OpenUpload {
        self.0.fetch_add(1, Ordering::Relaxed);
        OpenUpload(Some(self.clone()))
    }
}

/// Dropping it completes the upload: the body has ended, or its handler needs no more of it.
pub(super) struct OpenUpload(Option<Uploads>);

impl OpenUpload {
    pub(super) fn break_off(mut self) {
        self.0 = None;
    }
}

impl Drop for OpenUpload {
    fn drop(&mut self) {
        if let Some(Uploads(open)) = &self.0 {
            open.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
