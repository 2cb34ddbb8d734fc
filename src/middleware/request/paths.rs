//! The paths under which rules know a request.

use std::borrow::Cow;

use http::request::Parts;

use super::{route_pattern::normalized, target::original};

/// The path of a request as the client sent it, and as a nested router sees it.
#[derive(Clone, Copy)]
pub(crate) struct Paths<'a> {
    pub(crate) sent: &'a str,
    pub(crate) seen: &'a str,
}

impl<'a> Paths<'a> {
    pub(crate) fn of(head: &'a Parts) -> Self {
        Self { sent: original(head).path(), seen: head.uri.path() }
    }

    /// Returns the distinct paths, percent-decoded.
    pub(crate) fn normalized(self) -> impl Iterator<Item = Cow<'a, [u8]>> {
        [self.sent].into_iter().chain((self.seen != self.sent).then_some(self.seen)).map(normalized)
    }

    /// Returns what a nested router has removed from the path.
    pub(crate) fn nest_prefix(self) -> Option<Cow<'a, [u8]>> {
        let prefix = self.sent.strip_suffix(self.seen).or((self.seen == "/").then_some(self.sent))?;
        (!prefix.is_empty()).then(|| normalized(prefix))
    }
}
