//! Names the remedy for each obstacle.

use http::request::Parts;

use super::{events::Obstacle, inspection::InspectedLayer, state::DiagnosticsState};
use crate::{
    middleware::{
        outcome::BypassReason,
        request::{grpc_key::CallKeys, route_name::route_name},
    },
    monitor::log_due,
    semantics::grpc::message::{is_grpc, is_grpc_web},
};

pub(super) fn name(state: &DiagnosticsState, layer: InspectedLayer<'_>, head: &Parts, obstacle: Obstacle<'_>) {
    let route = || route_name(head, layer.config.semantics).0;
    match obstacle {
        Obstacle::UnknownAxum if layer.config.keys.is_outgoing => {}
        Obstacle::UnknownAxum => *state.unknown_axum.get_or_init(|| unknown_axum(layer)),
        // hyper's own body always reports its end, so this client has really left its stream open.
        Obstacle::OpaqueBody(body_type) if body_type.starts_with("hyper::") || !state.odd_bodies.is_due() => {}
        Obstacle::OpaqueBody(body_type) => log_due!(
            WARN ONCE, layer.warnings, "opaque body";
            "requests bypass the layer {layer:?}, because their request body of type `{body_type}` does not report that it is \
             empty: put the middleware that wraps the body inside the layer; or, with the feature `axum`, add the layer in a \
             `Router::layer` call of its own, or put `MapRequestBodyLayer::new(axum::body::Body::new)` directly outside it"
        ),
        Obstacle::NoPointer(body_key) => log_due!(
            WARN EACH_INCIDENT, layer.warnings, "no pointer";
            "requests bypass the layer {layer:?}, because no JSON pointer matches their content: compare {body_key:?} with the \
             names that clients send"
        ),
        Obstacle::Call(calls, reason) => {
            state.named.method_names.inspect(layer, head);
            inspect_call(state, layer, calls, head, reason);
        }
        Obstacle::Compressed(_) if !state.compressed_calls.is_due() => {}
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
            inspect_call(state, layer, calls, head, BypassReason::Method);
            state.named.note_broad_write(layer, head);
        }
    }
}

/// Names the causes of the bypass of a gRPC call. One of an unlisted method may show that a listed one is misspelt.
fn inspect_call(
    state: &DiagnosticsState,
    layer: InspectedLayer<'_>,
    calls: &CallKeys,
    head: &Parts,
    reason: BypassReason,
) {
    if reason == BypassReason::Method && is_grpc(&head.headers) {
        state.unlisted_calls.inspect(layer, &calls.methods, head.uri.path());
    } else if reason == BypassReason::Content && is_grpc_web(&head.headers) && state.odd_bodies.is_due() {
        log_due!(
            WARN ONCE, layer.warnings, "grpc-web";
            "gRPC-Web calls bypass the layer {layer:?}: put `GrpcWebLayer` outside it, so that it receives them as gRPC"
        );
    } else {
        state.causes.inspect_call(layer, head, reason, &calls.metadata);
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
