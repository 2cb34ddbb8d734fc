//! Names the tags that cannot work as their author meant, each with the remedy.

use http::{Extensions, HeaderMap, HeaderValue, request::Parts};

use super::inspection::InspectedLayer;
use crate::{
    backend::Tag,
    engine::UsedTags,
    middleware::{
        config::{tag_extensions::PurgeTags, tags::MAX_TAGS},
        request::{classify::is_unsafe, route_name::KeptRoute},
        response::semantics::ResponseSemantics,
    },
    monitor::log_due,
    semantics::{
        grpc::message::is_grpc,
        tags::{CACHE_GROUPS, Separator, is_foreign_list, without_brackets},
    },
};

/// The length above which a header with tags is logged: half of what nginx allows for all headers, so that the warning comes first.
const LONG_TAGS: usize = 2048;

/// Returns the route of a request that bypasses, unless another layer may apply its `PurgeTags`.
pub(super) fn route_of_bypass(layer: InspectedLayer<'_>, head: &Parts) -> Option<KeptRoute> {
    let is_ours = match layer.config.semantics {
        // With invalidation, a write would not bypass.
        ResponseSemantics::Http => layer.config.invalidation.is_enabled || !is_unsafe(&head.method),
        ResponseSemantics::Grpc(_) => is_grpc(&head.headers),
    };
    is_ours.then(|| KeptRoute::of(head, layer.config.semantics))
}

/// Warns of a response that is not shared, because a purge could miss it.
pub(super) fn warn_of_unknown_tags(layer: InspectedLayer<'_>) {
    log_due!(
        WARN ONCE, layer.warnings, "unknown tags";
        "the layer {layer:?} does not cache a response with more than {MAX_TAGS} tags, or with an open quote in `Cache-Groups`, \
         because a purge could miss it: give a long list one tag instead of one for each item"
    );
}

/// Warns if a response has tags to purge, although the layer applies them only after a write.
pub(super) fn inspect_ignored_purge(layer: InspectedLayer<'_>, route: &KeptRoute, response: &Extensions) {
    if response.get::<PurgeTags>().is_none_or(|tags| tags.iter().next().is_none()) {
        return;
    }

    let route = route.name();
    let (cause, remedy) = match layer.config.semantics {
        ResponseSemantics::Http => (
            "is a read",
            "call `Handle::purge_tags` in the handler and answer with `Cache-Control: no-store`, or make the change in a write \
             such as a `PUT`",
        ),
        ResponseSemantics::Grpc(_) => (
            "is not known as a write",
            "name the method in `writes` or give it a `rule`, and make sure that `methods` does not match it",
        ),
    };
    log_due!(
        WARN ONCE, layer.warnings, "ignored purge", &route;
        "the layer {layer:?} ignores the `PurgeTags` of {route:?}, because that request {cause}, so the tagged responses stay \
         outdated: {remedy}"
    );
}

/// Warns if a cached response with these `tags` lacks a tag of a value that its handler has taken from a group.
pub(super) fn inspect_used_tags(layer: InspectedLayer<'_>, route: &KeptRoute, used: &UsedTags, tags: &[Tag]) {
    for group in used.groups_beyond(tags) {
        let route = route.name();
        let group = String::from_utf8_lossy(group);
        let caller = if layer.config.is_grpc() {
            ", in a method that is in `writes` and returns them as `PurgeTags`"
        } else {
            ""
        };
        log_due!(
            WARN ONCE, layer.warnings, "group", (&route, &group);
            "the layer {layer:?} caches {route:?} without a tag of a value that its handler takes from the `Group` {group:?}, so a \
             purge of that tag leaves the response outdated: return the value's tags as `CacheTags` too, and purge them with \
             `Handle::purge_tags`, which covers responses and values{caller}"
        );
    }
}

/// Warns of the mistakes in all headers that carry the tags of a page.
pub(super) fn inspect_page_tags(layer: InspectedLayer<'_>, response: &HeaderMap) {
    inspect_tags(layer, response, CACHE_GROUPS, "CacheTags");
    for (name, separator) in layer.config.tags.headers() {
        if response.get_all(name).iter().any(|line| without_brackets(line.as_bytes()).is_some()) {
            let form = if separator == Separator::Comma { "items, product:7" } else { "items product:7" };
            name_foreign_list(layer, name.as_str(), form, "CacheTags");
        }
    }
}

fn name_foreign_list(layer: InspectedLayer<'_>, name: &str, form: &str, extension: &str) {
    log_due!(
        WARN ONCE, layer.warnings, "foreign list", name;
        "a response of the layer {layer:?} has brackets around the list in its header {name:?}, so a purge can miss its tags: \
         write the list as `{form}`, or return the extension `{extension}`"
    );
}

/// Warns of groups in a foreign syntax, or of so many that a proxy may refuse the response. `extension` carries the same tags.
pub(super) fn inspect_tags(layer: InspectedLayer<'_>, response: &HeaderMap, name: &'static str, extension: &str) {
    let lines = response.get_all(name);
    if lines.iter().any(|line| is_foreign_list(line.as_bytes())) {
        name_foreign_list(layer, name, r#""items", "product:7""#, extension);
    }

    let length: usize = lines.iter().map(HeaderValue::len).sum();
    if length > LONG_TAGS {
        log_due!(
            WARN ONCE, layer.warnings, "long", name;
            "a response of the layer {layer:?} has {length} bytes in its header {name:?}, which reaches clients, and nginx by \
             default answers 502 if all headers exceed 4 KiB: return the extension `{extension}` instead, or use fewer tags"
        );
    }
}
