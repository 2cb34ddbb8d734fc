//! What the requests of this process have shown about the rules of a family of HTTP layers.

use std::collections::BTreeSet;

use http::{Method, request::Parts};

use super::{rule::Rule, rule_pattern::RulePattern, rules::Rules};
use crate::middleware::request::{
    paths::Paths,
    target::{mount, path_below},
};

#[derive(Debug, Default)]
pub(crate) struct Survey {
    rules: Vec<Surveyed>,
    /// The targets that no request has matched.
    unmatched: Vec<RulePattern>,
    /// The prefixes of the nested routers that contain a layer, as the application has declared them.
    mounts: BTreeSet<Box<str>>,
}

#[derive(Debug)]
struct Surveyed {
    rule: Rule,
    /// A request has matched the write or a target.
    has_matched: bool,
}

impl Survey {
    /// Starts again with other rules.
    pub(super) fn restart(&mut self, rules: &Rules) {
        self.rules = rules.all().iter().map(|rule| Surveyed { rule: rule.clone(), has_matched: false }).collect();
        self.unmatched = rules.all().iter().flat_map(|rule| &rule.reads).cloned().collect();
    }

    /// Notes the patterns that a request matches. Any method shows that their route exists.
    pub(crate) fn note_request(&mut self, rules: &Rules, head: &Parts) {
        if let Some(mount) = mount(head).filter(|mount| !self.mounts.contains(*mount)) {
            self.mounts.insert(mount.into());
        }

        let paths = Paths::of(head);
        for path in paths.normalized() {
            for Surveyed { rule, has_matched } in self.rules.iter_mut().filter(|rule| !rule.has_matched) {
                *has_matched = rule.patterns().any(|pattern| pattern.covers(&path).is_some());
            }
        }
        rules.for_each_view(paths, |_, path| self.unmatched.retain(|target| target.covers(path).is_none()));
    }

    /// Returns whether no request has matched a target.
    pub(crate) fn is_unmatched(&self, target: &RulePattern) -> bool {
        self.unmatched.contains(target)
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

/// Returns whether a pattern has a literal segment. Otherwise it resembles the end of almost any route.
fn has_word(pattern: &str) -> bool {
    pattern.split('/').any(|segment| !segment.is_empty() && !segment.contains('{'))
}
