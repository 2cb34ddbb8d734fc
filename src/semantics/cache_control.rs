//! The directives of `Cache-Control` (RFC 9111 §5.2, RFC 5861).
//!
//! Invalid directives are read in the safe way. A directive that restricts counts with any argument. A directive that
//! allows something counts only if it is valid. "If directives conflict [..], the most restrictive directive should be
//! honored" (§4.2.1).

use std::time::Duration;

use http::{
    HeaderMap, HeaderName,
    header::{CACHE_CONTROL, PRAGMA},
};

use super::{
    directives::{Argument, parse_line},
    targeted::targeted_directives,
};

/// The part of a response to which `private` or `no-cache` applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The directive is absent.
    #[default]
    Nothing,
    /// These headers only.
    Headers(Vec<HeaderName>),
    WholeResponse,
}

impl Scope {
    fn headers(&self) -> &[HeaderName] {
        match self {
            Self::Headers(names) => names,
            Self::Nothing | Self::WholeResponse => &[],
        }
    }

    /// Adds one occurrence of the directive. Without a valid list of headers it applies to the whole response.
    fn add(&mut self, argument: &Argument<'_>) {
        match (&mut *self, argument.header_names()) {
            (Self::WholeResponse, _) => {}
            (_, None) => *self = Self::WholeResponse,
            (Self::Nothing, Some(names)) => *self = Self::Headers(names),
            (Self::Headers(known), Some(names)) => known.extend(names),
        }
    }
}

/// The cache directives of a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResponseDirectives {
    pub(crate) no_store: bool,
    pub(crate) no_cache: Scope,
    pub(crate) private: Scope,
    pub(crate) public: bool,
    /// Zero if the argument is invalid.
    pub(crate) max_age: Option<Duration>,
    /// Zero if the argument is invalid.
    pub(crate) s_maxage: Option<Duration>,
    pub(crate) must_revalidate: bool,
    pub(crate) proxy_revalidate: bool,
    pub(crate) must_understand: bool,
    pub(crate) stale_while_revalidate: Option<Duration>,
    pub(crate) stale_if_error: Option<Duration>,
    /// A valid directive allows to share the response to a request with `Authorization` (§3.5). An invalid `s-maxage`
    /// or `must-revalidate` restricts the response without allowing this.
    pub(crate) allows_authorization: bool,
    /// A targeted header replaces `Cache-Control` and `Expires` (RFC 9213 §2.2).
    pub(crate) is_targeted: bool,
}

impl ResponseDirectives {
    /// Reads the first valid header of `targets`, or `Cache-Control` if there is none (RFC 9213 §2.2).
    pub(crate) fn of(headers: &HeaderMap, targets: &[HeaderName]) -> Self {
        let mut directives = Self::default();
        if let Some(targeted) = targets.iter().find_map(|target| targeted_directives(headers, target)) {
            directives.is_targeted = true;
            for directive in targeted {
                directives.add(directive.name(), &directive.argument());
            }
        } else {
            for_each_directive(headers, &CACHE_CONTROL, |name, argument| directives.add(name, argument));
        }
        directives
    }

    /// "A cache MUST NOT generate a stale response if it is prohibited by an explicit in-protocol directive" (§4.2.4).
    pub(crate) fn never_stale(&self) -> bool {
        self.must_revalidate || self.proxy_revalidate || self.s_maxage.is_some()
    }

    /// Returns the directives that remain after "forwarding it for validation and receiving a successful response" (§5.2.2.4).
    pub(crate) fn after_validation(&self) -> Self {
        let no_cache = if self.no_cache == Scope::WholeResponse { Scope::Nothing } else { self.no_cache.clone() };
        Self { no_cache, ..self.clone() }
    }

    /// Returns the headers that other clients must not receive: the arguments of `private` and `no-cache`.
    pub(crate) fn excluded_headers(&self) -> impl Iterator<Item = &HeaderName> {
        [&self.private, &self.no_cache].into_iter().flat_map(Scope::headers)
    }

