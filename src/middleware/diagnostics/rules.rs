//! Names the rules and layers whose invalidation cannot work as their author meant, each with the remedy.

use std::sync::Arc;

use http::{Method, request::Parts};

use super::{
    inspection::{InspectedLayer, Traffic},
    state::NamedState,
};
use crate::{
    engine::Mode,
    middleware::{
        config::{rule::Rule, rules::Rules},
        request::{
            classify::is_unsafe,
            effect::Effect,
            methods::possible_methods,
            nesting::{UnlessTakenOver, passed_layers},
            position::Position,
            route_name::{route_name, whole_route},
        },
    },
    monitor::log_due,
    semantics::grpc::message::is_grpc,
};

/// A target is reported after this many requests. They are few, so that a developer who tries a new rule sees the line.
const REQUESTS: u64 = 20;

/// Names the targets of a write's rules that have matched no request. A page can be rarely read, so this is no warning.
pub(super) fn inspect_targets(layer: InspectedLayer<'_>, head: &Parts, traffic: &Traffic) {
    let family = &layer.config.family;
    let Some(rules) = family.rules() else { return };
    // A process that only writes knows nothing about reads.
    if traffic.has_begun() {
        traffic.count();
    }
    if !traffic.is_enough(REQUESTS) {
        return;
    }

    let is_unmatched = |target: &&_| family.survey(&rules).is_some_and(|survey| survey.is_unmatched(target));
    for rule in rules.matching(head) {
        for target in rule.reads.iter().filter(is_unmatched) {
            let [write, target] = [&rule.write, target].map(|pattern| pattern.written.text());
            log_due!(
                INFO ONCE, layer.warnings, "target", target;
                "the target {target:?} of the rule for {write:?} in the layer {layer:?} has matched no read on this replica so \
                 far: unless its pages are merely rare, the route that it means stays outdated; see the guide \
                 docs/invalidation.md#rules-between-routes"
            );
        }
    }
}

/// Inspects an HTTP request that the layer sends on, and does not treat as a write.
pub(super) fn inspect_read(layer: InspectedLayer<'_>, head: &mut Parts) {
    if layer.position.depth > 0 && !layer.config.cache.ttl.is_zero() {
        inspect_outer_layers(layer, head);
    }
    if is_unsafe(&head.method) {
        inspect_ignored_write(layer, head);
    }
}

/// Warns if an outer layer with this name has rules that the family of this layer does not know.
fn inspect_outer_layers(layer: InspectedLayer<'_>, head: &Parts) {
    let rules = layer.config.family.rules();
    let (has_rules, has_everything) = rules.map_or((false, false), |rules| (!rules.all().is_empty(), rules.everything));
    let has_more = |outer: &Position| outer.has_rules && !has_rules || outer.has_everything && !has_everything;
    if passed_layers(head, &layer.config.keys.layer).any(has_more) {
        log_due!(
            WARN ONCE, layer.warnings, "other handle";
            "the rules and `everything()` of the layer {layer:?} miss the responses of an inner layer with the same name, because \
             that layer has another backend handle and another `Invalidation`: make it a clone of the outer layer"
        );
    }
}

/// Warns of a rule for a request that has the method of a write, but that this layer never treats as one.
fn inspect_ignored_write(layer: InspectedLayer<'_>, head: &mut Parts) {
    let Some(rules) = layer.config.family.rules() else { return };
    let cause = if layer.config.reads_all_posts && head.method == Method::POST {
        "`body_key` makes them reads: set it only on routes that change nothing, or give the rule the method of the real write"
    } else if !layer.config.invalidation.is_enabled && !Effect::is_awaited(&head.extensions) {
        "they pass only a clone with `Invalidation::none()`: use `Invalidation::new()` on their route"
    } else {
        return;
    };
    let Some(message) = rules.matching(head).find_map(|rule| never_applies(layer, rule, head, cause)) else { return };

    // An inner layer may still treat the request as a write.
    let warnings = Arc::clone(layer.warnings);
    let warn = move || log_due!(WARN ONCE, warnings, "never applies", &message; "{message}");
    UnlessTakenOver::defer(&mut head.extensions, warn);
}

/// Warns of a rule for a gRPC call in a layer for HTTP, which does not read the status of calls.
pub(super) fn inspect_grpc_call(layer: InspectedLayer<'_>, head: &Parts) {
    const CAUSE: &str = "they are gRPC calls: use `GrpcSingleflightLayer::rule` for replies, or call `Handle::apply_rules` in \
                         the handler for HTTP responses";

    if is_grpc(&head.headers)
        && let Some(rules) = layer.config.family.rules()
        && let Some(message) = rules.matching(head).find_map(|rule| never_applies(layer, rule, head, CAUSE))
    {
        log_due!(WARN ONCE, layer.warnings, "never applies", &message; "{message}");
    }
}

