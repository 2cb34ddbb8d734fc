//! Turns the rules of a layer into tags: those that a response has, and those that a write purges.
//!
//! The tag of a target is the hash of its pattern, with the values of the parameters that the write supplies. So a write purges one
//! tag per target, however many paths, queries and variants it covers. Replicas compare these hashes, so they must never change.

use std::borrow::Cow;

use http::{Method, request::Parts};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::rule::Rule;
use crate::{
    backend::Tag,
    key::Key,
    middleware::request::{
        route_pattern::{ENCODED_SLASH, Piece, RoutePattern, normalized},
        target::original,
    },
};

/// The name of the tag that all responses of a layer have. No path is like it.
const EVERYTHING: &[u8] = b"everything";

/// The rules of a layer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    /// A write without a rule outdates all responses.
    pub(super) everything: bool,
    /// The rules come from different layers, so one may be relative to a nested router that the layer of its target does not see.
    pub(super) spans_routers: bool,
    rules: Vec<Rule>,
    /// The distinct targets of all rules.
    targets: Vec<Target>,
}

/// A route that a rule outdates.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    pattern: RoutePattern,
    /// The parameters that the write supplies. The others match any value.
    bound: Vec<String>,
}

impl Rules {
    pub(crate) fn add(&mut self, rule: Rule) {
        for read in &rule.reads {
            let names = read.pieces().iter().filter_map(Piece::name);
            let bound = names.filter(|name| rule.write.has_parameter(name)).map(str::to_owned).collect();
            let target = Target { pattern: read.clone(), bound };
            if !self.targets.contains(&target) {
                self.targets.push(target);
            }
        }
        self.rules.push(rule);
    }

    /// Adds the rules of another layer.
    pub(super) fn include(&mut self, other: &Self) {
        self.everything |= other.everything;
        for rule in &other.rules {
            let is_same =
                |known: &Rule| known.method == rule.method && known.write == rule.write && known.reads == rule.reads;
            if !self.rules.iter().any(is_same) {
                self.add(rule.clone());
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.everything && self.rules.is_empty()
    }

    /// Gives the key of a read the tags of its response. They also count for a record that was stored without them.
    pub(crate) fn tag_key(&self, layer: &str, head: &Parts, key: Key) -> Key {
        let mut tags = Vec::from_iter(self.of_everything(layer));
        for path in paths(head) {
            self.add_target_tags(layer, b"", &path, &mut tags);
        }
        if self.spans_routers && !self.targets.is_empty() {
            let path = normalized(original(head).path());
            for end in (1..=path.len()).filter(|end| path.get(*end).is_none_or(|byte| *byte == b'/')) {
                let (prefix, rest) = path.split_at(end);
                self.add_target_tags(layer, prefix, if rest.is_empty() { b"/" } else { rest }, &mut tags);
            }
        }
        if tags.is_empty() {
            return key;
        }

        tags.extend(paths(head).map(|path| tag(layer, &path)));
        tags.sort_unstable();
        tags.dedup();
        key.with_tags(tags.iter().map(|tag| tag.0).collect())
    }

    /// Adds the tags of the targets that match `path` in a router that is nested at `prefix`.
    fn add_target_tags(&self, layer: &str, prefix: &[u8], path: &[u8], tags: &mut Vec<Tag>) {
        // Many servers show the same page with and without a trailing slash.
        let trimmed = path.strip_suffix(b"/");
        for Target { pattern, bound } in &self.targets {
            if let Some(mut parameters) = pattern.captures(path).or_else(|| pattern.captures(trimmed?)) {
                parameters.retain(|(name, _)| bound.iter().any(|bound| bound == name));
                tags.push(target_tag(layer, prefix, pattern, &parameters));
            }
        }
    }

    /// Returns the tags that the rules for a write purge, or `None` if it has no rule.
    pub(crate) fn of_write(&self, layer: &str, head: &Parts) -> Option<Vec<Tag>> {
        let applies = |method: &Option<Method>| method.as_ref().is_none_or(|method| *method == head.method);
        let prefix = self.spans_routers.then(|| nest_prefix(head)).flatten();
        let mut tags: Option<Vec<Tag>> = None;
        for path in paths(head).filter(|_| !self.rules.is_empty()) {
            for rule in self.rules.iter().filter(|rule| applies(&rule.method)) {
                if let Some(parameters) = rule.write.captures(&path) {
                    let tags = tags.get_or_insert_default();
                    for prefix in [&b""[..]].into_iter().chain(prefix.as_deref()) {
                        tags.extend(rule.reads.iter().map(|read| target_tag(layer, prefix, read, &parameters)));
                    }
                }
            }
        }
        tags
    }

    /// Returns the tag that a write without a rule purges, if there is one.
    pub(crate) fn of_everything(&self, layer: &str) -> Option<Tag> {
        self.everything.then(|| tag(layer, EVERYTHING))
    }

    /// Returns the tag of all responses for a path, or `None` if they do not have it.
    pub(crate) fn of_path(&self, layer: &str, path: &str) -> Option<Tag> {
        let path = normalized(path);
        let is_tagged = self.everything || self.targets.iter().any(|target| target.pattern.captures(&path).is_some());
        is_tagged.then(|| tag(layer, &path))
    }
}

/// Returns the path as the client sent it, and as a nested router sees it.
fn paths(head: &Parts) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let sent = original(head).path();
    let seen = Some(head.uri.path()).filter(|seen| *seen != sent);
    [sent].into_iter().chain(seen).map(normalized)
}

/// Returns what a nested router has removed from the path.
fn nest_prefix(head: &Parts) -> Option<Cow<'_, [u8]>> {
    let sent = original(head).path();
    let seen = head.uri.path();
    let prefix = sent.strip_suffix(seen).or((seen == "/").then_some(sent))?;
    (!prefix.is_empty()).then(|| normalized(prefix))
}

fn target_tag(layer: &str, prefix: &[u8], pattern: &RoutePattern, parameters: &[(&str, &[u8])]) -> Tag {
    let mut name = Vec::with_capacity(64);
    name.extend_from_slice(prefix);
    for piece in pattern.pieces() {
        let value = parameters.iter().find(|(name, _)| piece.name() == Some(name));
        name.extend_from_slice(match (piece, value) {
            (Piece::Literal(text), _) => text,
            (_, Some((_, value))) => value,
            (Piece::Segment(_), None) => b"{}",
            (Piece::Rest(_) | Piece::Suffix, None) => b"{*}",
        });
    }
    tag(layer, &name)
}

/// Every hit computes these, so the hash is a fast one. A collision only purges too much.
fn tag(layer: &str, name: &[u8]) -> Tag {
    // A handler receives `a%2Fb` and `a/b` as the same value of `{*rest}`.
    let name: Cow<'_, [u8]> = if name.contains(&ENCODED_SLASH) {
        name.iter().map(|&byte| if byte == ENCODED_SLASH { b'/' } else { byte }).collect()
    } else {
        name.into()
    };
    Tag(xxh3_64_with_seed(&name, xxh3_64(layer.as_bytes())))
}
