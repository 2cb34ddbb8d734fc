//! What all checks share: the layer that they inspect, and the choice of the requests that are worth a look.

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use http::request::Parts;
use tokio::time::Instant;

use crate::{
    bounded::Throttle,
    middleware::{
        config::Config,
        request::{position::Position, route_name::route_name},
    },
    monitor::is_logged,
};

/// The number of requests that are all inspected.
const FIRST: u64 = 256;

/// After those, one in so many is inspected. A prime, so that it meets each request of a recurring pattern.
const STRIDE: u64 = 61;

/// The maximum length of a name in the log.
pub(super) const MAX_NAME: usize = 100;

/// Clients can invent methods of any length.
const MAX_METHOD: usize = 24;

pub(super) const EXTENSION_GUIDE: &str = "docs/keys.md#extensions";
pub(super) const HEADER_GUIDE: &str = "docs/keys.md#headers-that-skip-the-cache";
pub(super) const PUBLIC_GUIDE: &str = "docs/keys.md#public-pages";
pub(super) const KEY_GUIDE: &str = "docs/keys.md#customizing-the-key";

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
pub(super) struct Inspections<const ONE_IN: u64 = STRIDE>(AtomicU64);

impl<const ONE_IN: u64> Inspections<ONE_IN> {
    /// Counts a request, and returns whether to inspect it.
    pub(super) fn is_due(&self) -> bool {
        self.weight().is_some()
    }

    /// Counts a request. If it is to be inspected, returns the number of requests that it stands for.
    #[inline]
    pub(super) fn weight(&self) -> Option<u64> {
        if !is_logged() {
            return None;
        }
        let count = self.0.fetch_add(1, Ordering::Relaxed);
        if count < FIRST { Some(1) } else { count.is_multiple_of(ONE_IN).then_some(ONE_IN) }
    }
}

/// The requests beside which a name in the settings has matched none. Right after the start, that is true of every name.
#[derive(Default)]
pub(super) struct Traffic {
    count: AtomicU64,
    first: OnceLock<Instant>,
}

impl Traffic {
    const PATIENCE: Duration = Duration::from_secs(60);

    pub(super) fn count(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.first.get_or_init(Instant::now);
    }

    pub(super) fn has_begun(&self) -> bool {
        self.first.get().is_some()
    }

    /// Returns whether there were this many requests, or some for long enough, to report a name that has had none.
    pub(super) fn is_enough(&self, requests: u64) -> bool {
        self.count.load(Ordering::Relaxed) >= requests
            || self.first.get().is_some_and(|first| first.elapsed() >= Self::PATIENCE)
    }
}

/// Returns the guide to requests with credentials. The log offers no setting for them, because it cannot see a permission check.
pub(super) fn identity_guide(config: &Config) -> &'static str {
    if config.is_grpc() { "docs/grpc-and-clients.md#grpc-servers" } else { "docs/keys.md#signed-in-users" }
}

/// Returns the method and the route of a write, or only the path of a gRPC call.
pub(super) fn write_name(config: &Config, write: &Parts) -> String {
    let (route, _) = route_name(write, config.semantics);
    if config.is_grpc() { route.into() } else { format!("{:.MAX_METHOD$} {route}", write.method.as_str()) }
}
