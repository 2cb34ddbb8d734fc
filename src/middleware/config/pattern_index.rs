//! Finds the few patterns that may cover a path, so that a request costs no more with hundreds of rules than with one.

use foldhash::HashMap;

use crate::middleware::request::route_pattern::RoutePattern;

/// A tree of path segments, with a number for each pattern.
///
/// It only narrows the search: it ignores empty segments and the text before a parameter, so the caller must still compare each
/// candidate with the path. A router such as `matchit` does not fit, because it finds only the best of several matches.
#[derive(Clone, Debug, Default)]
pub(super) struct PatternIndex {
    literals: HashMap<Box<[u8]>, Self>,
    /// For all segments with a parameter.
    parameter: Option<Box<Self>>,
    /// The patterns that end here.
    ending: Vec<usize>,
    /// The patterns that continue with a catch-all.
    open: Vec<usize>,
}

impl PatternIndex {
    pub(super) fn insert(&mut self, pattern: &RoutePattern, number: usize) {
        let mut node = self;
        for segment in segments(&pattern.shape()) {
            if segment.ends_with(b"{*}") {
                return node.open.push(number);
            }
            node = if segment.ends_with(b"{}") {
                node.parameter.get_or_insert_default()
            } else {
                node.literals.entry(segment.into()).or_default()
            };
        }
        node.ending.push(number);
    }

    /// Calls `visit` for at least all patterns that cover a normalized path, or that have it as their shape, in no particular order.
    pub(super) fn for_each_candidate(&self, path: &[u8], mut visit: impl FnMut(usize)) {
        self.walk(segments(path), &mut visit);
    }

    fn walk<'a>(&self, mut rest: impl Iterator<Item = &'a [u8]> + Clone, visit: &mut impl FnMut(usize)) {
        self.open.iter().copied().for_each(&mut *visit);
        let Some(segment) = rest.next() else { return self.ending.iter().copied().for_each(visit) };
        for child in [self.literals.get(segment), self.parameter.as_deref()].into_iter().flatten() {
            child.walk(rest.clone(), visit);
        }
    }
}

fn segments(path: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    path.split(|byte| *byte == b'/').filter(|segment| !segment.is_empty())
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::middleware::{config::rule_pattern::RulePattern, request::route_pattern::normalized};

    fn candidates(index: &PatternIndex, path: &[u8]) -> Vec<usize> {
        let mut numbers = Vec::new();
        index.for_each_candidate(path, |number| numbers.push(number));
        numbers
    }

    /// Fails if a rule is overlooked that a comparison with every pattern finds.
    #[test]
    fn index_finds_each_pattern_that_covers_a_path() {
        let mut random = StdRng::seed_from_u64(0);
        let mut any_path = |segments: &[&str]| -> String {
            let length = random.random_range(1..5);
            (0..length).map(|_| format!("/{}", segments[random.random_range(0..segments.len())])).collect()
        };
        let segments = ["", "a", "b", "%61", "a%2Fb", "%7B%7D", "%7B%2A%7D", "{x}", "{y}", "a{z}", "{*r}", "a{*r}"];
        let routes = (0..400).filter_map(|_| RulePattern::of_route(&any_path(&segments)).ok());
        let methods = ["/a/b", "/a/a*", "/a/*"].map(|method| RulePattern::of_method(method).unwrap());
        let patterns: Vec<_> = routes.chain(methods).collect();
        let mut index = PatternIndex::default();
        patterns.iter().enumerate().for_each(|(number, pattern)| index.insert(&pattern.written, number));

        let mut matches = 0;
        for _ in 0..1000 {
            let path = any_path(&["", "a", "b", "ab", "a%2Fb", "{}", "{*}"]);
            let path = normalized(&path);
            let found = candidates(&index, &path);
            for (number, pattern) in patterns.iter().enumerate().filter(|(_, pattern)| pattern.covers(&path).is_some())
            {
                assert!(found.contains(&number), "{pattern:?} covers {}", path.escape_ascii());
                matches += 1;
            }
        }
        assert!(matches > 1000, "{matches}");
        for (number, pattern) in patterns.iter().enumerate() {
            assert!(candidates(&index, &pattern.written.shape()).contains(&number), "{pattern:?}");
        }
    }

    /// Fails if a common prefix or a leading parameter makes a request compare all patterns.
    #[test]
    fn index_leaves_one_of_many_similar_patterns() {
        for route in ["/N/{id}", "/api/v1/N", "/{tenant}/N/{*rest}", "/api/{tenant}/items/{id}/N"] {
            let route = |number: usize| route.replace('N', &number.to_string());
            let mut index = PatternIndex::default();
            (0..200).for_each(|number| index.insert(&RoutePattern::of_route(&route(number)).unwrap(), number));

            assert_eq!(candidates(&index, route(7).replace(['{', '*', '}'], "").as_bytes()), [7]);
        }
    }
}
