//! What the requests of this process have shown about the rules of a family of HTTP layers.
//!
//! A route can be rare, so the absence of requests proves nothing. A pattern is suspect only beside a request that nearly matches it.

use std::collections::BTreeSet;

use http::{Method, request::Parts};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    rule::Rule,
    rule_pattern::RulePattern,
    rules::{Rules, target_tag},
};
use crate::{
    backend::Tag,
    bounded::Table,
    middleware::request::{
        paths::Paths,
        position::is_id,
        route_name::whole_route,
        route_pattern::{RoutePattern, normalized},
        spelling::respelt_route,
        target::{mount, path_below},
    },
};

/// The maximum length of a path that is compared with the spelling of targets.
const MAX_PATH: usize = 200;

/// The number of compared routes at which all are forgotten. Without a router, clients can invent them.
const MAX_ROUTES: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Survey {
    rules: Vec<Surveyed>,
    /// The hashes of the routes whose spelling has been compared.
    compared: Table<u64, (), MAX_ROUTES>,
    /// The prefixes of the nested routers that contain a layer, as the application has declared them.
    mounts: BTreeSet<Box<str>>,
}

#[derive(Debug)]
struct Surveyed {
    rule: Rule,
    /// A request has matched the write or a target.
    has_matched: bool,
    unmatched: Vec<Unmatched>,
}

/// A target that no request has matched.
#[derive(Debug)]
struct Unmatched {
    target: RulePattern,
    /// A similar pattern, which matches a read that the rule does not cover.
    correction: Option<RoutePattern>,
}

impl Survey {
    /// Starts again with other rules.
    pub(super) fn restart(&mut self, rules: &Rules) {
        let surveyed = |rule: &Rule| {
            let targets = rule.reads.iter().filter(|target| !target.is_foreign).cloned();
            let unmatched = targets.map(|target| Unmatched { target, correction: None }).collect();
            Surveyed { rule: rule.clone(), has_matched: false, unmatched }
        };
        self.rules = rules.all().iter().map(surveyed).collect();
        self.compared = Table::default();
    }

    /// Notes the patterns that a request matches. Any method shows that their route exists.
    pub(crate) fn note_request(&mut self, rules: &Rules, head: &Parts) {
        if let Some(mount) = mount(head).filter(|mount| !self.mounts.contains(*mount)) {
            self.mounts.insert(mount.into());
        }

        let paths = Paths::of(head);
        for path in paths.normalized() {
            for Surveyed { rule, has_matched, .. } in self.rules.iter_mut().filter(|rule| !rule.has_matched) {
                *has_matched = rule.patterns().any(|pattern| pattern.covers(&path).is_some());
            }
        }
        rules.for_each_view(paths, |_, path| {
            for rule in &mut self.rules {
                rule.unmatched.retain(|unmatched| unmatched.target.covers(path).is_none());
            }
        });
    }

    /// Looks for the unmatched targets that resemble a read.
    pub(crate) fn compare_read(&mut self, rules: &Rules, head: &Parts) {
        let paths = Paths::of(head);
        // A catch-all says nothing about the paths that its handler knows.
        let route = whole_route(head).filter(|route| !route.contains("{*"));
        let is_settled = self.rules.iter().all(|rule| rule.unmatched.is_empty());
        if is_settled || paths.sent.len() > MAX_PATH || !self.is_new(route.unwrap_or(paths.sent)) {
            return;
        }

        for Surveyed { rule, unmatched, .. } in self.rules.iter_mut().filter(|rule| !rule.unmatched.is_empty()) {
            let mut is_covered = false;
            rules.for_each_view(paths, |_, path| {
                is_covered |= rule.reads.iter().any(|target| target.covers(path).is_some());
            });
            for unmatched in unmatched.iter_mut().filter(|unmatched| !is_covered && unmatched.correction.is_none()) {
                unmatched.correction = correct(rule, unmatched.target.written.text(), paths, route);
            }
        }
    }

    fn is_new(&mut self, route: &str) -> bool {
        let segments = route.split('/').map(|segment| if is_id(segment) { "/" } else { segment });
        let hash = segments.fold(0, |hash, segment| xxh3_64_with_seed(segment.as_bytes(), hash));
        self.compared.replace(hash, ()).is_none()
    }

    /// Returns the suspect targets of the rules that match a write.
    pub(super) fn corrections(&self, layer: &str, method: &Method, paths: Paths<'_>) -> Vec<Correction> {
        let mut corrections = Vec::new();
        for path in paths.normalized() {
            for Surveyed { rule, unmatched, .. } in &self.rules {
                for Unmatched { target, correction } in unmatched {
                    let Some(meant) = correction else { continue };
                    let Some(parameters) = rule.covers(method, &path) else { continue };

                    // Responses have no tag for this pattern, only for their path and for their whole route.
                    let is_path = meant.names().all(|name| parameters.iter().any(|(supplied, _)| *supplied == name));
                    let tag = target_tag(layer, b"", meant, if is_path { &parameters } else { &[] });
                    let [target, meant] = [&target.written, meant].map(|pattern| pattern.text().into());
                    corrections.push(Correction { target, meant, tag });
                }
            }
        }
        corrections
    }

    /// Returns the write pattern of a rule that has matched nothing, and that would name `route` if it had a prefix.
    pub(crate) fn rule_without_prefix(&self, method: &Method, route: &str) -> Option<String> {
        let idle = self.rules.iter().filter(|surveyed| !surveyed.has_matched && surveyed.rule.has_method(method));
        let mut writes = idle.map(|surveyed| &surveyed.rule.write.written);
        writes.find(|write| has_word(write.text()) && write.ends(route)).map(|write| write.text().into())
    }

    /// Returns the ways in which the layers could see a request for a path, outside and inside the known nested routers.
    pub(super) fn paths_of<'a>(&self, sent: &'a str) -> Vec<Paths<'a>> {
        let nested = self.mounts.iter().filter_map(|mount| path_below(mount, sent));
        [sent].into_iter().chain(nested).map(|seen| Paths { sent, seen }).collect()
    }
}

/// A target that is probably a mistake.
pub(crate) struct Correction {
    pub(crate) target: String,
    pub(crate) meant: String,
    /// Purges the responses that were meant, provided that they have any tags of rules.
    pub(super) tag: Tag,
}

/// Returns a pattern that matches a read, and differs from `target` by a typo or by a prefix that the write of its rule has.
fn correct(rule: &Rule, target: &str, paths: Paths<'_>, route: Option<&str>) -> Option<RoutePattern> {
    let respelt =
        [paths.sent, paths.seen].into_iter().filter_map(|path| Some((respelt_route(target, path, route)?, path)));

    // A prefix that ends in a parameter usually leads to another resource, as in `/users/{id}/posts` beside `/posts`.
    let write = rule.write.written.text();
    let prefixes = write.match_indices('/').skip(1).map(|(end, _)| &write[..end]);
    let prefixes = prefixes.filter(|prefix| has_word(target) && !(prefix.ends_with('}') && has_word(prefix)));
    let prefixed = prefixes.map(|prefix| (format!("{prefix}{target}"), paths.sent));

    respelt.chain(prefixed).find_map(|(pattern, path)| {
        RoutePattern::of_route(&pattern).filter(|pattern| pattern.covers(&normalized(path)).is_some())
    })
}

/// Returns whether a pattern has a literal segment. Otherwise it resembles the end of almost any route.
fn has_word(pattern: &str) -> bool {
    pattern.split('/').any(|segment| !segment.is_empty() && !segment.contains('{'))
}
