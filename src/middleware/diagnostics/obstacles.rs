//! Names the remedy for each obstacle.

use http::request::Parts;

use super::{events::Obstacle, inspection::InspectedLayer, rules::name_frequent_write, state::DiagnosticsState};
use crate::{
    middleware::{outcome::BypassReason, request::route_name::route_name},
    monitor::log_due,
};

pub(super) fn name(state: &DiagnosticsState, layer: InspectedLayer<'_>, head: &Parts, obstacle: Obstacle<'_>) {
    let route = || route_name(head, layer.config.semantics).0;
    match obstacle {
        Obstacle::UnknownAxum if layer.config.keys.is_outgoing => {}
        Obstacle::UnknownAxum => *state.causes.unknown_axum.get_or_init(|| unknown_axum(layer)),
        Obstacle::OpaqueBody(body_type) => state.causes.name_opaque_body(layer, body_type),
        Obstacle::NoPointer(body_key) => log_due!(
            WARN EACH_INCIDENT, layer.warnings, "no pointer";
            "requests bypass the layer {layer:?}, because no JSON pointer matches their content: compare {body_key:?} with the \
             names that clients send"
        ),
        Obstacle::Call(calls, reason) => {
            state.named.method_names.inspect(layer, head);
            state.causes.inspect_call(layer, calls, head, reason);
        }
        Obstacle::Compressed(_) if !state.causes.compressed_calls.is_due() => {}
        Obstacle::Compressed(method) => log_due!(
            WARN ONCE, layer.warnings, "compressed", method.to_string();
            "`message_key` of the layer {layer:?} cannot read compressed calls of \"{method}\", so they share a reply only if \
             their bytes are equal: turn off request compression in the client"
        ),
        Obstacle::KeyClosure => log_due!(
            WARN ONCE, layer.warnings, "key closure";
            "a write to {:?} may miss responses of the layer {layer:?}, because the `key` closure of another clone {}: \
             put each clone on the writes of its route too, and let closures return `key.bypass()` instead of panicking",
            route(),
            if cfg!(panic = "unwind") { "has panicked for it" } else { "is not called with `panic = \"abort\"`" }
        ),
        Obstacle::UnreadablePurge => log_due!(
            WARN ONCE, layer.warnings, "unreadable purge", route();
            "a write to {:?} in the layer {layer:?} has purged the whole cache, because its header \"cache-group-invalidation\" \
             cannot be read: return the extension `PurgeTags` instead, or quote each tag and escape the quotes and backslashes in it",
            route()
        ),
        Obstacle::UnlistedWrite(calls) => {
            state.causes.inspect_call(layer, calls, head, BypassReason::Method);
            name_frequent_write(layer, head, &state.named.broad_writes);
        }
    }
}

pub(super) fn cannot_purge(layer: InspectedLayer<'_>) {
    log_due!(
        WARN ONCE, layer.warnings, "cannot purge";
        "the backend of the layer {layer:?} cannot purge, so the responses that its rules and tags name stay old until they \
         expire: implement `Backend::purge`, or use `Redis` or `Memory`"
    );
}

fn unknown_axum(layer: InspectedLayer<'_>) {
    let (source, remedy) = if cfg!(feature = "axum") {
        ("another major version of axum", "use axum 0.8")
    } else {
        ("axum without the feature `axum`", "enable that feature and use axum 0.8")
    };
    log_due!(
        WARN ONCE, layer.warnings, "unknown axum";
        "the layer {layer:?} receives requests from {source}, so it sees neither their route nor the prefix that `nest` strips, and \
         inside `nest`, \"/acme/orders\" would share its response with \"/globex/orders\": {remedy}, or keep the layer outside of \
         every `nest`"
    );
}
