//! A write in shadow mode, which a later mismatch may name.

use http::request::Parts;

use crate::middleware::{context::Context, request::route_name::route_name};

/// Notes the route of a write that has succeeded, if the layer or one of its clones is in shadow mode.
pub(super) fn note_write(context: &Context, head: &Parts) {
    let config = &context.config;
    if let Some(shadow) = config.rollout.shadow_for_write(&context.engine) {
        shadow.note_write(format!("{} {}", head.method, route_name(head, config.semantics).0));
    }
}
