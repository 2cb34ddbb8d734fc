//! Names the tags that cannot work as their author meant, each with the remedy. Hits skip these checks.

use http::{Extensions, request::Parts};

use crate::{
    backend::Tag,
    group::UsedTags,
    middleware::{
        config::{Config, tag_extensions::PurgeTags},
        request::{classify::is_unsafe, route_name::KeptRoute},
        response::semantics::ResponseSemantics,
    },
    monitor::log_once,
    semantics::grpc::message::is_grpc,
};

/// Returns the route of a request that bypasses, unless another layer may apply its `PurgeTags`.
pub(crate) fn route_of_bypass(config: &Config, head: &Parts) -> Option<KeptRoute> {
    let is_ours = match config.semantics {
        // With invalidation, a write would not bypass.
        ResponseSemantics::Http => config.invalidation.is_enabled || !is_unsafe(&head.method),
        ResponseSemantics::Grpc(_) => is_grpc(&head.headers),
    };
    is_ours.then(|| KeptRoute::of(head, config.semantics))
}

/// Warns if a response has tags to purge, although the layer applies them only after an HTTP write.
pub(crate) fn inspect_ignored_purge(config: &Config, route: &KeptRoute, response: &Extensions) {
    if response.get::<PurgeTags>().is_none_or(|tags| tags.iter().next().is_none()) {
        return;
    }

    let layer = &config.keys.layer;
    let route = route.name();
    let (cause, otherwise) = match config.semantics {
        ResponseSemantics::Http => {
            ("is a read", " and answer with `Cache-Control: no-store`, or make the change in a write such as a `PUT`")
        }
        ResponseSemantics::Grpc(_) => ("is a gRPC call", ""),
    };
    log_once!(
        WARN, config.family.warnings(), "ignored purge", &route;
        "the layer {layer:?} ignores the `PurgeTags` of {route:?}, because that request {cause}, so the tagged responses stay \
         outdated: call `Handle::purge_tags` in the handler{otherwise}"
    );
}

/// Warns if a cached response with these `tags` lacks a tag of a value that its handler has taken from a group.
pub(crate) fn inspect_used_tags(config: &Config, route: &KeptRoute, used: &UsedTags, tags: &[Tag]) {
    for group in used.groups_beyond(tags) {
        let layer = &config.keys.layer;
        let route = route.name();
        let group = String::from_utf8_lossy(group);
        log_once!(
            WARN, config.family.warnings(), "group", (&route, &group);
            "the layer {layer:?} caches {route:?} without a tag of a value that its handler takes from the `Group` {group:?}, so a \
             purge of that tag leaves the response outdated: return the value's tags as `CacheTags` too, and purge them with \
             `Handle::purge_tags`, which covers responses and values"
        );
    }
}
