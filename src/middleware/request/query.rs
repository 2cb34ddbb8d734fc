//! The parameters of a query.

use std::borrow::Cow;

use percent_encoding::percent_decode;

/// The parameters of a query, and which of them are part of the key.
#[derive(Clone, Debug)]
pub(super) struct SelectedQuery<'a>(Vec<Parameter<'a>>);

#[derive(Clone, Debug)]
struct Parameter<'a> {
    pair: &'a str,
    is_listed: bool,
    /// The [`precision`] of the name that ignores it.
    ignored: Option<usize>,
}

impl<'a> SelectedQuery<'a> {
    pub(super) fn all(query: &'a str) -> Self {
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        Self(pairs.map(|pair| Parameter { pair, is_listed: true, ignored: None }).collect())
    }

    pub(super) fn ignore(&mut self, names: &[impl AsRef<str>]) {
        for parameter in &mut self.0 {
            parameter.ignored = parameter.ignored.max(precision(parameter.pair, names));
        }
    }

    /// Replaces an earlier list. An ignored parameter counts again, unless it was ignored by a more precise name.
    pub(super) fn only(&mut self, names: &[impl AsRef<str>]) {
        for parameter in &mut self.0 {
            let listed = precision(parameter.pair, names);
            parameter.is_listed = listed.is_some();
            parameter.ignored.take_if(|ignored| listed >= Some(*ignored));
        }
    }

    pub(super) fn sort(&mut self) {
        self.0.sort_by_cached_key(|parameter| name(parameter.pair));
    }

    /// Returns the query as it appears in the key.
    pub(super) fn text(&self) -> String {
        let mut text = String::with_capacity(self.0.iter().map(|parameter| parameter.pair.len() + 1).sum());
        for parameter in self.0.iter().filter(|parameter| parameter.is_listed && parameter.ignored.is_none()) {
            text.extend([parameter.pair, "&"]);
        }
        text.pop();
        text
    }
}

/// Ranks the best of the names that match a parameter: a whole name, or else the longest prefix.
fn precision(pair: &str, names: &[impl AsRef<str>]) -> Option<usize> {
    let name = name(pair);
    let rank = |pattern: &str| match pattern.as_bytes() {
        [prefix @ .., b'*'] => name.starts_with(prefix).then_some(prefix.len()),
        whole => (*name == *whole).then_some(usize::MAX),
    };
    names.iter().filter_map(|pattern| rank(pattern.as_ref())).max()
}

/// Returns the name of a parameter, decoded as a handler does it: `%70age=2` is a `page`.
fn name(pair: &str) -> Cow<'_, [u8]> {
    let end = pair.bytes().position(|byte| byte == b'=').unwrap_or(pair.len());
    decoded(&pair.as_bytes()[..end])
}

/// Decodes `application/x-www-form-urlencoded`. Bytes that are not a valid escape stand for themselves.
pub(crate) fn decoded(bytes: &[u8]) -> Cow<'_, [u8]> {
    if !bytes.iter().any(|byte| matches!(byte, b'%' | b'+')) {
        return bytes.into();
    }
    // A plus is a space, but `%2B` is a plus.
    let spaced: Vec<_> = bytes.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
    percent_decode(&spaced).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a name is decoded differently, which would change keys and tags.
    #[test]
    fn malformed_escape_stands_for_itself() {
        for (encoded, expected) in
            [("%zz", "%zz"), ("%", "%"), ("%2", "%2"), ("+a++%2B+", " a  + "), ("%2F%2f", "//"), ("%%41%+1", "%A% 1")]
        {
            assert_eq!(decoded(encoded.as_bytes()), expected.as_bytes(), "{encoded}");
        }
    }
}
