//! The patterns in invalidation rules. They are parsed once, and compared with paths after percent-decoding.

use std::borrow::Cow;

use super::{grpc_key::MethodPattern, pattern::is_valid, query::decoded};

/// A route in axum's syntax, or a gRPC method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoutePattern(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// In the form of [`normalized`].
    Literal(Vec<u8>),
    /// `{name}`: the rest of a segment.
    Segment(String),
    /// `{*name}`: the rest of the path.
    Rest(String),
    /// The `*` after the prefix of a gRPC method, which may match nothing.
    Suffix,
}

/// The names of parameters, and their values in a path.
pub(crate) type Parameters<'a> = Vec<(&'a str, &'a [u8])>;

impl RoutePattern {
    /// Returns `None` if the route is malformed, or could never match what its author meant.
    pub(crate) fn of_route(mut route: &str) -> Option<Self> {
        // `/:id`, `/<id>` and `/*rest` are parameters in other routers, and in axum before 0.8.
        let is_foreign = route.contains("/:") || route.contains("/*") || route.contains("/<");
        if !is_valid(route) || is_foreign || route.contains(['?', '#']) || route.contains(char::is_whitespace) {
            return None;
        }

        let mut pattern = Self(Vec::new());
        while let Some(at) = route.find(['{', '}']) {
            let (brace, after) = route[at..].split_at(1);
            if let Some(after) = after.strip_prefix(brace) {
                pattern.push_literal(&route[..=at]);
                route = after;
                continue;
            }
            pattern.push_literal(&route[..at]);
            let (name, after) = after.split_once('}')?;
            if pattern.has_parameter(name.trim_start_matches('*')) {
                return None;
            }
            pattern.0.push(
                name.strip_prefix('*').map_or_else(|| Piece::Segment(name.into()), |name| Piece::Rest(name.into())),
            );
            route = after;
        }
        pattern.push_literal(route);
        Some(pattern)
    }

    /// Returns `None` if `method` is not like `/package.Service/Method` or `/package.Service/Get*`.
    pub(crate) fn of_method(method: &str) -> Option<Self> {
        MethodPattern::new(method)?;
        let mut pattern = Self(Vec::new());
        pattern.push_literal(method.trim_end_matches('*'));
        pattern.0.extend(method.ends_with('*').then_some(Piece::Suffix));
        Some(pattern)
    }

    /// The inverse of [`of_method`](Self::of_method).
    pub(crate) fn to_method(&self) -> Option<MethodPattern> {
        match self.pieces() {
            [Piece::Literal(path)] => MethodPattern::new(&String::from_utf8_lossy(path)),
            [Piece::Literal(path), Piece::Suffix] => MethodPattern::new(&(String::from_utf8_lossy(path) + "*")),
            _ => None,
        }
    }

    fn push_literal(&mut self, text: &str) {
        if !text.is_empty() {
            self.0.push(Piece::Literal(normalized(text).into_owned()));
        }
    }

    pub(crate) fn pieces(&self) -> &[Piece] {
        &self.0
    }

    pub(crate) fn has_parameter(&self, name: &str) -> bool {
        self.0.iter().any(|piece| piece.name() == Some(name))
    }

    /// Returns the parameters in a [`normalized`] path, or `None` if it does not match.
    pub(crate) fn captures<'a>(&'a self, mut path: &'a [u8]) -> Option<Parameters<'a>> {
        let mut parameters = Vec::new();
        for piece in &self.0 {
            let (name, end) = match piece {
                Piece::Literal(text) => {
                    path = path.strip_prefix(text.as_slice())?;
                    continue;
                }
                Piece::Suffix => return Some(parameters),
                Piece::Segment(name) => (name, path.iter().position(|byte| *byte == b'/').unwrap_or(path.len())),
                Piece::Rest(name) => (name, path.len()),
            };
            if end == 0 {
                return None;
            }
            parameters.push((name.as_str(), &path[..end]));
            path = &path[end..];
        }
        path.is_empty().then_some(parameters)
    }
}

impl Piece {
    /// Returns the name of a parameter.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Segment(name) | Self::Rest(name) => Some(name),
            Self::Literal(_) | Self::Suffix => None,
        }
    }
}

/// Stands for an encoded slash, which separates no segments. UTF-8 never contains this byte.
pub(crate) const ENCODED_SLASH: u8 = 0xff;

/// Returns a path without its percent-encoding, so that all spellings that reach a handler as one value are equal.
pub(crate) fn normalized(path: &str) -> Cow<'_, [u8]> {
    if !path.contains('%') {
        return path.as_bytes().into();
    }
    // In a path, a plus is no space.
    let path = path.replace('+', "%2B");
    let segment =
        |text: &str| decoded(text.as_bytes()).map(|byte| if byte == b'/' { ENCODED_SLASH } else { byte }).collect();
    path.split('/').map(segment).collect::<Vec<Vec<u8>>>().join(&b'/').into()
}
