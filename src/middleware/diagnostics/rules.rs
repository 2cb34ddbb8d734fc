//! Names the rules and layers whose invalidation cannot work as their author meant, each with the remedy. Hits skip these checks.

use http::{Method, request::Parts};

use crate::{
    middleware::{
        config::{Config, rule::Rule, rules::Rules},
        request::{
            advice::Advice,
            classify::is_unsafe,
            effect::Effect,
            methods::possible_methods,
            nesting::passed_layers,
            position::Position,
            route_name::{route_name, whole_route},
        },
        response::semantics::ResponseSemantics,
    },
    monitor::log_once,
    semantics::grpc::message::is_grpc,
};

/// Inspects a request that is neither a hit nor a write.
pub(crate) fn inspect_read(config: &Config, position: &Position, head: &mut Parts) {
    if !matches!(config.semantics, ResponseSemantics::Http) {
        return;
    }
    let rules = config.family.rules();
    if position.depth > 0 && !config.cache.ttl.is_zero() {
        inspect_outer_layers(config, rules.as_deref(), head);
    }
    let Some(rules) = rules else { return };

    // Beside matched routes, the other paths are mostly the mistakes of clients.
    let is_stray = position.note_route(head);
    if let Some(mut survey) = config.family.survey(&rules) {
        survey.note_request(&rules, head);
        if !is_stray {
            survey.compare_read(&rules, head);
        }
    }
    if is_unsafe(&head.method) {
        inspect_ignored_write(config, &rules, head);
    }
}

/// Warns if an outer layer with this name has rules that the family of this layer does not know.
fn inspect_outer_layers(config: &Config, rules: Option<&Rules>, head: &Parts) {
    let layer = &config.keys.layer;
    let has_more = |outer: &Position| rules.map_or(outer.has_rules, |rules| outer.has_everything && !rules.everything);
    if passed_layers(head, layer).any(has_more) {
        log_once!(
            WARN, config.family.warnings(), "other handle", ();
            "the rules and `everything()` of the layer {layer:?} miss the responses of an inner layer with the same name, because \
             that layer has another backend handle and another `Invalidation`: make it a clone of the outer layer"
        );
    }
}

/// Warns of a rule for a request that has the method of a write, but that this layer never treats as one.
fn inspect_ignored_write(config: &Config, rules: &Rules, head: &mut Parts) {
    let cause = if config.reads_all_posts && head.method == Method::POST {
        "`body_key` makes them reads: set it only on routes that change nothing, or give the rule the method of the real write"
    } else if !config.invalidation.is_enabled && !Effect::is_awaited(&head.extensions) {
        "they pass only a clone with `Invalidation::none()`: use `Invalidation::new()` on their route"
    } else {
        return;
    };
    let Some(message) = rules.matching(head).find_map(|rule| never_applies(config, rule, head, cause)) else { return };

    // An inner layer may still treat the request as a write.
    let family = config.family.clone();
    Advice::defer(
        &mut head.extensions,
        move || log_once!(WARN, family.warnings(), "never applies", &message; "{message}"),
    );
}

/// Warns of a rule for a gRPC call in a layer for HTTP, which does not read the status of calls.
pub(crate) fn inspect_grpc_call(config: &Config, head: &Parts) {
    const CAUSE: &str = "they are gRPC calls: use `GrpcSingleflightLayer::rule` for replies, or call `Handle::apply_rules` in \
                         the handler for HTTP responses";

    if is_grpc(&head.headers)
        && let Some(rules) = config.family.rules()
        && let Some(message) = rules.matching(head).find_map(|rule| never_applies(config, rule, head, CAUSE))
    {
        log_once!(WARN, config.family.warnings(), "never applies", &message; "{message}");
    }
}

/// Returns the warning about a rule that matches an ignored request, unless the rule has no targets or is meant for other routes.
fn never_applies(config: &Config, rule: &Rule, head: &Parts, cause: &str) -> Option<String> {
    let pattern = &rule.write.written;
    let is_for_route = match whole_route(head).filter(|route| !route.contains("{*")) {
        Some(route) => pattern.ends(route),
        None => !pattern.is_catch_all(),
    };
    (is_for_route && !rule.reads.is_empty()).then(|| {
        let layer = &config.keys.layer;
        format!(
            "the rule for {:?} in the layer {layer:?} does not apply to some requests that it matches, because {cause}",
            pattern.text()
        )
    })
}

/// Inspects a successful HTTP write whose handler has returned no `PurgeTags`. `has_header` says that it names tags in a header.
pub(crate) fn inspect_write(config: &Config, position: &Position, head: &Parts, has_header: bool) {
    let Some(rules) = config.family.rules() else { return };
    let is_stray = position.note_route(head);
    // The advice below is about the method on the request line, which may have its rule.
    if rules.names(head) || possible_methods(head).len() > 1 {
        return;
    }

    let layer = &config.keys.layer;
    let has_everything = config.invalidation.rules.everything;
    let matching = rules.matching(head).next().map(|rule| rule.write.written.text());
    match (whole_route(head), matching) {
        (Some(route), Some(rule)) if has_everything => name_partial_rule(config, &head.method, route, rule),
        (Some(route), None) => inspect_prefix(config, &rules, &head.method, route),
        (None, None) if has_everything && is_stray => log_once!(
            WARN, config.family.warnings(), "no route", ();
            "a write to {:?}, which matches no route that the layer {layer:?} can see, has invalidated all its responses through \
             `everything()`: let the fallback answer only `GET`, as in `fallback_service(get(..))`, or add the layer with \
             `route_layer`; if the write is real, as below `nest_service`, give it a rule",
            route_name(head, config.semantics).0
        ),
        _ => {}
    }

    let is_covered = has_everything || config.has_passed_everything(head) || Effect::has_inner_layer(&head.extensions);
    if rules.everything && !is_covered && !has_header {
        name_lack_of_everything(config, head);
    }
}

fn name_partial_rule(config: &Config, method: &Method, route: &str, rule: &str) {
    let layer = &config.keys.layer;
    let otherwise = if route.contains("{*") {
        "; to have rules for single paths of a catch-all, make its handler the `fallback`"
    } else {
        ""
    };
    log_once!(
        WARN, config.family.warnings(), "partial", (route, rule);
        "the rule for {rule:?} in the layer {layer:?} matches a write without naming its whole route, so `everything()` applies \
         too: to keep hits, write a rule for \"{method} {route}\" with all the routes that this write changes{otherwise}"
    );
}

fn inspect_prefix(config: &Config, rules: &Rules, method: &Method, route: &str) {
    let Some(rule) = config.family.survey(rules).and_then(|survey| survey.rule_without_prefix(method, route)) else {
        return;
    };
    let layer = &config.keys.layer;
    log_once!(
        WARN, config.family.warnings(), "prefix", &rule;
        "the rule for {rule:?} in the layer {layer:?} has matched no request so far, while \"{method} {route}\" has no rule: if \
         it is meant for that write, add the prefix of `nest` to its pattern and its targets"
    );
}

fn name_lack_of_everything(config: &Config, write: &Parts) {
    let layer = &config.keys.layer;
    let (route, _) = route_name(write, config.semantics);
    log_once!(
        WARN, config.family.warnings(), "lacks everything", ();
        "a write to {route:?} has no rule for its route and may leave other URIs outdated, because only other clones of the layer {layer:?} have \
         `everything()`: add it to the `Invalidation` of this clone too, or give the write a rule"
    );
}
