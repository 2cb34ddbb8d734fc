//! A pattern as it is written in a rule, and what else its author may have meant.
//!
//! `/products*` and `/products/[id]` are valid literal paths, so programs with them must keep starting. Such a pattern gets further
//! readings beside the literal one. A wrong reading only purges too much.

use std::collections::HashSet;

use crate::middleware::request::route_pattern::{Parameters, RoutePattern};

/// The marks of globs, regular expressions and format strings.
const WILDCARDS: [&str; 12] = ["*", ".*", ".+", "...", "[", "(.", "([", "(\\", "\\", "<", "%s", "%v"];

/// The write or a target of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RulePattern {
    pub(crate) written: RoutePattern,
    /// It seems to have the syntax of another tool.
    pub(crate) is_foreign: bool,
    pub(crate) guesses: Vec<RoutePattern>,
}

impl RulePattern {
    /// Returns `None` if the route is malformed, or could never match what its author meant.
    pub(super) fn of_route(route: &str) -> Option<Self> {
        // `/:id`, `/<id>` and `/*rest` are parameters in other routers, and in axum before 0.8.
        let is_refused = ["/:", "/*", "/<", "?", "#"].iter().any(|mark| route.contains(mark));
        let written = RoutePattern::of_route(route).filter(|_| !is_refused && !route.contains(char::is_whitespace))?;
        if written.names().collect::<HashSet<_>>().len() < written.names().count() {
            return None;
        }

        let list = route.replace(";/", " /").replace(",/", " /").replace("|/", " /");
        let mut guesses: Vec<_> = list.split(' ').filter_map(translate).collect();
        let is_foreign = guesses.iter().any(|guess| guess.shape() != written.shape());
        guesses.retain(|guess| *guess != written);
        Some(Self { written, is_foreign, guesses })
    }

    pub(super) fn of_method(method: &str) -> Option<Self> {
        Some(Self { written: RoutePattern::of_method(method)?, is_foreign: false, guesses: Vec::new() })
    }

    pub(super) fn readings(&self) -> impl Iterator<Item = &RoutePattern> {
        [&self.written].into_iter().chain(&self.guesses)
    }

    /// Returns the parameters of the first reading that covers a normalized path.
    pub(super) fn covers<'a>(&'a self, path: &'a [u8]) -> Option<Parameters<'a>> {
        self.readings().find_map(|reading| reading.covers(path))
    }
}

/// Returns a pattern without a trailing slash for all paths that `route` could mean. It matches anything from the first wildcard on.
fn translate(route: &str) -> Option<RoutePattern> {
    let mut translated = String::new();
    for segment in route.strip_prefix('/')?.trim_end_matches('/').split('/') {
        // The optional catch-all of Next.js also matches its parent.
        if !segment.starts_with("[[") || translated.is_empty() {
            translated.push('/');
        }

        if let Some(name) = foreign_parameter(segment) {
            translated.extend(["{", name, "}"]);
        } else if let Some(start) = wildcard_start(segment) {
            return RoutePattern::of_route(&(translated + &segment[..start])).map(RoutePattern::into_prefix);
        } else {
            translated.push_str(segment);
        }
    }
    RoutePattern::of_route(&translated)
}

fn foreign_parameter(segment: &str) -> Option<&str> {
    let name = |(open, close)| segment.strip_prefix(open)?.strip_suffix(close);
    let is_name =
        |name: &&str| !name.is_empty() && name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
    [("[", "]"), ("${", "}"), ("{{", "}}")].into_iter().filter_map(name).find(is_name)
}

fn wildcard_start(segment: &str) -> Option<usize> {
    let (literal, parameter) = segment.split_once('{').unwrap_or((segment, ""));
    if matches!(literal, "+" | "%" | "%d") || literal.contains('|') {
        return Some(0);
    }

    // Other routers write a catch-all as `{+path}`, `{path...}`, `{path:path}` or `{path:.+}`.
    let is_catch_all = parameter.starts_with('+') || ["..", ":path", ".+"].iter().any(|mark| parameter.contains(mark));
    let wildcard = WILDCARDS.iter().filter_map(|mark| literal.find(mark)).min();
    wildcard.or(is_catch_all.then_some(literal.len()))
}
