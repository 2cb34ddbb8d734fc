//! Whether a rule narrows the unknown outcome of a write.
//!
//! A write without a response has no `PurgeTags`. If its route returns some when it succeeds, its rule names only a part of its pages, so
//! a failure must reach them all. A replica learns from the responses of each route which kind it is.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use http::request::Parts;

use crate::{
    backend::{Implying, Tag},
    middleware::{
        config::{Config, tag_extensions::PurgeTags},
        context::Context,
        request::{grpc_key::root_of_calls, methods::possible_methods, route_name::route_name},
    },
};

/// Notes the tags of a response, or that a success had none.
pub(super) fn note_response(context: &Context, head: &Parts, listed: Option<&PurgeTags>) {
    // An empty list says nothing about the other responses of the route.
    if listed.is_none_or(|listed| listed.iter().next().is_some()) {
        let route = route_of(&context.config, head);
        let mut routes = context.shared.returns_tags.lock();
        if listed.is_some() || !routes.contains_key(&route) {
            routes.insert(route, listed.is_some());
        }
    }
}

/// Adds the tag of all responses to the `tags` that rules give a write of unknown outcome, unless those are known to be complete.
pub(super) fn widen(context: &Context, head: &Parts, tags: &mut Vec<Tag>) {
    let config = &context.config;
    if !config.invalidates_everything() || !config.has_builtin_backend {
        return;
    }

    // The replies of a gRPC layer that has only rules share no other tag.
    let of_replies = || root_of_calls(&config.keys.layer).implied_tags().family;
    let everything = config.tag_of_everything().unwrap_or_else(of_replies);
    let returns_tags = context.shared.returns_tags.lock().get(&route_of(config, head)).copied();
    // A rule without targets says that the route changes no page, or that its handler invalidates through the handle.
    if returns_tags.unwrap_or(!tags.is_empty()) || tags.contains(&everything) {
        tags.push(everything);
        context.diagnostics().on_broad_failure(head, returns_tags == Some(true));
    }
}

fn route_of(config: &Config, head: &Parts) -> u64 {
    let (name, is_declared) = route_name(head, config.semantics);
    let rules = config.family.rules();
    // Without a router, the name is a guess that can contain a slug.
    let rule =
        rules.as_ref().filter(|_| !is_declared && !config.is_grpc()).and_then(|rules| rules.matching(head).next());
    let route = rule.map_or(&*name, |rule| rule.write.written.text());
    FixedState::default().hash_one((&config.keys.layer, possible_methods(head), route))
}
