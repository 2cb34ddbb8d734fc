//! Names what keeps responses out of the cache: an unknown extension, a body above the limit, or repeated failures.

use http::response::Parts;

use super::inspection::{EXTENSION_GUIDE, InspectedLayer, Inspections};
use crate::{
    middleware::{extensions::ARE_NAMES_READABLE, request::route_name::KeptRoute, response::caching::refusal},
    monitor::log_due,
};

/// Names the extensions of a response, if nothing else keeps it from being shared.
pub(super) fn inspect_extensions(layer: InspectedLayer<'_>, head: &Parts, inspections: &Inspections) {
    let cache = &layer.config.cache;
    let has_failed = head.headers.get("grpc-status").is_some_and(|code| code != "0");
    if head.extensions.is_empty() || has_failed || !inspections.is_due() || refusal(cache, head).0 != "extension" {
        return;
    }
    for name in cache.extensions.unknown(&head.extensions) {
        log_due!(
            WARN ONCE, layer.warnings, "response extension", &name;
            "the layer {layer:?} does not share responses with the extension `{name}`, because their copies would lack it: move \
             the middleware that reads it inside the layer; or, only if no response changes without it, declare it with \
             `ignore_extensions([{name:?}])`; see the guide {EXTENSION_GUIDE}"
        );
    }
}

/// Says why a layer shares nothing, if the names of extensions cannot be read.
pub(super) fn inspect_names(layer: InspectedLayer<'_>) {
    if !*ARE_NAMES_READABLE {
        log_due!(
            ERROR ONCE, layer.warnings, "unreadable extensions";
            "the layer {layer:?} shares no response, because this version of the crate `http` does not show the types in \
             `Extensions`: update tower-singleflight, or run `cargo update http --precise 1.5.0`"
        );
    }
}

/// A download is meant to exceed the limit, so this is no warning.
pub(super) fn name_large_body(layer: InspectedLayer<'_>, route: &str) {
    let limits = &layer.config.limits;
    log_due!(
        INFO ONCE, layer.warnings, "large body", route;
        "a response of the route {route:?} is not cached in the layer {layer:?}, because its body exceeds `Limits::max_body` \
         ({} bytes) or `body_timeout` ({:?}): raise that limit if the route serves pages",
        limits.max_body,
        limits.body_timeout
    );
}

pub(super) fn name_failures(layer: InspectedLayer<'_>, route: &KeptRoute) {
    log_due!(
        WARN EACH_INCIDENT, layer.warnings, "keeps failing";
        "a page of the route {:?} has failed several times in a row in the layer {layer:?}, so replicas no longer share it: look for \
         errors of its handler",
        route.name()
    );
}
