//! The access under which a response was stored, and who else may use that response. See `docs/internals/nesting.md`.

use std::fmt::Write;

use bytes::Bytes;

/// The start of an encoded [`Mark`].
pub(super) const MARK: &str = "sf-access-";

/// Precedes each cookie name in [`IgnoredCredentials`].
const COOKIE: u8 = b'.';

/// How a request has reached a layer. Requests that differ in this may have passed different permission checks.
#[derive(Clone, Copy)]
pub(crate) struct Access<'a> {
    pub(crate) depth: usize,
    pub(crate) route: u64,
    pub(crate) ignored: &'a IgnoredCredentials,
}

impl Access<'_> {
    pub(super) fn mark(self) -> Mark {
        Mark { route: self.route, ignored: self.ignored.clone() }
    }

    /// Returns a name that no other access has. It is part of keys and notes that replicas share.
    pub(crate) fn name(self) -> String {
        format!("{} at depth {}", self.mark().encode(), self.depth)
    }
}

/// What a response records of its access, beside the depth.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    route: u64,
    ignored: IgnoredCredentials,
}

impl Mark {
    /// The text is a valid header name, because it is stored among those.
    pub(super) fn encode(&self) -> String {
        let ignored = String::from_utf8_lossy(&self.ignored.0);
        let mut text = String::with_capacity(32 + ignored.len());
        write!(text, "{MARK}{:x}-{ignored}", self.route).expect("writing to a string cannot fail");
        text
    }

    /// Parses `text`, which is a slice of `payload`.
    pub(super) fn decode(text: &str, payload: &Bytes) -> Option<Self> {
        let (route, ignored) = text.strip_prefix(MARK)?.split_once('-')?;
        let ignored = IgnoredCredentials(payload.slice_ref(ignored.as_bytes()));
        Some(Self { route: u64::from_str_radix(route, 16).ok()?, ignored })
    }

    #[inline]
    pub(super) fn admits(&self, access: Access<'_>) -> bool {
        self.route == access.route && (self.ignored == *access.ignored || access.ignored.extends(&self.ignored))
    }
}

/// The credentials that a layer ignores, as the text that is stored, so that a hit only compares bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IgnoredCredentials(Bytes);

impl IgnoredCredentials {
    /// `headers` is a hash of the settings for headers, or `None` for the defaults.
    pub(crate) fn new<'c>(headers: Option<u64>, cookies: impl IntoIterator<Item = &'c str>) -> Self {
        let mut text = headers.map(|hash| format!("{hash:x}")).unwrap_or_default();
        for name in cookies {
            text.push(COOKIE.into());
            for byte in name.bytes() {
                match byte {
                    b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'*' => text.push(byte.into()),
                    _ => write!(text, "%{byte:02x}").expect("writing to a string cannot fail"),
                }
            }
        }
        Self(text.into())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether these are the same headers as those of `other`, and at least its cookies.
    fn extends(&self, other: &Self) -> bool {
        let [mut own, mut other] = [self, other].map(|ignored| ignored.0.split(|byte| *byte == COOKIE));
        let covers = |pattern: &[u8], name: &[u8]| match pattern.strip_suffix(b"*") {
            Some(prefix) => name.strip_suffix(b"*").unwrap_or(name).starts_with(prefix),
            None => name == pattern,
        };
        own.next() == other.next() && other.all(|name| own.clone().any(|pattern| covers(pattern, name)))
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    /// Fails if the stored text changes.
    #[test]
    fn mark_is_a_header_name_in_lower_case() {
        let ignored = IgnoredCredentials::new(Some(0xab), ["_ga_*", "A.b[%]"]);
        let text = Access { depth: 1, route: 0x1f, ignored: &ignored }.mark().encode();

        assert_eq!(text, "sf-access-1f-ab._ga_*.%41%2eb%5b%25%5d");
        assert_eq!(HeaderName::try_from(&text).unwrap().as_str(), text);
    }
}
