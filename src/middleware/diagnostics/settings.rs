//! Warns of setups in which tenants may receive each other's responses. Each can also be correct, so the layer's behaviour stays.

use std::{any::type_name, ptr};

use http::request::Parts;

use crate::{
    middleware::{
        config::Config,
        request::{identity::Partitioning, nesting::is_inside_partition, position::Position, route_name::route_name},
    },
    monitor::log_once,
};

const KEEP_PARTITION: &str = "users or tenants may receive each other's responses: repeat `partition_by` in its `Identity`, or start from \
                              `Identity::unpartitioned()` if its responses are meant for all of them and its handlers check no permission";

/// Warns if the `Identity` of a layer has replaced one with a partition.
pub(crate) fn inspect_clone(config: &Config) {
    if let Partitioning::Dropped(place) = config.identity.partitioning() {
        let layer = &config.keys.layer;
        log_once!(
            WARN, config.family.warnings(), "dropped partition", place;
            "the clone of the layer {layer:?} at {place} lacks the `partition_by` of its original, so {KEEP_PARTITION}"
        );
    }
}

/// Warns if a layer without a partition has taken a request over from a layer that has one.
///
/// Hits skip this check, because a response can leak only after a miss has produced it.
pub(crate) fn inspect_inner_layer(config: &Config, position: &Position, head: &Parts) {
    if position.partitioning == Partitioning::Unset && is_inside_partition(head, position) {
        let layer = &config.keys.layer;
        let (route, _) = route_name(head, config.semantics);
        log_once!(
            WARN, config.family.warnings(), "inner partition", ptr::from_ref(position);
            "the inner layer {layer:?} decides about routes such as {route:?}, but lacks the `partition_by` of its outer layer, so \
             {KEEP_PARTITION}"
        );
    }
}

/// Returns whether `B` is the body of an axum whose extensions this crate cannot read. An optimized build reduces this to a constant.
#[inline]
pub(crate) fn is_from_unknown_axum<B: 'static>() -> bool {
    #[cfg(feature = "axum")]
    if std::any::TypeId::of::<B>() == std::any::TypeId::of::<axum::body::Body>() {
        return false;
    }
    type_name::<B>().starts_with("axum_core::")
}

#[cold]
pub(crate) fn name_unknown_axum(config: &Config) {
    let layer = &config.keys.layer;
    let (source, remedy) = if cfg!(feature = "axum") {
        ("another major version of axum", "use axum 0.8")
    } else {
        ("axum without the feature `axum`", "enable that feature and use axum 0.8")
    };
    log_once!(
        WARN, config.family.warnings(), "unknown axum", ();
        "the layer {layer:?} receives requests from {source}, so it sees neither their route nor the prefix that `nest` strips, and \
         inside `nest`, \"/acme/orders\" would share its response with \"/globex/orders\": {remedy}, or keep the layer outside of \
         every `nest`"
    );
}
