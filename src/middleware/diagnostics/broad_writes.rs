//! Names the writes that empty the cache most often.

use std::sync::Mutex;

use super::inspection::InspectedLayer;
use crate::{bounded::Table, monitor::log_due, sync::lock};

/// A route is named at each multiple of this many writes, so the most frequent one comes first, and a rare one never.
const FREQUENT: u64 = 20;

/// The number of writes of each route that have invalidated everything.
#[derive(Default)]
pub(super) struct BroadWrites(Mutex<Table<String, u64, 256>>);

impl BroadWrites {
    /// Counts a write, and names the setting that keeps the hits, unless the application has asked for `everything()` itself.
    pub(super) fn count(&self, layer: InspectedLayer<'_>, write: String) {
        if layer.config.invalidation.everything.is_some() {
            return;
        }
        let mut counts = lock(&self.0);
        let count = counts.get(&write).map_or(1, |count| count + 1);
        counts.replace(write.clone(), count);
        drop(counts);

        if count.is_multiple_of(FREQUENT) {
            let remedy = match layer.config.is_grpc() {
                true => "name the methods that write in `writes`",
                false => {
                    "name the routes that it changes with `Invalidation::route`, which takes an empty list if it changes no page"
                }
            };
            log_due!(
                INFO ONCE, layer.warnings, "broad write", &write;
                "each {write:?} invalidates all responses of the layer {layer:?}, {count} times so far, because no rule names it: to keep \
                 more hits, {remedy}"
            );
        }
    }
}
