//! The messages for the obstacles that need no check of their own.

use http::request::Parts;

use super::layer::InspectedLayer;
use crate::{
    middleware::{
        config::survey::Correction,
        request::{body_key::BodyKey, grpc_key::MethodPattern, route_name::route_name},
        response::semantics::ResponseSemantics,
    },
    monitor::{log, log_once},
};

pub(super) fn unknown_axum(layer: InspectedLayer<'_>) {
    let (source, remedy) = if cfg!(feature = "axum") {
        ("another major version of axum", "use axum 0.8")
    } else {
        ("axum without the feature `axum`", "enable that feature and use axum 0.8")
    };
    log_once!(
        WARN, layer.warnings, "unknown axum", ();
        "the layer {layer:?} receives requests from {source}, so it sees neither their route nor the prefix that `nest` strips, and \
         inside `nest`, \"/acme/orders\" would share its response with \"/globex/orders\": {remedy}, or keep the layer outside of \
         every `nest`"
    );
}

pub(super) fn no_pointer(layer: InspectedLayer<'_>, body_key: &BodyKey) {
    if layer.warnings.is_new("no pointer") {
        log!(
            WARN,
            "requests bypass the layer {layer:?}, because no JSON pointer matches their content: compare {body_key:?} with the \
             names that clients send"
        );
    }
}

pub(super) fn compressed(layer: InspectedLayer<'_>, method: &MethodPattern) {
    log_once!(
        WARN, layer.warnings, "compressed", method.to_string();
        "`message_key` of the layer {layer:?} cannot read compressed calls of \"{method}\", so they share a reply only if \
         their bytes are equal: turn off request compression in the client"
    );
}

pub(super) fn key_closure(layer: InspectedLayer<'_>, write: &Parts) {
    let (route, _) = route_name(write, ResponseSemantics::Http);
    let cause = if cfg!(panic = "unwind") { "has panicked for it" } else { "is not called with `panic = \"abort\"`" };
    log_once!(
        WARN, layer.warnings, "key closure", ();
        "a write to {route:?} may miss responses of the layer {layer:?}, because the `key` closure of another clone {cause}: \
         put each clone on the writes of its route too, and let closures return `key.bypass()` instead of panicking"
    );
}

pub(super) fn target(layer: InspectedLayer<'_>, Correction { target, meant, .. }: &Correction) {
    log_once!(
        WARN, layer.warnings, "target", target;
        "the target {target:?} in a rule of the layer {layer:?} has matched no request so far, while the similar {meant:?} \
         is read and may stay outdated: correct the target, or list both"
    );
}

pub(super) fn unreadable_purge(layer: InspectedLayer<'_>, write: &Parts) {
    let (route, _) = route_name(write, layer.config.semantics);
    log_once!(
        WARN, layer.warnings, "unreadable purge", &route;
        "a write to {route:?} in the layer {layer:?} has purged the whole cache, because its header \"cache-group-invalidation\" \
         cannot be read: return the extension `PurgeTags` instead, or quote each tag and escape the quotes and backslashes in it"
    );
}

pub(super) fn cannot_purge(layer: InspectedLayer<'_>) {
    log_once!(
        WARN, layer.warnings, "cannot purge", ();
        "the backend of the layer {layer:?} cannot purge, so the responses that its rules and tags name stay old until they \
         expire: implement `Backend::purge`, or use `Redis` or `Memory`"
    );
}
