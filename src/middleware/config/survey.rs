//! What the requests of this process have shown about the rules of a family of HTTP layers.

use std::collections::BTreeSet;

use http::{Method, request::Parts};

use super::{pattern_index::PatternIndex, rule::Rule, rule_pattern::RulePattern, rules::Rules};
use crate::middleware::request::{
    paths::Paths,
    route_pattern::RoutePattern,
    target::{mount, path_below},
};

#[derive(Debug, Default)]
pub(crate) struct Survey {
    rules: Vec<Surveyed>,
    /// The positions in `rules`, by the patterns of the write and of the targets.
    index: PatternIndex,
    /// The prefixes of the nested routers that contain a layer, as the application has declared them.
    mounts: BTreeSet<Box<str>>,
}

#[derive(Debug)]
struct Surveyed {
    rule: Rule,
    /// A request has matched the write or a target.
    has_matched: bool,
    /// The targets that no request has matched.
    unmatched: Vec<RulePattern>,
}

impl Survey {
    /// Starts again with other rules.
    pub(super) fn restart(&mut self, rules: &Rules) {
        let surveyed = |rule: &Rule| Surveyed { rule: rule.clone(), has_matched: false, unmatched: rule.reads.clone() };
        self.rules = rules.all().iter().map(surveyed).collect();
        self.index = PatternIndex::default();
        for (position, rule) in rules.all().iter().enumerate() {
            rule.patterns().for_each(|pattern| self.index.insert(&pattern.written, position));
        }
    }

    /// Notes the patterns that a request matches. Any method shows that their route exists.
    pub(crate) fn note_request(&mut self, rules: &Rules, head: &Parts) {
        if let Some(mount) = mount(head).filter(|mount| !self.mounts.contains(*mount)) {
            self.mounts.insert(mount.into());
        }

        rules.for_each_view(Paths::of(head), |prefix, path| {
            self.index.for_each_candidate(path, |position| {
                let Surveyed { rule, has_matched, unmatched } = &mut self.rules[position];
                if !*has_matched && prefix.is_empty() {
                    *has_matched = rule.patterns().any(|pattern| pattern.covers(path).is_some());
                }
                unmatched.retain(|target| target.covers(path).is_none());
            });
        });
    }

    /// Returns whether no request has matched a target.
    pub(crate) fn is_unmatched(&self, target: &RulePattern) -> bool {
        let mut is_unmatched = false;
        self.index.for_each_candidate(&target.written.shape(), |position| {
            is_unmatched |= self.rules[position].unmatched.contains(target);
        });
        is_unmatched
    }

    /// Returns the write pattern of a rule that has matched nothing, and that would name `route` if it had a prefix.
    pub(crate) fn rule_without_prefix(&self, method: &Method, route: &str) -> Option<String> {
        let shape = RoutePattern::of_route(route)?.shape();
        let mut positions = BTreeSet::new();
        for start in memchr::memchr_iter(b'/', &shape) {
            self.index.for_each_candidate(&shape[start..], |position| positions.extend([position]));
        }

        let candidates = positions.into_iter().map(|position| &self.rules[position]);
        let idle = candidates.filter(|surveyed| !surveyed.has_matched && surveyed.rule.has_method(method));
        let mut writes = idle.map(|surveyed| &surveyed.rule.write.written);
        writes.find(|write| has_word(write.text()) && write.ends(route)).map(|write| write.text().into())
    }

    /// Returns the ways in which the layers could see a request for a path, outside and inside the known nested routers.
    pub(super) fn paths_of<'a>(&self, sent: &'a str) -> Vec<Paths<'a>> {
        let nested = self.mounts.iter().filter_map(|mount| path_below(mount, sent));
        [sent].into_iter().chain(nested).map(|seen| Paths { sent, seen }).collect()
    }
}

/// Returns whether a pattern has a literal segment. Otherwise it resembles the end of almost any route.
fn has_word(pattern: &str) -> bool {
    pattern.split('/').any(|segment| !segment.is_empty() && !segment.contains('{'))
}
