//! Entity tags and modification dates (RFC 9110 §8.8).

use std::time::{Duration, SystemTime};

use http::{
    HeaderMap, HeaderName,
    header::{DATE, ETAG, LAST_MODIFIED},
};

use super::{date, headers::single_line};

/// An entity tag (§8.8.3). A backslash in it is not an escape.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntityTag<'a> {
    is_weak: bool,
    opaque_tag: &'a [u8],
}

impl<'a> EntityTag<'a> {
    pub(crate) fn parse(text: &'a [u8]) -> Option<Self> {
        match Self::take(text)? {
            (tag, []) => Some(tag),
            _ => None,
        }
    }

    /// Returns the tag of a message, or `None` if it is missing, repeated or invalid.
    pub(crate) fn of(headers: &'a HeaderMap) -> Option<Self> {
        Self::parse(single_value(headers, &ETAG)?)
    }

    /// Parses one line of a list of tags. Returns `None` if any part of it is invalid.
    pub(crate) fn parse_list(mut rest: &'a [u8]) -> Option<Vec<Self>> {
        let mut tags = Vec::new();
        loop {
            while let [b' ' | b'\t' | b',', after @ ..] = rest {
                rest = after;
            }
            if rest.is_empty() {
                return Some(tags);
            }
            let (tag, after) = Self::take(rest)?;
            tags.push(tag);
            rest = after.trim_ascii_start();
            if !matches!(rest, [] | [b',', ..]) {
                return None;
            }
        }
    }

    fn take(text: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (is_weak, text) = text.strip_prefix(b"W/").map_or((false, text), |text| (true, text));
        let text = text.strip_prefix(b"\"")?;
        let end = text.iter().position(|byte| !matches!(byte, 0x21 | 0x23..=0x7e | 0x80..))?;
        let (opaque_tag, rest) = text.split_at(end);
        Some((Self { is_weak, opaque_tag }, rest.strip_prefix(b"\"")?))
    }

    pub(crate) fn is_strong(&self) -> bool {
        !self.is_weak
    }

    /// "two entity tags are equivalent if both are not weak and their opaque-tags match character-by-character"
    /// (§8.8.3.2).
    pub(crate) fn strongly_equals(&self, other: &Self) -> bool {
        !self.is_weak && self == other
    }

    /// "two entity tags are equivalent if their opaque-tags match character-by-character, regardless of either or both
    /// being tagged as "weak"" (§8.8.3.2).
    pub(crate) fn weakly_equals(&self, other: &Self) -> bool {
        self.opaque_tag == other.opaque_tag
    }

    /// Returns whether this is the tag of `original` with the suffix for a content coding, such as `"a-gzip"` for `"a"`.
    pub(crate) fn is_compressed(&self, original: &Self, coding: &[u8]) -> bool {
        let suffix = self.opaque_tag.strip_prefix(original.opaque_tag);
        suffix.and_then(|suffix| suffix.strip_prefix(b"-")) == Some(coding)
    }
}

/// Returns whether a message has a validator, even an invalid one.
pub(crate) fn has_validator(headers: &HeaderMap) -> bool {
    headers.contains_key(ETAG) || headers.contains_key(LAST_MODIFIED)
}

/// Returns the value of a header that has exactly one line, without surrounding whitespace.
pub(crate) fn single_value<'a>(headers: &'a HeaderMap, header: &HeaderName) -> Option<&'a [u8]> {
    Some(single_line(headers, header)?.as_bytes().trim_ascii())
}

/// Returns the date in a header, or `None` if it is missing, repeated or invalid.
pub(crate) fn date_header(headers: &HeaderMap, header: &HeaderName, now: SystemTime) -> Option<SystemTime> {
    date::parse(single_value(headers, header)?, now)
}

