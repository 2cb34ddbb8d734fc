//! What all checks share: the layer that they inspect, and the choice of the requests that are worth a look.

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    bounded::Throttle,
    middleware::{config::Config, request::position::Position},
    monitor::is_logged,
};

/// The number of requests that are all inspected.
const FIRST: u64 = 256;

/// After those, one in so many is inspected. A prime, so that it meets each request of a recurring pattern.
const STRIDE: u64 = 61;

/// Ends each message that suggests ignoring a part of a request. Equal responses prove nothing, because each client may have passed a check.
pub(super) const NO_PERMISSION_CHECK: &str = "a hit skips the handler, so the handler must check no permission; otherwise, keep its check and \
                                              share the work behind it with a `Group`";

/// How a gRPC layer shares calls with credentials. A clone for the public methods would keep the personal ones, and leak their replies.
pub(super) const PARTITION_CALLS: &str = "authenticate outside the layer, and give this one layer an `Identity` that ignores the \
                                          credential, and whose `partition_by` returns a constant for the public methods and the \
                                          verified user for all others";

/// A layer at one depth. In a message, `{layer:?}` is its name in quotes.
#[derive(Clone, Copy)]
pub(super) struct InspectedLayer<'a> {
    pub(super) config: &'a Config,
    pub(super) position: &'a Position,
    pub(super) warnings: &'a Arc<Throttle>,
}

impl fmt::Debug for InspectedLayer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.config.keys.layer.fmt(f)
    }
}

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

/// The requests beside which a name in the settings has matched none. Right after the start, that is true of every name.
#[derive(Default)]
pub(super) struct Traffic {
    count: AtomicU64,
    first: OnceLock<Instant>,
}

impl Traffic {
    const REQUESTS: u64 = 100;
    const PATIENCE: Duration = Duration::from_secs(60);

    pub(super) fn count(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.first.get_or_init(Instant::now);
    }

    /// Returns whether there were enough requests, or for long enough, to report a name that has had none.
    pub(super) fn is_enough(&self) -> bool {
        self.count.load(Ordering::Relaxed) >= Self::REQUESTS
            || self.first.get().is_some_and(|first| first.elapsed() >= Self::PATIENCE)
    }
}

/// Returns whether a warning can reach anybody, in the log or on the live page.
#[inline]
pub(super) fn has_reader() -> bool {
    cfg!(feature = "admin") || is_logged()
}