/// Returns the warning about a rule that matches an ignored request, unless the rule has no targets or is meant for other routes.
fn never_applies(layer: InspectedLayer<'_>, rule: &Rule, head: &Parts, cause: &str) -> Option<String> {
    let pattern = &rule.write.written;
    let is_for_route = match whole_route(head).filter(|route| !route.contains("{*")) {
        Some(route) => pattern.ends(route),
        None => !pattern.is_catch_all(),
    };
    (is_for_route && !rule.reads.is_empty()).then(|| {
        format!(
            "the rule for {:?} in the layer {layer:?} does not apply to some requests that it matches, because {cause}",
            pattern.text()
        )
    })
}

/// Inspects a successful HTTP write whose handler has returned no `PurgeTags`. `has_header` says that it names tags in a header.
pub(super) fn inspect_write(layer: InspectedLayer<'_>, head: &Parts, has_header: bool, state: &NamedState) {
    let Some(rules) = layer.config.family.rules() else { return };
    // The advice below is about the method on the request line, which may have its rule.
    if rules.names(head) || possible_methods(head).len() > 1 {
        return;
    }

    let has_everything = layer.config.invalidates_everything();
    let matching = rules.matching(head).next().map(|rule| rule.write.written.text());
    match (whole_route(head), matching) {
        (Some(route), Some(rule)) if has_everything => name_partial_rule(layer, &head.method, route, rule),
        (Some(route), None) => inspect_prefix(layer, &rules, &head.method, route),
        (None, None) if has_everything && layer.position.is_stray(head) => log_due!(
            WARN ONCE, layer.warnings, "no route";
            "a write to {:?}, which matches no route that the layer {layer:?} can see, has invalidated all its responses: \
             let the fallback answer only `GET`, as in `fallback_service(get(..))`, or add the layer with \
             `route_layer`; if the write is real, as below `nest_service`, give it a rule",
            route_name(head, layer.config.semantics).0
        ),
        _ => {}
    }

    if has_everything {
        state.note_broad_write(layer, head);
    }
    let is_covered = has_everything
        || layer.config.invalidation.everything.is_some()
        || passed_layers(head, &layer.config.keys.layer).any(|outer| outer.has_everything)
        || Effect::has_inner_layer(&head.extensions);
    if rules.everything && !is_covered && !has_header {
        name_lack_of_everything(layer, head);
    }
}

fn name_partial_rule(layer: InspectedLayer<'_>, method: &Method, route: &str, rule: &str) {
    let otherwise = if route.contains("{*") {
        "; to have rules for single paths of a catch-all, make its handler the `fallback`"
    } else {
        ""
    };
    log_due!(
        WARN ONCE, layer.warnings, "partial", (route, rule);
        "the rule for {rule:?} in the layer {layer:?} matches a write without naming its whole route, so that write \
         invalidates `everything()` too: to keep hits, write a rule for \"{method} {route}\" with all the routes that this write changes{otherwise}"
    );
}

fn inspect_prefix(layer: InspectedLayer<'_>, rules: &Rules, method: &Method, route: &str) {
    let rule = layer.config.family.survey(rules).and_then(|survey| survey.rule_without_prefix(method, route));
    let Some(rule) = rule else { return };
    log_due!(
        WARN ONCE, layer.warnings, "prefix", &rule;
        "the rule for {rule:?} in the layer {layer:?} has matched no request so far, while \"{method} {route}\" has no rule: if \
         it is meant for that write, add the prefix of `nest` to its pattern and its targets"
    );
}

fn name_lack_of_everything(layer: InspectedLayer<'_>, write: &Parts) {
    let (route, _) = route_name(write, layer.config.semantics);
    log_due!(
        WARN ONCE, layer.warnings, "lacks everything";
        "a write to {route:?} has no rule for its route and may leave other URIs outdated, because only other clones of the layer {layer:?} \
         invalidate `everything()`: add it to the `Invalidation` of this clone too, or give the write a rule"
    );
}

/// Says what stays old after a write, if the layer caches and nothing tells it what its writes change.
pub(super) fn inspect_lack_of_rules(layer: InspectedLayer<'_>) {
    let config = layer.config;
    let has_rules = config.family.rules().is_some() || config.invalidation.is_customized();
    if !config.cache.is_caching() || has_rules || config.tags.is_used() || config.rollout.mode() == Mode::Off {
        return;
    }
    log_due!(
        WARN ONCE, layer.warnings, "no rules";
        "a write invalidates only its own URI in the layer {layer:?}, so lists, other queries and related pages stay old until \
         they expire: set `Invalidation::new().everything()`, or `own_uri()` if you accept that"
    );
}