/// Returns whether `Last-Modified` is a strong validator (§8.8.2.2). It is if the message was generated at least one
/// second later: the representation can change twice within one second.
pub(crate) fn is_last_modified_strong(headers: &HeaderMap, now: SystemTime) -> bool {
    let (modified, date) = (date_header(headers, &LAST_MODIFIED, now), date_header(headers, &DATE, now));
    let (Some(modified), Some(date)) = (modified, date) else { return false };
    date.duration_since(modified).is_ok_and(|difference| difference >= Duration::from_secs(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::semantics::headers::headers_of;

    #[test]
    fn tag_is_parsed_by_the_grammar() {
        let tag = |is_weak, opaque_tag| Some(EntityTag { is_weak, opaque_tag });
        let table: [(&[u8], Option<EntityTag<'_>>); 14] = [
            (b"\"xyzzy\"", tag(false, b"xyzzy")),
            (b"W/\"xyzzy\"", tag(true, b"xyzzy")),
            (b"\"\"", tag(false, b"")),
            (b"\"a,b\"", tag(false, b"a,b")),
            (b"\"a\\\"", tag(false, b"a\\")),
            (b"\"\xff\"", tag(false, b"\xff")),
            (b"", None),
            (b"*", None),
            (b"xyzzy", None),
            (b"w/\"xyzzy\"", None),
            (b"W\"xyzzy\"", None),
            (b"\"xyzzy", None),
            (b"\"a b\"", None),
            (b"\"a\"b", None),
        ];
        for (text, expected) in table {
            assert_eq!(EntityTag::parse(text), expected, "{}", text.escape_ascii());
        }
    }

    #[test]
    fn list_of_tags_is_valid_or_none() {
        let opaque = |text: &'static str| {
            EntityTag::parse_list(text.as_bytes()).map(|tags| tags.iter().map(|tag| tag.opaque_tag).collect::<Vec<_>>())
        };
        assert_eq!(opaque(""), Some(vec![]));
        assert_eq!(opaque("\"a,b\" ,\t,W/\"c\","), Some(vec![&b"a,b"[..], b"c"]));
        assert_eq!(opaque("\"a\" \"b\""), None);
        assert_eq!(opaque("\"a\", b"), None);
        assert_eq!(opaque("*"), None);
    }

    /// The table of §8.8.3.2.
    #[test]
    fn weak_tag_equals_another_tag_only_weakly() {
        let tag = |text: &'static str| EntityTag::parse(text.as_bytes()).unwrap();
        let table = [
            ("W/\"1\"", "W/\"1\"", false, true),
            ("W/\"1\"", "W/\"2\"", false, false),
            ("W/\"1\"", "\"1\"", false, true),
            ("\"1\"", "W/\"1\"", false, true),
            ("\"1\"", "\"1\"", true, true),
        ];
        for (a, b, strong, weak) in table {
            assert_eq!(tag(a).strongly_equals(&tag(b)), strong, "{a} {b}");
            assert_eq!(tag(a).weakly_equals(&tag(b)), weak, "{a} {b}");
        }
    }

    #[test]
    fn repeated_tag_is_invalid() {
        let tag = ("etag", "\"a\"");
        assert_eq!(EntityTag::of(&headers_of(&[])), None);
        assert_eq!(EntityTag::of(&headers_of(&[tag])), EntityTag::parse(b"\"a\""));
        assert_eq!(EntityTag::of(&headers_of(&[tag, tag])), None);
    }

    /// Fails if a date within the same second as `Date`, or without `Date`, is strong.
    #[test]
    fn last_modified_is_strong_one_second_before_date() {
        let strong = |modified: &str, date: Option<&str>| {
            let mut headers = headers_of(&[("last-modified", modified)]);
            headers.extend(date.map(|date| (DATE, date.parse().unwrap())));
            is_last_modified_strong(&headers, SystemTime::UNIX_EPOCH)
        };
        let modified = "Sun, 06 Nov 1994 08:49:37 GMT";
        assert!(strong(modified, Some("Sun, 06 Nov 1994 08:49:38 GMT")));
        assert!(!strong(modified, Some("Sun, 06 Nov 1994 08:49:37 GMT")));
        assert!(!strong(modified, Some("Sun, 06 Nov 1994 08:49:36 GMT")));
        assert!(!strong(modified, Some("now")));
        assert!(!strong(modified, None));
        assert!(!strong("yesterday", Some("Sun, 06 Nov 1994 08:49:38 GMT")));
    }
}
