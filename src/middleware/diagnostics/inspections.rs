//! Keeps the checks for a lasting cause cheap.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::monitor::is_logged;

/// The number of requests that are all inspected.
const FIRST: u64 = 256;

/// After those, one in so many is inspected. A prime, so that it meets each request of a recurring pattern.
const STRIDE: u64 = 61;

/// The maximum length of the name of a header or a cookie in the log.
pub(super) const MAX_NAME: usize = 100;

/// Chooses the requests that are inspected for a cause.
#[derive(Default)]
pub(super) struct Inspections(AtomicU64);

impl Inspections {
    /// Counts a request, and returns whether to inspect it.
    pub(super) fn is_due(&self) -> bool {
        if !is_logged() {
            return false;
        }
        let count = self.0.fetch_add(1, Ordering::Relaxed);
        count < FIRST || count.is_multiple_of(STRIDE)
    }
}

/// Returns whether a warning can reach anybody, in the log or on the live page.
#[inline]
pub(super) fn has_reader() -> bool {
    cfg!(feature = "admin") || is_logged()
}
