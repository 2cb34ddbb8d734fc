//! A rule between routes: which responses a write outdates.

use std::{error::Error, fmt, str::FromStr};

use http::Method;

use super::rule_pattern::RulePattern;
use crate::middleware::request::{
    classify::is_unsafe,
    grpc_key::MethodPattern,
    route_pattern::{Parameters, RoutePattern},
};

/// A rule that names the routes which a write invalidates, for [`Invalidation::rule`](crate::Invalidation::rule).
///
/// This is the fallible form of [`Invalidation::route`](crate::Invalidation::route), for rules that come from a flag or a file. The
/// syntax is `[METHOD ]PATTERN=PATTERN,PATTERN`, and the list may be empty. Write a literal `=` or `,` as `%3D` or `%2C`.
///
/// ```
/// # use tower_singleflight::{Invalidation, middleware::Rule};
/// let rule: Rule = "PUT /articles/{slug}=/articles,/articles/{slug}".parse()?;
/// let invalidation = Invalidation::new().rule(rule).rule("/users/login=".parse()?);
/// assert!("/articles/{slug=/articles".parse::<Rule>().is_err());
/// # Ok::<(), tower_singleflight::middleware::InvalidRule>(())
/// ```
#[derive(Clone, Debug)]
pub struct Rule {
    pub(super) method: Option<Method>,
    pub(crate) write: RulePattern,
    pub(crate) reads: Vec<RulePattern>,
}

/// The error for a malformed [`Rule`].
#[derive(Clone, Debug)]
pub struct InvalidRule(String);

impl Rule {
    /// Returns a rule between HTTP routes. `write` may start with a method.
    pub(crate) fn of_routes(write: &str, reads: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, InvalidRule> {
        let (method, write) = match write.split_once(' ').filter(|_| !write.starts_with('/')) {
            Some((method, write)) => (Some(write_method(method)?), write.trim_start()),
            None => (None, write),
        };
        Self::new(method, write, reads, RulePattern::of_route)
    }

    /// Returns a rule between gRPC methods.
    pub(crate) fn of_methods(write: &str, reads: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, InvalidRule> {
        Self::new(Some(Method::POST), write, reads, RulePattern::of_method)
    }

    /// Parses `METHOD=METHOD,METHOD`, for gRPC.
    pub(crate) fn parse_methods(text: &str) -> Result<Self, InvalidRule> {
        let (write, reads) = sides(text)?;
        Self::of_methods(write, reads)
    }

    /// Returns the write and the reads of a rule between gRPC methods.
    pub(crate) fn methods(&self) -> (Option<MethodPattern>, Vec<MethodPattern>) {
        let method = |pattern: &RulePattern| MethodPattern::new(pattern.written.text());
        (method(&self.write), self.reads.iter().filter_map(method).collect())
    }

    /// Returns the write and the targets.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = &RulePattern> {
        [&self.write].into_iter().chain(&self.reads)
    }

    pub(super) fn has_method(&self, method: &Method) -> bool {
        self.method.as_ref().is_none_or(|own| own == method)
    }

    /// Returns whether a parameter of a target takes its value from the write. Patterns are pasted from the router, where the `{id}` of
    /// `/tasks/{id}` is not that of `/users/{id}`.
    pub(super) fn binds(&self, target: &RoutePattern, name: &str) -> bool {
        self.write.written.anchor_of(name).is_some_and(|anchor| target.anchor_of(name) == Some(anchor))
    }

    /// Returns the parameters of a write to a normalized path, or `None` if the rule does not apply to it.
    pub(super) fn covers<'a>(&'a self, method: &Method, path: &'a [u8]) -> Option<Parameters<'a>> {
        self.has_method(method).then(|| self.write.covers(path))?
    }

    fn new(
        method: Option<Method>,
        write: &str,
        reads: impl IntoIterator<Item: AsRef<str>>,
        parse: fn(&str) -> Result<RulePattern, &'static str>,
    ) -> Result<Self, InvalidRule> {
        let pattern = |text: &str| parse(text).map_err(|problem| InvalidRule(format!("{text:?} {problem}")));
        let write = pattern(write)?;
        let reads = reads.into_iter().map(|read| pattern(read.as_ref())).collect::<Result<_, _>>()?;
        Ok(Self { method, write, reads })
    }
}

impl FromStr for Rule {
    type Err = InvalidRule;

    fn from_str(text: &str) -> Result<Self, InvalidRule> {
        let (write, reads) = sides(text)?;
        Self::of_routes(write, reads)
    }
}

impl fmt::Display for InvalidRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for InvalidRule {}

fn sides(text: &str) -> Result<(&str, impl Iterator<Item = &str>), InvalidRule> {
    match text.split_once('=') {
        Some((write, reads)) if !reads.contains('=') => {
            Ok((write.trim(), reads.split(',').map(str::trim).filter(|read| !read.is_empty())))
        }
        _ => {
            Err(InvalidRule(format!("{text:?} is not one rule of the form `WRITE=READ,READ`, whose list may be empty")))
        }
    }
}

/// A rule for a method that the layer never treats as a write would silently do nothing.
fn write_method(name: &str) -> Result<Method, InvalidRule> {
    let is_capital = name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'-');
    let method = name.parse().ok().filter(|method| is_capital && is_unsafe(method));
    method.ok_or_else(|| {
        InvalidRule(format!("{name:?} is not a method that writes, in capitals, such as POST, PUT, PATCH or DELETE"))
    })
}