    fn add(&mut self, name: &[u8], argument: &Argument<'_>) {
        match name {
            // This directive can override `no-store` (§5.2.2.3), so an invalid one counts as `no-store`.
            b"must-understand" if *argument == Argument::Absent => self.must_understand = true,
            b"no-store" | b"must-understand" => self.no_store = true,
            b"no-cache" => self.no_cache.add(argument),
            b"private" => self.private.add(argument),
            b"max-age" => add_seconds(&mut self.max_age, argument.seconds()),
            b"s-maxage" => add_seconds(&mut self.s_maxage, argument.seconds()),
            b"must-revalidate" => self.must_revalidate = true,
            b"proxy-revalidate" => self.proxy_revalidate = true,
            b"stale-while-revalidate" => add_seconds(&mut self.stale_while_revalidate, argument.seconds()),
            b"stale-if-error" => add_seconds(&mut self.stale_if_error, argument.seconds()),
            b"public" => self.public |= *argument == Argument::Absent,
            // "A cache MUST ignore unrecognized cache directives" (§5.2.3).
            _ => {}
        }
        // "In this specification, the following response directives have such an effect: must-revalidate [..], public
        // [..], and s-maxage" (§3.5).
        self.allows_authorization |= match name {
            b"public" | b"must-revalidate" => *argument == Argument::Absent,
            b"s-maxage" => argument.seconds().is_some(),
            _ => false,
        };
    }
}

/// The cache directives of a request (§5.2.1). "Caches MAY implement them, but are not required to."
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RequestDirectives {
    pub(crate) no_store: bool,
    pub(crate) no_cache: bool,
    pub(crate) max_age: Option<Duration>,
    /// [`Duration::MAX`] if the directive has no argument: the client accepts any age.
    pub(crate) max_stale: Option<Duration>,
    pub(crate) min_fresh: Option<Duration>,
    pub(crate) stale_if_error: Option<Duration>,
}

impl RequestDirectives {
    /// Reads `Cache-Control`. Without that header, `Pragma: no-cache` means the same as `Cache-Control: no-cache`.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let mut directives = Self::default();
        if headers.contains_key(CACHE_CONTROL) {
            for_each_directive(headers, &CACHE_CONTROL, |name, argument| directives.add(name, argument));
        } else {
            for_each_directive(headers, &PRAGMA, |name, _| directives.no_cache |= name == b"no-cache");
        }
        directives
    }

    fn add(&mut self, name: &[u8], argument: &Argument<'_>) {
        match name {
            b"no-store" => self.no_store = true,
            b"no-cache" => self.no_cache = true,
            b"max-age" => add_seconds(&mut self.max_age, argument.seconds()),
            b"max-stale" if *argument == Argument::Absent => add_seconds(&mut self.max_stale, Some(Duration::MAX)),
            b"max-stale" => add_seconds(&mut self.max_stale, argument.seconds()),
            // The largest value is the most restrictive one.
            b"min-fresh" => self.min_fresh = self.min_fresh.max(Some(argument.seconds().unwrap_or(Duration::MAX))),
            b"stale-if-error" => add_seconds(&mut self.stale_if_error, argument.seconds()),
            _ => {}
        }
    }
}

/// Calls `f` with the name in lower case and the argument of each directive, on all lines of a header.
fn for_each_directive(headers: &HeaderMap, header: &HeaderName, mut f: impl FnMut(&[u8], &Argument<'_>)) {
    for line in headers.get_all(header) {
        for (name, argument) in parse_line(line.as_bytes()) {
            f(&name.to_ascii_lowercase(), &argument);
        }
    }
}

/// Adds one occurrence of a directive with seconds. Invalid and conflicting values count as zero: "either the first
/// occurrence should be used or the response should be considered stale" (§4.2.1), and the first could be the longest.
fn add_seconds(known: &mut Option<Duration>, seconds: Option<Duration>) {
    let seconds = seconds.unwrap_or(Duration::ZERO);
    let conflicts = known.is_some_and(|known| known != seconds);
    *known = Some(if conflicts { Duration::ZERO } else { seconds });
}

#[cfg(test)]
mod tests;
