//! The route of a request, and the name under which it is reported.

use std::borrow::Cow;

use http::{request::Parts, uri::PathAndQuery};

use super::target::original;
use crate::{middleware::response::semantics::ResponseSemantics, semantics::grpc::message::is_grpc};

/// The number of segments in a name that is derived from a path.
const MAX_SEGMENTS: usize = 3;

/// A longer segment is probably a token or a title.
const MAX_WORD: usize = 24;

/// The maximum length of the path of a gRPC method.
const MAX_METHOD: usize = 200;

/// Returns the route of a request, and whether the application has declared it.
pub(crate) fn route_name(head: &Parts, semantics: ResponseSemantics) -> (Cow<'_, str>, bool) {
    let path = original(head).path();
    if is_method(head, semantics) {
        return (path.into(), false);
    }
    whole_route(head).map_or_else(|| (pattern_of(path).into(), false), |route| (route.into(), true))
}

/// A client chooses the path, so only one that a `.proto` file could define becomes a name.
fn is_method(head: &Parts, semantics: ResponseSemantics) -> bool {
    let is_plain = |path: &str| {
        path.len() <= MAX_METHOD && path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte))
    };
    matches!(semantics, ResponseSemantics::Grpc(_)) && is_grpc(&head.headers) && is_plain(original(head).path())
}

/// The route of a request whose head is gone by the time that a warning needs its [name](route_name). Making one allocates nothing.
#[derive(Clone)]
pub(crate) enum KeptRoute {
    #[cfg(feature = "axum")]
    Declared(axum::extract::MatchedPath),
    Method(Option<PathAndQuery>),
    Path(Option<PathAndQuery>),
}

impl KeptRoute {
    pub(crate) fn of(head: &Parts, semantics: ResponseSemantics) -> Self {
        let path = || original(head).path_and_query().cloned();
        if is_method(head, semantics) {
            return Self::Method(path());
        }
        #[cfg(feature = "axum")]
        if let Some(route) = head.extensions.get::<axum::extract::MatchedPath>() {
            return Self::Declared(route.clone());
        }
        Self::Path(path())
    }

    pub(crate) fn name(&self) -> Cow<'_, str> {
        match self {
            #[cfg(feature = "axum")]
            Self::Declared(route) => without_catch_alls(route.as_str()).into(),
            Self::Method(path) => path.as_ref().map_or("", PathAndQuery::path).into(),
            Self::Path(path) => pattern_of(path.as_ref().map_or("", PathAndQuery::path)).into(),
        }
    }
}

/// Returns the matched route as a rule names it, with the prefixes of nested routers.
pub(crate) fn whole_route(head: &Parts) -> Option<&str> {
    declared_route(head).map(without_catch_alls)
}

/// A router behind a catch-all receives the whole path, but axum still appends its route to the catch-all.
fn without_catch_alls(mut route: &str) -> &str {
    while let Some(end) = route.find("/{*").and_then(|start| Some(start + route[start..].find("}/")?)) {
        route = &route[end + 1..];
    }
    route
}

/// Returns the route that a router has matched.
#[cfg(feature = "axum")]
pub(super) fn declared_route(head: &Parts) -> Option<&str> {
    head.extensions.get().map(axum::extract::MatchedPath::as_str)
}

#[cfg(not(feature = "axum"))]
pub(super) fn declared_route(_: &Parts) -> Option<&str> {
    None
}

/// Guesses the route of a path, without the ids and tokens in it.
fn pattern_of(path: &str) -> String {
    let is_version = |segment: &str| segment.strip_prefix('v').is_some_and(|number| number.parse::<u8>().is_ok());
    let is_letter = |byte: u8| byte.is_ascii_lowercase() || matches!(byte, b'-' | b'_' | b'.');
    let is_word = |segment: &str| segment.len() <= MAX_WORD && segment.bytes().all(is_letter) || is_version(segment);

    let mut pattern = String::with_capacity(32);
    for (index, segment) in path.strip_prefix('/').unwrap_or(path).splitn(MAX_SEGMENTS + 1, '/').enumerate() {
        pattern.push('/');
        // Users copy these names into rules, where a wildcard would not match a mere trailing slash.
        if index == MAX_SEGMENTS && !segment.is_empty() {
            pattern.push('*');
            break;
        }
        pattern.push_str(if is_word(segment) { segment } else { "{id}" });
    }
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_grpc_path_is_a_name() {
        for (path, name) in [("/shop.Prices/Get_2", "/shop.Prices/Get_2"), ("/a/b\"}\\\u{85}", "/a/{id}")] {
            let request = http::Request::post(path).header("content-type", "application/grpc").body(()).unwrap();
            let (head, semantics) = (request.into_parts().0, ResponseSemantics::Grpc(Default::default()));
            assert_eq!(route_name(&head, semantics).0, name);
            assert_eq!(KeptRoute::of(&head, semantics).name(), name);
        }
    }

    #[test]
    fn pattern_contains_no_id() {
        for (path, pattern) in [
            ("/", "/"),
            ("", "/"),
            ("/products/7", "/products/{id}"),
            ("/api/v2/users/7/orders", "/api/v2/users/*"),
            ("/api/users/7/", "/api/users/{id}/"),
            ("/reset/XyZabc", "/reset/{id}"),
            ("/users/ada%40a.test/", "/users/{id}/"),
            ("/blog/a-title-that-is-longer-than-a-word", "/blog/{id}"),
        ] {
            assert_eq!(pattern_of(path), pattern);
        }
    }
}
