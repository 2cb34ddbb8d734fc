//! Names the writes that cost the cache most hits.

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

/// Only warns of a route with `PurgeTags`, whose author expects a write to reach few pages.
pub(super) fn name_failure(layer: InspectedLayer<'_>, write: &str, returns_tags: bool) {
    let message = format_args!(
        "a {write:?} with an unknown outcome has expired all responses of the layer {layer:?}, which are cached only briefly for a \
         minute: to reach fewer pages, wrap its commit in `Handle::write_tags`, and give its route a rule without targets"
    );
    if returns_tags {
        log_due!(WARN ONCE, layer.warnings, "broad failure with tags", write; "{message}");
    } else {
        log_due!(INFO ONCE, layer.warnings, "broad failure", write; "{message}");
    }
}

pub(super) fn name_long_write(layer: InspectedLayer<'_>, route: &str) {
    log_due!(
        WARN ONCE, layer.warnings, "long write", route;
        "the response to a write to {route:?} has outlasted `max_work`, so the layer {layer:?} caches its pages again, and they can miss \
         a commit until it ends: if the route changes no page, give it a rule without targets; otherwise raise `max_work`"
    );
}
