//! Warns of settings that drop a partition, have no effect, or undo `max_executions`. Each can also be correct, so the layer's behaviour stays.

use std::ptr;

use http::request::Parts;

use super::inspection::{InspectedLayer, identity_guide};
use crate::{
    middleware::request::{
        build::EXECUTABLE,
        identity::Partitioning,
        nesting::{is_inside_partition, widens_inherited_method},
        route_name::route_name,
    },
    monitor::log_due,
};

/// Returns the consequence of a lost partition, and the remedy.
fn keep_partition(layer: InspectedLayer<'_>) -> &'static str {
    if layer.config.is_grpc() {
        "users or tenants may receive each other's replies, also of the methods that a clone keeps from its original: repeat \
         `partition_by` in its `Identity`, and let it return a constant for public methods whose handlers check no permission"
    } else {
        "users or tenants may receive each other's responses: repeat `partition_by` in its `Identity`, or start from \
         `Identity::unpartitioned()` if its responses are meant for all of them and its handlers check no permission"
    }
}

/// Inspects the final settings of a layer.
pub(super) fn inspect(layer: InspectedLayer<'_>) {
    inspect_clone(layer);
    inspect_switches(layer);
    inspect_build(layer);

    let options = &layer.config.limits.options;
    if let Some(limiter) = &layer.config.limiter
        && options.wait_timeout.is_some()
        && !options.refuses_late
    {
        limiter.warn_of_bypass();
    }
}

/// Warns if a layer's keys have the random id of an unreadable executable.
fn inspect_build(layer: InspectedLayer<'_>) {
    let config = layer.config;
    if config.keys.audience.is_some()
        && config.build_id.is_empty()
        && !config.is_in_process
        && let Some(error) = &EXECUTABLE.error
    {
        log_due!(
            WARN ONCE, layer.warnings, "unreadable executable";
            "the layer {layer:?} has a random build id, and shares no response with other replicas, because the executable cannot be \
             read ({error}): set `build_id` to the commit or the image of this build"
        );
    }
}

/// Warns of the switches that are on, but need another setting.
fn inspect_switches(layer: InspectedLayer<'_>) {
    let config = layer.config;
    let warn = |switch: &str, needed: &str| {
        log_due!(
            WARN ONCE, layer.warnings, "no effect", switch;
            "`{switch}` has no effect in the layer {layer:?}: set {needed}, or turn `{switch}` off"
        );
    };

    if config.limit_bypassed && config.limiter.is_none() {
        warn("limit_bypassed", "`max_executions` to a number such as 20");
    }
    let Some(http) = &config.cache.http else { return };
    if http.stores_no_cache && !config.cache.stores_no_cache() {
        warn("store_no_cache", "`revalidation_window` above zero");
    }
    if http.caches_post && config.identity.is_public {
        warn("cache_post", "`public(false)`");
    } else if http.caches_post && !config.invalidation.is_enabled {
        warn("cache_post", "`Invalidation::new()` instead of `Invalidation::none()`");
    }
}

/// Warns if the `Identity` of a layer has replaced one with a partition.
fn inspect_clone(layer: InspectedLayer<'_>) {
    if let Partitioning::Dropped(place) = layer.config.identity.partitioning() {
        log_due!(
            WARN ONCE, layer.warnings, "dropped partition", place;
            "the clone of the layer {layer:?} at {place} lacks the `partition_by` of its original, so {}", keep_partition(layer)
        );
    }
}

/// Warns if a layer without a partition has taken a request over from a layer that has one, or a gRPC clone a personal method.
///
/// Hits skip this check, because a response can leak only after a miss has produced it.
pub(super) fn inspect_inner_layer(layer: InspectedLayer<'_>, head: &Parts) {
    if layer.position.partitioning == Partitioning::Unset && is_inside_partition(head, layer.position) {
        let (route, _) = route_name(head, layer.config.semantics);
        log_due!(
            WARN ONCE, layer.warnings, "inner partition", ptr::from_ref(layer.position);
            "the inner layer {layer:?} decides about routes such as {route:?}, but lacks the `partition_by` of its outer layer, so {}",
            keep_partition(layer)
        );
    } else if layer.config.is_grpc() && widens_inherited_method(head, layer.position) {
        let (method, _) = route_name(head, layer.config.semantics);
        log_due!(
            WARN ONCE, layer.warnings, "inherited method", &method;
            "a clone of the layer {layer:?} shares {method:?} among users whom its original keeps apart, because it has kept that method \
             from the original, so they may receive each other's replies: remove the clone, or list the method on it too if it \
             is public; see the guide {}",
            identity_guide(layer.config)
        );
    }
}
