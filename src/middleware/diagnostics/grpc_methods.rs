//! Warns of a listed gRPC method that no call has, because its name is probably misspelt.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{inspections::Inspections, layer::InspectedLayer};
use crate::{
    middleware::request::{
        grpc_key::MethodPattern,
        spelling::{Likeness, likeness},
    },
    monitor::log_once,
};

/// A method is reported after this many calls of unlisted ones, or after [`PATIENCE`], unless a call shows the mistake earlier.
const CALLS: u32 = 100;

const PATIENCE: Duration = Duration::from_secs(60);

/// The maximum length of a path in the log.
const MAX_PATH: usize = 200;

/// The calls of methods that a layer does not list.
#[derive(Default)]
pub(super) struct UnlistedCalls {
    inspections: Inspections,
    count: AtomicU32,
    first: OnceLock<Instant>,
}

impl UnlistedCalls {
    /// Counts a call of `path`, and warns of the `methods` that have had none.
    pub(super) fn inspect(&self, layer: InspectedLayer<'_>, methods: &[MethodPattern], path: &str) {
        if methods.iter().all(MethodPattern::has_matched) || !self.inspections.is_due() || path.len() > MAX_PATH {
            return;
        }
        let count = self.count.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        let is_overdue = count >= CALLS || self.first.get_or_init(Instant::now).elapsed() >= PATIENCE;

        for method in methods.iter().filter(|method| !method.has_matched()) {
            if is_overdue || likeness(method, path).name == Likeness::Same {
                log_once!(
                    WARN, layer.warnings, "method", method.to_string();
                    "the method \"{method}\" of the layer {layer:?} has matched no call so far, while calls such as {path:?} pass \
                     through: write it in `methods` as \"/package.Service/Method\", spelt as in the .proto file"
                );
            }
        }
    }
}
